//! `POST /v1/cluster/recover` for groups whose replicas are corrupt or unreachable.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::data;

const RECOVER: &str = "/v1/cluster/recover";
const DRY_RUN: &str = "/v1/cluster/recover?dry_run=true";
const STREAM: &str = "/streams/s";

/// Creates a queue and sends `body`, and then one message through each broker. A replica responds
/// only after it has applied the entry, so all replicas have `body`, and not in their last write.
async fn queue_with(cluster: &Cluster, name: &str, body: &str) {
    let path = format!("/v1/queues/{name}");
    cluster.put(0, &path, json!({})).await;
    cluster.send_retrying(0, &format!("{path}/messages"), body).await;
    for node in 0..3 {
        cluster.until(node, &path, |_| true).await;
        cluster.send_retrying(node, &format!("{path}/messages"), &format!("via {node}")).await;
    }
}

async fn append(cluster: &Cluster, node: usize, body: &'static str) {
    let request = cluster
        .request(node, Method::POST, STREAM)
        .header("content-type", "text/plain")
        .header("producer-id", body)
        .header("producer-epoch", "0")
        .header("producer-seq", "0");
    send_idempotent(request.body(body)).await;
}

/// Restarts brokers with one flipped bit in each of the messages `bodies`. They are all stopped
/// first, so that the cluster cannot replace one replica before the next is corrupt.
async fn restart_corrupt(cluster: &mut Cluster, nodes: &[usize], bodies: &[&str]) {
    for &node in nodes {
        cluster.nodes[node].kill().await;
    }
    for &node in nodes {
        for body in bodies {
            cluster.nodes[node].corrupt_wal(body);
        }
        cluster.nodes[node].start().await;
    }
}

async fn recover(cluster: &Cluster, path: &str, body: Value) -> (StatusCode, Value) {
    let response = cluster.request(0, Method::POST, path).json(&body).send_when_available().await;
    (response.status(), response.json().await.unwrap())
}

/// Repeats a dry run until all brokers have started their replicas, and returns its report.
async fn settled_dry_run(cluster: &Cluster) -> Value {
    eventually("no group is blocked", async || {
        let (status, report) = recover(cluster, DRY_RUN, json!({})).await;
        if status == 200 { Ok(report) } else { Err(report) }
    })
    .await
}

async fn receive(cluster: &Cluster, node: usize, queue: &str) -> Vec<Value> {
    let path = format!("/v1/queues/{queue}/receive");
    let mut received = cluster.post(node, &path, json!({ "max": 10 })).await;
    serde_json::from_value(received["messages"].take()).unwrap()
}

fn assert_unrecovered(entry: &Value, group: &str, reason: &str, remedy: &str) {
    assert_eq!(entry["group"], group);
    assert!(entry["reason"].as_str().unwrap().contains(reason), "{entry}");
    assert!(entry["remedy"].as_str().unwrap().contains(remedy), "{entry}");
}

#[test]
fn partition_queue_and_stream_with_corrupt_majority_continue_from_intact_replica() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        let create = cluster.request(0, Method::PUT, STREAM).header("content-type", "text/plain");
        assert_eq!(create.send_when_available().await.status(), 201);
        append(&cluster, 0, "first chunk,").await;
        for (node, body) in ["first event", "event 1", "event 2"].into_iter().enumerate() {
            cluster.until(node, "/v1/topics/t", |_| true).await;
            cluster.send_retrying(node, "/v1/topics/t/messages", body).await;
        }
        append(&cluster, 1, "1,").await;
        append(&cluster, 2, "2,").await;
        queue_with(&cluster, "q", "first job").await;
        queue_with(&cluster, "healthy", "untouched").await;
        // Broker 0 must have every write, because it will be the only source.
        cluster.send_retrying(0, "/v1/topics/t/messages", "event 3").await;
        cluster.send_retrying(0, "/v1/queues/q/messages", "last job").await;
        append(&cluster, 0, "3,").await;
        restart_corrupt(&mut cluster, &[1, 2], &["first event", "first job", "first chunk"]).await;

        let planned = settled_dry_run(&cluster).await;
        let recovered = planned["recovered"].as_array().unwrap();
        assert_eq!(recovered.len(), 3, "{planned}");
        for title in ["partition 0 of topic `t`", "queue `q`", "stream group"] {
            assert!(recovered.iter().any(|group| group.as_str().unwrap().starts_with(title)));
        }
        // The same report shows that the dry run has changed nothing.
        assert_eq!(recover(&cluster, RECOVER, json!({})).await, (StatusCode::OK, planned));
        let nothing = json!({ "recovered": [], "recreated": [], "lost": [] });
        assert_eq!(settled_dry_run(&cluster).await, nothing);

        cluster.until(0, "/v1/cluster", |view| view["leaving"] == 0).await;
        cluster.nodes[0].kill().await;
        cluster.nodes[0].start().await;
        cluster.send_retrying(1, "/v1/topics/t/messages", "new").await;
        let page = cluster.get(2, "/v1/topics/t/messages?from=earliest").await;
        let events = ["first event", "event 1", "event 2", "event 3", "new"];
        assert_eq!(data(page["messages"].as_array().unwrap()), events);
        let jobs = ["first job", "via 0", "via 1", "via 2", "last job"];
        assert_eq!(data(&receive(&cluster, 1, "q").await), jobs);
        let stream = cluster.request(2, Method::GET, STREAM).send_when_available().await;
        assert_eq!(stream.text().await.unwrap(), "first chunk,1,2,3,");
        cluster.join().await;
        let has_regrown =
            |queue: &Value| queue["placement"]["replicas"].as_array().unwrap().len() > 1;
        cluster.until(0, "/v1/queues/q", has_regrown).await;
        cluster.stop().await;
    });
}

#[test]
fn group_without_intact_replica_is_named_and_recreated_only_on_request() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        queue_with(&cluster, "q", "first job").await;
        restart_corrupt(&mut cluster, &[0, 1, 2], &["first job"]).await;
        settled_dry_run(&cluster).await;
        let (status, report) = recover(&cluster, RECOVER, json!({})).await;
        assert_eq!((status, &report["lost"]), (StatusCode::OK, &json!(["queue `q`"])));
        let replicas = "corrupt on `b1`, corrupt on `b2`, corrupt on `b3`";
        assert_unrecovered(&report["unrecovered"][0], "queue `q`", replicas, "recreate_empty");

        let recreate = json!({ "recreate_empty": true });
        let (status, problem) = recover(&cluster, RECOVER, recreate.clone()).await;
        assert_eq!(status, 409);
        let entry = &problem["report"]["unrecovered"][0];
        assert_unrecovered(entry, "queue `q`", "no broker can take", "add a broker");

        cluster.join().await;
        let report = eventually("the new broker takes the replica", async || {
            let (status, report) = recover(&cluster, RECOVER, recreate.clone()).await;
            if status == 200 { Ok(report) } else { Err(report) }
        })
        .await;
        assert_eq!(report, json!({ "recovered": [], "recreated": ["queue `q`"], "lost": [] }));
        cluster.send_retrying(0, "/v1/queues/q/messages", "new").await;
        assert_eq!(data(&receive(&cluster, 0, "q").await), ["new"]);
        cluster.stop().await;
    });
}

#[test]
fn unreachable_broker_blocks_only_groups_that_need_it_until_it_is_declared_lost() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        for (name, body) in [("a", "job of a"), ("b", "job of b"), ("healthy", "untouched")] {
            queue_with(&cluster, name, body).await;
        }
        restart_corrupt(&mut cluster, &[1], &["job of a", "job of b"]).await;
        settled_dry_run(&cluster).await;
        cluster.nodes[2].kill().await;

        let (status, problem) = recover(&cluster, RECOVER, json!({})).await;
        assert_eq!(status, 409, "{problem}");
        let unrecovered = problem["report"]["unrecovered"].as_array().unwrap();
        assert_eq!(unrecovered.len(), 2, "{problem}");
        for (entry, group) in unrecovered.iter().zip(["queue `a`", "queue `b`"]) {
            assert_unrecovered(entry, group, "unavailable on `b3`", "add it to `lost`");
            assert!(problem["detail"].as_str().unwrap().contains(group), "{problem}");
        }

        let lost = json!({ "lost": ["b3"] });
        let expected =
            json!({ "recovered": ["queue `a`", "queue `b`"], "recreated": [], "lost": [] });
        let (_, dry_run_report) = recover(&cluster, DRY_RUN, lost.clone()).await;
        assert_eq!(dry_run_report, expected);
        let view = cluster.get(0, "/v1/cluster").await;
        assert_eq!(view["brokers"].as_array().unwrap().len(), 3, "a dry run removes no broker");
        let (_, report) = recover(&cluster, RECOVER, lost).await;
        assert_eq!(report, expected);
        assert_eq!(data(&receive(&cluster, 0, "a").await)[0], "job of a");
        cluster.stop().await;
    });
}

#[test]
fn catalog_without_quorum_is_named_with_its_remedies() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        for node in [1, 2] {
            cluster.nodes[node].kill().await;
        }
        let response =
            cluster.request(0, Method::POST, RECOVER).json(&json!({})).send_once().await.unwrap();
        assert_eq!(response.status(), 503);
        let problem = response.text().await.unwrap();
        for text in ["catalog", "accept-data-loss", "--force-new-cluster"] {
            assert!(problem.contains(text), "{problem}");
        }
        cluster.stop().await;
    });
}
