//! A failed partition or zone does not affect the rest of the cluster.

use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::{problem, read};
use crate::sse::SseStream;

const TOPIC: &str = "/v1/topics/t";
const MESSAGES: &str = "/v1/topics/t/messages";
const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";

fn count(list: &Value) -> usize {
    list.as_array().unwrap().len()
}

#[test]
fn topic_is_served_by_remaining_partitions_while_one_is_down() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, TOPIC, json!({ "partitions": 3, "replicas": 1 })).await;
        cluster.put(0, SUBSCRIPTION, json!({ "ack_deadline_seconds": 600 })).await;
        let idempotent =
            cluster.request(0, Method::POST, MESSAGES).body("new").header("idempotency-key", "k");
        let stored = read(send_idempotent(idempotent).await).await;
        let down = usize::try_from(stored[0]["partition"].as_u64().unwrap()).unwrap();
        let host = cluster.get(0, TOPIC).await["placement"][down]["replicas"][0].take();
        let host = cluster.nodes.iter().position(|node| host == node.name.as_str()).unwrap();
        let via = (host + 1) % 3;
        cluster.until(via, SUBSCRIPTION, |view| view["stats"]["lag"] == 1).await;
        cluster.nodes[host].kill().await;

        let get = |path: &str| cluster.request(via, Method::GET, path);
        let publish = || cluster.request(via, Method::POST, MESSAGES).body("new");
        let retry = publish().header("idempotency-key", "k");
        let (topic, pattern, rejected) = tokio::join!(
            SseStream::open(get(MESSAGES)),
            SseStream::open(get("/v1/subjects?match=t")),
            retry.try_clone().unwrap().send_once(),
        );
        assert!(rejected.unwrap().status().is_server_error(), "a retry stays in its partition");
        let mut streams = [topic, pattern];
        for _ in 0..6 {
            let appended = read(publish().send_once().await.unwrap()).await;
            let pull = cluster.request(via, Method::POST, &format!("{SUBSCRIPTION}/pull"));
            let pulled = read(pull.json(&json!({ "max": 9 })).send_once().await.unwrap()).await;
            assert_eq!(count(&pulled["messages"]), 1);
            for stream in &mut streams {
                assert_eq!(stream.next().await.unwrap()["partition"], appended[0]["partition"]);
            }
        }
        let page = cluster.get(via, MESSAGES).await;
        assert_eq!(count(&page["messages"]), 6);
        let rest = format!("{MESSAGES}?from={}", page["next"].as_str().unwrap());
        problem(get(&rest).send_once().await.unwrap(), 503).await;
        problem(get(SUBSCRIPTION).send_once().await.unwrap(), 503).await;
        // The catalog stores the change, so the response must not claim that nothing was applied.
        let put = cluster.request(via, Method::PUT, &format!("{SUBSCRIPTION}2")).json(&json!({}));
        problem(put.send_once().await.unwrap(), 504).await;
        assert_eq!(count(&cluster.get(via, TOPIC).await["subscriptions"]), 2);
        assert_eq!(count(&cluster.get(via, "/v1/topics").await["topics"][0]["partition_stats"]), 2);

        cluster.nodes[host].start().await;
        assert_eq!(read(send_idempotent(retry).await).await, stored);
        assert_eq!(count(&cluster.get(via, &rest).await["messages"]), 1);
        eventually("publishes return to the partition", async || {
            (read(cluster.send(via, MESSAGES, "later").await).await[0]["partition"] == down)
                .then_some(())
        })
        .await;
        for mut stream in streams {
            loop {
                let message = stream.next().await.unwrap();
                assert_eq!(message["data"], "later");
                if message["partition"] == down {
                    break;
                }
            }
        }
        cluster.stop().await;
    });
}

#[test]
fn stream_that_starts_during_outage_resumes_without_earlier_messages() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, TOPIC, json!({ "partitions": 3, "replicas": 1 })).await;
        let keyed = |cluster: &Cluster, node, body: &'static str| {
            let publish = cluster.request(node, Method::POST, MESSAGES).header("x-key", "k");
            send_idempotent(publish.header("idempotency-key", body).body(body))
        };
        let stored = read(keyed(&cluster, 0, "old").await).await;
        let down = usize::try_from(stored[0]["partition"].as_u64().unwrap()).unwrap();
        let host = cluster.get(0, TOPIC).await["placement"][down]["replicas"][0].take();
        let host = cluster.nodes.iter().position(|node| host == node.name.as_str()).unwrap();
        let via = (host + 1) % 3;
        cluster.nodes[host].kill().await;

        let mut ids = Vec::new();
        for path in [MESSAGES, "/v1/subjects?match=t"] {
            ids.push((path, SseStream::open(cluster.request(via, Method::GET, path)).await));
        }
        read(cluster.send(via, MESSAGES, "elsewhere").await).await;
        let mut resumed = Vec::new();
        let mut late = Vec::new();
        for (path, mut stream) in ids {
            assert_eq!(stream.next().await.unwrap()["data"], "elsewhere");
            let id = stream.last_id.unwrap();
            let resume = cluster.request(via, Method::GET, path).header("last-event-id", id);
            resumed.push(SseStream::open(resume.try_clone().unwrap()).await);
            late.push(resume);
        }
        cluster.nodes[host].start().await;
        read(keyed(&cluster, via, "new").await).await;
        for resume in late {
            resumed.push(SseStream::open(resume).await);
        }
        for mut stream in resumed {
            assert_eq!(stream.next().await.unwrap()["data"], "new");
        }
        cluster.stop().await;
    });
}

#[test]
fn catalog_survives_loss_of_zone_that_bootstrapped_it() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start_with(&world, |config| {
            let node = config.base.node.as_str();
            config.base.zone = if node < "b4" { "first" } else { node }.to_owned();
        })
        .await;
        cluster.join().await;
        cluster.join().await;
        let is_spread = |view: &Value| {
            let voters =
                view["brokers"].as_array().unwrap().iter().filter(|broker| broker["votes"] == true);
            let mut zones: Vec<_> = voters.filter_map(|broker| broker["zone"].as_str()).collect();
            zones.sort_unstable();
            zones == ["b4", "b5", "first"]
        };
        cluster.until(3, "/v1/cluster", is_spread).await;
        for node in &mut cluster.nodes[..3] {
            node.kill().await;
        }
        send_idempotent(cluster.request(3, Method::PUT, "/v1/queues/q").json(&json!({}))).await;
        cluster.stop().await;
    });
}
