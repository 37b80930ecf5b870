//! Replica copies: their progress, the copy limit, and requests to a broker that lags.

use api::broker::COPY_LIMIT;
use reqwest::Method;
use serde_json::{Value, json};
use simulator::World;

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};

const MESSAGES: &str = "/v1/topics/t/messages";
const MESSAGE_BYTES: u64 = 1_000_000;

async fn start_throttled(world: &World) -> Cluster {
    Cluster::start_with(world, |config| config.cluster.move_mib_per_second = 1).await
}

async fn publish(cluster: &Cluster, path: &str, count: u64) {
    for _ in 0..count {
        let body = vec![b'x'; MESSAGE_BYTES as usize];
        send_idempotent(cluster.request(0, Method::POST, path).body(body)).await;
    }
}

async fn until_text(cluster: &Cluster, node: usize, path: &str, expected: &str) {
    eventually(expected, async || {
        let response = cluster.request(node, Method::GET, path).send_once().await.unwrap();
        let text = response.text().await.unwrap();
        if text.contains(expected) { Ok(()) } else { Err(text) }
    })
    .await;
}

fn broker<'a>(view: &'a Value, name: &str) -> &'a Value {
    let mut brokers = view["brokers"].as_array().unwrap().iter();
    brokers.find(|broker| broker["name"] == name).unwrap_or(&Value::Null)
}

fn outgoing_total(view: &Value, field: &str) -> u64 {
    let brokers = view["brokers"].as_array().unwrap();
    brokers.iter().filter_map(|broker| broker["outgoing"][field].as_u64()).sum()
}

fn has_estimate(progress: &Value, at_least_bytes: u64) -> bool {
    let is_large = progress["bytes_left"].as_u64().is_some_and(|left| left >= at_least_bytes);
    is_large && progress["seconds_left"].is_u64() && progress["stalled"] == false
}

#[test]
fn returning_broker_serves_through_leader_and_shows_progress_until_limit_is_raised() {
    simulator::test(async |world| {
        let mut cluster = start_throttled(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        cluster.until(2, "/v1/topics/t", |_| true).await;
        cluster.nodes[2].kill().await;
        // Enough for two snapshots, after which the leader's log is compacted.
        publish(&cluster, MESSAGES, 50).await;

        cluster.nodes[2].start().await;
        for number in 0..20 {
            let publish = cluster.request(2, Method::POST, MESSAGES).body(number.to_string());
            let response = eventually("the broker knows the topic", async || {
                let response = publish.try_clone().unwrap().send_when_available().await;
                (response.status() != 404).then_some(response)
            })
            .await;
            assert!(response.status().is_success(), "{}", response.text().await.unwrap());
            assert_ne!(response.headers()["x-quartet-node"], "b3");
        }
        assert!(cluster.get(2, "/v1/topics/t").await["messages"].as_u64().unwrap() >= 70);

        for node in 0..3 {
            let is_receiving =
                |view: &Value| has_estimate(&broker(view, "b3")["incoming"], 1_000_000);
            cluster.until(node, "/v1/cluster", is_receiving).await;
            let has_copy = |view: &Value| {
                let copy = &view["groups"][0]["copies"][0];
                copy["node"] == "b3" && has_estimate(copy, 1_000_000)
            };
            cluster.until(node, "/v1/cluster/groups", has_copy).await;
        }
        until_text(&cluster, 2, "/readyz?verbose", "of partition 0 of topic `t` from b").await;
        until_text(&cluster, 2, "/readyz/copy_progress", "[!]copy_progress notice").await;
        until_text(&cluster, 2, "/readyz/copies", "[+]copies ok").await;
        until_text(&cluster, 2, "/metrics", r#"background_jobs_stalled{name="copy"} 0"#).await;

        cluster.put(1, COPY_LIMIT, json!({ "mib_per_second": 1_000 })).await;
        cluster.until(0, "/v1/cluster", |view| broker(view, "b3")["incoming"].is_null()).await;
        until_text(&cluster, 2, "/readyz/caught_up", "caught_up ok").await;
        cluster.stop().await;
    });
}

#[test]
fn drain_counts_replicas_that_have_not_started_to_move() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        publish(&cluster, MESSAGES, 2).await;
        publish(&cluster, "/v1/queues/q/messages", 1).await;
        // The replicas then have no broker to move to.
        for name in ["b1", "b2", "b3"] {
            cluster.post(0, &format!("/v1/cluster/members/{name}/drain"), json!({})).await;
        }
        for node in 0..3 {
            let is_waiting = |view: &Value| {
                let messages = outgoing_total(view, "bytes_left") / MESSAGE_BYTES;
                view["moving"] == 0 && outgoing_total(view, "replicas") == 6 && messages == 9
            };
            cluster.until(node, "/v1/cluster", is_waiting).await;
        }
        for name in ["b1", "b2", "b3"] {
            cluster.post(0, &format!("/v1/cluster/members/{name}/undrain"), json!({})).await;
        }
        let is_cancelled = |view: &Value| outgoing_total(view, "replicas") == 0;
        cluster.until(0, "/v1/cluster", is_cancelled).await;
        cluster.stop().await;
    });
}

#[test]
fn copy_limit_applies_to_all_brokers_and_survives_restart_until_reset() {
    simulator::test(async |world| {
        let mut cluster = start_throttled(&world).await;
        let limit = |current: u64, overridden: bool| json!({ "mib_per_second": current, "configured_mib_per_second": 1, "overridden": overridden });
        assert_eq!(cluster.get(0, COPY_LIMIT).await, limit(1, false));
        for invalid in [0, 100_001] {
            let request = cluster.request(0, Method::PUT, COPY_LIMIT);
            let response =
                request.json(&json!({ "mib_per_second": invalid })).send_once().await.unwrap();
            assert_eq!(response.status(), 400);
        }
        assert_eq!(
            cluster.put(0, COPY_LIMIT, json!({ "mib_per_second": 4 })).await,
            limit(4, true)
        );
        for node in &mut cluster.nodes {
            node.kill().await;
        }
        futures_util::future::join_all(cluster.nodes.iter_mut().map(|node| node.start())).await;
        for node in 0..3 {
            assert_eq!(cluster.get(node, COPY_LIMIT).await, limit(4, true));
            until_text(&cluster, node, "/metrics", "broker_copy_limit_bytes_per_second 4194304")
                .await;
        }
        assert_eq!(cluster.get(2, "/v1/cluster").await["move_mib_per_second"], 4);
        send_idempotent(cluster.request(1, Method::DELETE, COPY_LIMIT)).await;
        until_text(&cluster, 2, "/metrics", "broker_copy_limit_bytes_per_second 1048576").await;
        cluster.stop().await;
    });
}
