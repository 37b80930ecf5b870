//! Rolling restarts: readiness after catching up, the safe-to-stop check and degraded groups.

use api::node::SAFE_TO_STOP;
use reqwest::Method;
use serde_json::json;

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};

const IGNORING: &str = "/v1/node/safe-to-stop?ignore_non_redundant=true";

async fn get(cluster: &Cluster, node: usize, path: &str) -> (u16, String) {
    let response = cluster.request(node, Method::GET, path).send_once().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

async fn until(cluster: &Cluster, node: usize, path: &str, expected: &str) {
    eventually(expected, async || {
        let (_, text) = get(cluster, node, path).await;
        if text.contains(expected) { Ok(()) } else { Err(text) }
    })
    .await;
}

async fn until_ready(cluster: &Cluster, node: usize) {
    eventually("the broker is ready", async || get(cluster, node, "/readyz").await.0 == 200).await;
}

#[test]
fn returning_broker_is_ready_only_with_the_messages_that_it_missed() {
    simulator::test(async |world| {
        let mut cluster =
            Cluster::start_with(&world, |config| config.cluster.move_mib_per_second = 1).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        until(&cluster, 0, SAFE_TO_STOP, r#""safe":true"#).await;
        cluster.nodes[2].kill().await;
        let (status, text) = get(&cluster, 0, SAFE_TO_STOP).await;
        assert!(status == 409 && text.contains("b3 does not respond"), "{text}");
        // Enough for a snapshot, so that the messages are copied at the limited rate.
        for _ in 0..50 {
            let publish = cluster.request(0, Method::POST, "/v1/topics/t/messages");
            send_idempotent(publish.body(vec![b'x'; 1_000_000])).await;
        }
        until(&cluster, 0, "/metrics", "raft_groups_under_replicated 2").await;

        cluster.nodes[2].start().await;
        // Only the leader of a group knows that a replica lags, and either broker may lead.
        eventually("only the partition is under-replicated", async || {
            let responses =
                [get(&cluster, 0, "/metrics").await, get(&cluster, 1, "/metrics").await];
            responses.iter().any(|(_, text)| text.contains("raft_groups_under_replicated 1"))
        })
        .await;
        until(&cluster, 0, SAFE_TO_STOP, "topic `t` needs this node: b3 is catching up").await;
        until(&cluster, 2, "/readyz", "1 of 1 replicas are catching up").await;
        // A deleted group no longer counts.
        cluster.request(0, Method::DELETE, "/v1/topics/t").send_once().await.unwrap();
        until_ready(&cluster, 2).await;
        until(&cluster, 0, SAFE_TO_STOP, r#""safe":true"#).await;
        cluster.stop().await;
    });
}

#[test]
fn group_that_is_down_for_other_reasons_is_reported_and_does_not_block_readiness() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/pair", json!({ "replicas": 2 })).await;
        let groups = cluster.get(0, "/v1/cluster/groups").await;
        let host = |at: usize| {
            let name = &groups["groups"][0]["replicas"][at];
            cluster.nodes.iter().position(|node| *name == node.name.as_str()).unwrap()
        };
        let returning = host(0);
        let lost = host(1);
        until(&cluster, returning, SAFE_TO_STOP, "only two voters").await;
        until(&cluster, returning, IGNORING, r#""safe":true"#).await;

        cluster.nodes[lost].kill().await;
        cluster.nodes[returning].kill().await;
        cluster.nodes[returning].start().await;
        until_ready(&cluster, returning).await;
        assert_eq!(get(&cluster, returning, IGNORING).await.0, 409, "the catalog needs it");
        for node in (0..3).filter(|node| *node != lost) {
            until(&cluster, node, "/readyz?verbose", "no leader: partition 0 of topic `pair`")
                .await;
        }
        cluster.stop().await;
    });
}
