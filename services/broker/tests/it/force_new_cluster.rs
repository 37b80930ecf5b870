//! Recovery from the permanent loss of a majority, and from changed peer addresses.

use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::{Cluster, all_up};
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::data;

const STREAM: &str = "/streams/s";

fn replicas(queue: &Value) -> Vec<usize> {
    let names = queue["placement"]["replicas"].as_array().unwrap().iter();
    names.map(|name| name.as_str().unwrap()[1..].parse::<usize>().unwrap() - 1).collect()
}

/// Creates a queue with one message that every replica has, and returns the replicas' brokers.
async fn queue_with_message(cluster: &Cluster, name: &str, count: u8) -> Vec<usize> {
    let path = format!("/v1/queues/{name}");
    let hosts = replicas(&cluster.put(0, &path, json!({ "replicas": count })).await);
    for host in &hosts {
        cluster.until(*host, &path, |_| true).await;
    }
    // A replica responds only after it has applied the entry itself.
    for host in &hosts {
        cluster.send_retrying(*host, &format!("{path}/messages"), name).await;
    }
    hosts
}

async fn receive(cluster: &Cluster, node: usize, queue: &str) -> Vec<Value> {
    let path = format!("/v1/queues/{queue}/receive");
    let mut received = cluster.post(node, &path, json!({ "max": 10 })).await;
    serde_json::from_value(received["messages"].take()).unwrap()
}

/// Checks the payloads, and that the id of the last message lies beyond the gap that recovery
/// leaves.
fn assert_skips_ids(messages: &[Value], expected: &[&str]) {
    assert_eq!(data(messages), expected);
    let id: u64 = messages.last().unwrap()["id"].as_str().unwrap().parse().unwrap();
    assert!((1 << 32..1 << 53).contains(&id), "{id}");
}

async fn write_topic_and_stream(cluster: &Cluster, node: usize, body: &'static str) {
    cluster.send_retrying(node, "/v1/topics/t/messages", body).await;
    // The producer headers make the retries idempotent.
    let headers = [("producer-id", body), ("producer-epoch", "0"), ("producer-seq", "0")];
    let request = cluster.request(node, Method::POST, STREAM).header("content-type", "text/plain");
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    send_idempotent(request.body(body)).await;
}

#[test]
fn forced_broker_keeps_its_groups_names_lost_ones_and_fences_old_members() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        queue_with_message(&cluster, "kept", 3).await;
        let lost_host = queue_with_message(&cluster, "lost", 1).await[0];
        let survivor = (lost_host + 1) % 3;
        let others = [lost_host, (lost_host + 2) % 3];
        cluster.until(survivor, "/v1/queues/lost", |_| true).await;
        cluster.put(survivor, "/v1/topics/t", json!({})).await;
        let stream =
            cluster.request(survivor, Method::PUT, STREAM).header("content-type", "text/plain");
        assert_eq!(stream.send_when_available().await.status(), 201);
        write_topic_and_stream(&cluster, survivor, "kept").await;
        cluster.nodes[survivor].kill().await;
        // Only the lost history has these messages.
        write_topic_and_stream(&cluster, lost_host, "lost").await;
        let stream = cluster.request(lost_host, Method::GET, STREAM).send_when_available().await;
        let lost_offset = stream.headers()["stream-next-offset"].to_str().unwrap().to_owned();
        cluster.send_retrying(lost_host, "/v1/queues/kept/messages", "unreplicated").await;
        let stale_ack = receive(&cluster, lost_host, "kept").await[1]["ack_id"].clone();
        for node in others {
            cluster.nodes[node].kill().await;
        }

        cluster.nodes[survivor].start_forced().await;
        assert!(all_up(&cluster.get(survivor, "/v1/cluster").await, 1));
        cluster.send_retrying(survivor, "/v1/queues/kept/messages", "new").await;
        assert_skips_ids(&receive(&cluster, survivor, "kept").await, &["kept", "new"]);
        write_topic_and_stream(&cluster, survivor, "new").await;
        let page = cluster.get(survivor, "/v1/topics/t/messages?from=2").await;
        assert_eq!(data(page["messages"].as_array().unwrap()), ["new"]);
        let stream =
            cluster.request(survivor, Method::GET, &format!("{STREAM}?offset={lost_offset}"));
        assert_eq!(stream.send_when_available().await.text().await.unwrap(), "new");
        let acked =
            cluster.post(survivor, "/v1/queues/kept/ack", json!({ "ack_ids": [stale_ack] })).await;
        assert_eq!(acked["results"][0]["result"], "unknown");

        cluster.until_ready(survivor, "no replica survived of queue `lost`").await;
        let send = cluster.request(survivor, Method::POST, "/v1/queues/lost/messages").body("x");
        assert_eq!(send.send_once().await.unwrap().status(), 503);
        let outcome =
            cluster.post(survivor, "/v1/cluster/recover", json!({ "recreate_empty": true }));
        assert_eq!(outcome.await["recreated"], json!(["queue `lost`"]));
        cluster.send_retrying(survivor, "/v1/queues/lost/messages", "again").await;
        assert_skips_ids(&receive(&cluster, survivor, "lost").await, &["again"]);

        for node in others {
            cluster.nodes[node].start().await;
        }
        for node in others {
            let reason = cluster.nodes[node].failure().await;
            assert!(reason.contains("this node is fenced"), "{reason}");
        }
        cluster.stop().await;
    });
}

#[test]
fn group_without_majority_recovers_and_regrows_while_catalog_has_quorum() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start_sized(&world, 5).await;
        let hosts = queue_with_message(&cluster, "q", 3).await;
        let survivor = hosts[0];
        let lost = &hosts[1..];
        let names: Vec<_> = lost.iter().map(|node| cluster.nodes[*node].name.clone()).collect();
        let recover = json!({ "lost": names });
        let request =
            |cluster: &Cluster| cluster.request(survivor, Method::POST, "/v1/cluster/recover");
        assert_eq!(request(&cluster).json(&recover).send_once().await.unwrap().status(), 409);

        for node in lost {
            cluster.nodes[*node].kill().await;
        }
        // The catalog may first have to elect a leader.
        let outcome = eventually("the recovery is accepted", async || {
            let response = request(&cluster).json(&recover).send_once().await.unwrap();
            let outcome: Value = response.json().await.unwrap();
            if outcome["recovered"].is_array() { Ok(outcome) } else { Err(outcome) }
        })
        .await;
        assert_eq!(outcome, json!({ "recovered": ["queue `q`"], "recreated": [], "lost": [] }));
        cluster.send_retrying(survivor, "/v1/queues/q/messages", "new").await;
        assert_skips_ids(&receive(&cluster, survivor, "q").await, &["q", "new"]);
        cluster.until(survivor, "/v1/queues/q", |queue| replicas(queue).len() == 3).await;
        cluster
            .until(survivor, "/v1/cluster", |view| all_up(view, 3) && view["leaving"] == 0)
            .await;
        cluster.stop().await;
    });
}

#[test]
fn brokers_at_new_peer_addresses_find_each_other() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        queue_with_message(&cluster, "q", 3).await;
        let urls = cluster.change_peer_addresses().await;
        for node in 0..3 {
            let is_updated = |view: &Value| {
                let mut brokers = view["brokers"].as_array().unwrap().iter();
                brokers.all(|broker| broker["peer_url"] == urls[broker["name"].as_str().unwrap()])
            };
            cluster.until(node, "/v1/cluster", |view| all_up(view, 3) && is_updated(view)).await;
            cluster.until(node, "/v1/queues/q", |queue| queue["stats"]["messages"] == 1).await;
        }
        cluster.stop().await;
    });
}
