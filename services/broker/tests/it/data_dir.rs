//! Cluster identity, and brokers that restart from an older copy of their data directory.

use std::path::Path;

use chassis::clock::Clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster_fixture::Cluster;
use crate::server::Broker;

fn copy(dir: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    testkit::copy_dir(dir, copy.path());
    copy
}

async fn cluster_id(cluster: &Cluster, node: usize) -> Value {
    cluster.until(node, "/v1/cluster", |view| view["cluster_id"].is_string()).await;
    cluster.get(node, "/v1/cluster").await["cluster_id"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_id_is_shared_by_members_and_differs_between_clusters() {
    let mut cluster = Cluster::start().await;
    let id = cluster_id(&cluster, 0).await;
    cluster.join().await;
    cluster.nodes[1].kill().await;
    cluster.nodes[1].start().await;
    for node in 1..4 {
        assert_eq!(cluster_id(&cluster, node).await, id);
    }
    let other = Broker::start().await;
    let other_id = other.get("/v1/cluster").await["cluster_id"].take();
    assert!(other_id.is_string() && other_id != id, "{other_id}");
    let other = other.restart().await;
    assert_eq!(other.get("/v1/cluster").await["cluster_id"], other_id);
    other.stop().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_catches_up_in_old_and_new_groups() {
    let mut cluster = Cluster::start().await;
    cluster.put(0, "/v1/queues/old", json!({})).await;
    cluster.nodes[2].kill().await;
    let older = copy(cluster.nodes[2].dir.path());
    cluster.nodes[2].start().await;
    cluster.put(2, "/v1/queues/new", json!({})).await;
    for queue in ["old", "new"] {
        cluster.send_retrying(2, &format!("/v1/queues/{queue}/messages"), "before").await;
    }
    cluster.nodes[2].kill().await;
    cluster.nodes[2].dir = older;
    cluster.nodes[2].start().await;
    cluster.until(2, "/v1/queues/new", |queue| queue["stats"]["messages"] == 1).await;

    // From here on every write needs the recovered broker.
    cluster.nodes[0].kill().await;
    for queue in ["old", "new"] {
        let path = format!("/v1/queues/{queue}");
        cluster.until(2, &path, |queue| queue["stats"]["messages"] == 1).await;
        cluster.send_retrying(2, &format!("{path}/messages"), "after").await;
        cluster.until(2, &path, |queue| queue["stats"]["messages"] == 2).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_of_only_replica_is_rejected_until_loss_is_accepted() {
    let mut cluster = Cluster::start().await;
    let queue = cluster.put(0, "/v1/queues/single", json!({ "replicas": 1 })).await;
    let is_host = |name: &str| queue["placement"]["replicas"][0] == name;
    let host = cluster.nodes.iter().position(|node| is_host(&node.name)).unwrap();
    cluster.nodes[host].kill().await;
    let older = copy(cluster.nodes[host].dir.path());
    cluster.nodes[host].start().await;
    cluster.until(host, "/v1/queues/single", |queue| queue["stats"]["messages"] == 0).await;
    cluster.send_retrying(host, "/v1/queues/single/messages", "lost").await;
    for queue in ["a", "b"] {
        cluster.put(host, &format!("/v1/queues/{queue}"), json!({})).await;
    }
    cluster.nodes[host].kill().await;
    cluster.nodes[host].dir = older;

    // A failed start keeps its directory locked until the test ends.
    let mut config = cluster.nodes[host].config();
    let rejected = copy(cluster.nodes[host].dir.path());
    config.base.data_dir = rejected.path().to_owned();
    let result = chassis::testing::try_start(config, Clock::system(), broker::start).await;
    let error = result.err().unwrap().to_string();
    assert!(error.contains("only replica"), "{error}");
    let consent = cluster.nodes[host].dir.path().join("accept-data-loss");
    std::fs::write(&consent, "").unwrap();
    cluster.nodes[host].start().await;
    cluster.until(host, "/v1/queues/single", |queue| queue["stats"]["messages"] == 0).await;
    assert!(!consent.exists());
    cluster.stop().await;
}
