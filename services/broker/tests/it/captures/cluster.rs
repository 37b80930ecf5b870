//! Captures on several brokers.

use reqwest::Method;
use serde_json::{Value, json};

use super::{acknowledgement, payloads, request_path};
use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::read;

const PUBLISH: &str = "/v1/live/publish/a";
const READ: &str = "/v1/topics/t/messages?from=earliest&limit=1000";
const PEEK: &str = "/v1/queues/q/peek?limit=100";

fn settings() -> Value {
    json!({ "subjects": ["a"] })
}

#[test]
fn confirmed_change_applies_on_every_broker_and_only_publishers_broker_stores() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        let capture = "/v1/queues/q/capture";
        let is_matched = async |cluster: &Cluster, node| {
            read(cluster.send(node, PUBLISH, "m").await).await["matched"] == true
        };
        for round in 0..6 {
            cluster.put(round % 3, capture, settings()).await;
            assert!(is_matched(&cluster, (round + 1) % 3).await);
            read(cluster.request(round % 3, Method::DELETE, capture).send_when_available().await)
                .await;
            assert!(!is_matched(&cluster, (round + 2) % 3).await);
        }
        cluster.until(0, "/v1/queues/q", |queue| queue["stats"]["messages"] == 6).await;

        cluster.put(0, capture, settings()).await;
        let subscriber = cluster.request(1, Method::GET, "/v1/live/subscribe/a?limit=1");
        let subscriber = subscriber.send_once().await.unwrap();
        assert_eq!(acknowledgement(cluster.send(0, &request_path("a"), "m").await).await["seq"], 7);
        drop(subscriber.text().await.unwrap());
        assert_eq!(acknowledgement(cluster.send(1, &request_path("a"), "m").await).await["seq"], 8);

        cluster.nodes[2].kill().await;
        cluster.put(0, capture, json!({ "subjects": ["b"] })).await;
        assert!(!is_matched(&cluster, 1).await);
        cluster.stop().await;
    });
}

/// Publishes through another broker than the leader, and injects `fault` on the way.
async fn assert_stored_once_in_order(
    cluster: &mut Cluster,
    leader: usize,
    path: &str,
    fault: impl AsyncFnOnce(&mut Cluster),
) {
    let publisher = (leader + 1) % cluster.nodes.len();
    let mut sent: Vec<_> = (0..40).map(|number| format!("m{number}")).collect();
    let (before, after) = sent.split_at(20);
    for body in before {
        read(cluster.send(publisher, PUBLISH, body).await).await;
    }
    fault(cluster).await;
    for body in after {
        read(cluster.send(publisher, PUBLISH, body).await).await;
    }
    let last = acknowledgement(cluster.send(publisher, &request_path("a"), "last").await).await;
    assert_eq!(last["seq"], 41, "{last}");
    sent.push("last".to_owned());
    cluster.until(publisher, path, |page| payloads(page) == sent).await;
}

#[test]
fn queue_stores_each_message_once_in_order_across_leader_change() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.put(0, "/v1/queues/q/capture", settings()).await;
        let leader = cluster.leader_of(0, "q").await;
        let kill = async |cluster: &mut Cluster| cluster.nodes[leader].kill().await;
        assert_stored_once_in_order(&mut cluster, leader, PEEK, kill).await;
        cluster.stop().await;
    });
}

#[test]
fn topic_stores_each_message_once_in_order_while_leader_stalls() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start_sized(&world, 4).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        cluster.put(0, "/v1/topics/t/capture", settings()).await;
        let leader = cluster.leader_of_topic(0, "t").await;
        let stall = async |cluster: &mut Cluster| cluster.nodes[leader].machine().pause();
        assert_stored_once_in_order(&mut cluster, leader, READ, stall).await;
        cluster.nodes[leader].kill().await;
        cluster.stop().await;
    });
}
