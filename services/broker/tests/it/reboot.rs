//! Brokers whose machines start with a wall clock that is far ahead.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::{data, read};

const YEAR_MS: i64 = 365 * 86_400_000;
const READ: &str = "/v1/topics/t/messages?from=earliest";
const PEEK: &str = "/v1/queues/q/peek";

/// Stores one message with an idempotency key in the topic and in the queue.
async fn store(cluster: &Cluster) {
    for path in ["/v1/topics/t/messages", "/v1/queues/q/messages"] {
        let request = cluster.request(0, Method::POST, path).header("idempotency-key", "k");
        read(request.body("kept").send_when_available().await).await;
    }
}

async fn messages(cluster: &Cluster, path: &str) -> Vec<Value> {
    cluster.get(0, path).await["messages"].as_array().unwrap().clone()
}

#[test]
fn reboot_with_clock_ahead_expires_nothing_early() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({ "retention": { "seconds": 120 } })).await;
        cluster.put(0, "/v1/queues/q", json!({ "message_ttl_seconds": 120 })).await;
        store(&cluster).await;
        let published = messages(&cluster, READ).await;
        for node in &mut cluster.nodes {
            node.kill().await;
            node.machine().cut_power();
            node.set_clock_offset(YEAR_MS);
        }
        for node in &mut cluster.nodes {
            node.start().await;
        }

        // The operator then corrects the clocks.
        for offset_ms in [YEAR_MS, 0] {
            cluster.nodes.iter().for_each(|node| node.set_clock_offset(offset_ms));
            sleep(Duration::from_secs(20)).await;
            store(&cluster).await;
            let retained = messages(&cluster, READ).await;
            assert_eq!(data(&retained), ["kept"]);
            assert_eq!(data(&messages(&cluster, PEEK).await), ["kept"]);
            if offset_ms > 0 {
                assert_eq!(retained[0]["published_at"], published[0]["published_at"]);
            }
        }
        sleep(Duration::from_secs(100)).await;
        assert!(messages(&cluster, READ).await.is_empty());
        assert!(messages(&cluster, PEEK).await.is_empty());
        cluster.stop().await;
    });
}
