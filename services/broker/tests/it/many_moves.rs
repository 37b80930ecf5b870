//! Moves of many small groups. The times are simulated.

use std::time::Duration;

use api::broker::COPY_LIMIT;
use reqwest::Method;
use serde_json::{Value, json};
use simulator::World;
use tokio::time::sleep;

use crate::cluster_fixture::{Cluster, all_up};
use crate::requests::SendRequest as _;

const PARTITIONS: u64 = 48;

/// Starts three brokers that host all partitions, and an empty fourth one that no rebalance fills.
async fn start_with_spare(world: &World) -> Cluster {
    let mut cluster = Cluster::start_with(world, |config| {
        config.cluster.settle_seconds = 3_600;
        config.cluster.replace_after_seconds = 10;
    })
    .await;
    cluster.put(0, "/v1/topics/t", json!({ "partitions": PARTITIONS })).await;
    cluster.send_retrying(0, "/v1/topics/t/messages", "kept").await;
    cluster.join().await;
    cluster.until(0, "/v1/cluster", |view| all_up(view, 4)).await;
    cluster
}

fn spare(view: &Value) -> &Value {
    view["brokers"].as_array().unwrap().iter().find(|broker| broker["name"] == "b4").unwrap()
}

fn is_replaced(view: &Value) -> bool {
    spare(view)["replicas"] == PARTITIONS && view["moving"] == 0 && view["waiting"].is_null()
}

#[test]
fn drain_moves_small_groups_together() {
    simulator::test(async |world| {
        let cluster = start_with_spare(&world).await;
        cluster.post(0, "/v1/cluster/members/b3/drain", json!({})).await;
        sleep(Duration::from_secs(6)).await;
        let view = cluster.get(0, "/v1/cluster").await;
        assert!(is_replaced(&view) && view["leaving"] == 0, "{view}");
        cluster.until(3, "/v1/topics/t", |topic| topic["messages"] == 1).await;
        let response = cluster.request(0, Method::GET, "/metrics").send_once().await.unwrap();
        let metrics = response.text().await.unwrap();
        assert!(metrics.contains(&format!("broker_moves_finished_total {PARTITIONS}")));
        assert!(metrics.contains("broker_moves_waiting 0"));
        cluster.stop().await;
    });
}

#[test]
fn repair_of_small_groups_follows_copy_limit_and_reports_groups_and_time() {
    simulator::test(async |world| {
        let mut cluster = start_with_spare(&world).await;
        cluster.put(0, COPY_LIMIT, json!({ "mib_per_second": 1 })).await;
        cluster.nodes[2].kill().await;
        sleep(Duration::from_secs(20)).await;
        let has_estimate = |view: &Value| {
            let incoming = &spare(view)["incoming"];
            view["moves_per_second"].is_u64()
                && view["waiting"].is_u64()
                && incoming["waiting"] == view["waiting"]
                && incoming["seconds_left"].as_u64().is_some_and(|seconds| seconds > 0)
        };
        cluster.until(0, "/v1/cluster", has_estimate).await;
        cluster.put(0, COPY_LIMIT, json!({ "mib_per_second": 32 })).await;
        cluster.until(0, "/v1/cluster", is_replaced).await;
        cluster.stop().await;
    });
}

#[test]
fn changed_replica_count_is_reported_as_waiting_during_settle_delay() {
    simulator::test(async |world| {
        let cluster =
            Cluster::start_with(&world, |config| config.cluster.settle_seconds = 3_600).await;
        cluster.put(0, "/v1/queues/q", json!({ "replicas": 1 })).await;
        cluster.put(0, "/v1/queues/q", json!({ "replicas": 3 })).await;
        for node in 0..3 {
            let is_waiting = |view: &Value| view["moving"] == 0 && view["waiting"] == 2;
            cluster.until(node, "/v1/cluster", is_waiting).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn restarted_broker_regains_leadership_of_all_its_groups() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({ "partitions": PARTITIONS })).await;
        cluster.nodes[2].kill().await;
        // The catalog marks the broker as down, and the new leaders complete their minimum tenure.
        sleep(Duration::from_secs(35)).await;
        cluster.nodes[2].start().await;
        let has_returned = |list: &Value| {
            let groups = list["groups"].as_array().unwrap();
            groups.iter().all(|group| group["leader"] == group["preferred"])
        };
        cluster.until(0, "/v1/cluster/groups", has_returned).await;
        cluster.stop().await;
    });
}
