//! Cluster identity, and brokers that restart from an older copy of their data directory.

use std::path::Path;

use chassis::clock::Clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster_fixture::Trio;
use crate::server::Broker;

fn copy(dir: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    testkit::copy_dir(dir, copy.path());
    copy
}

async fn cluster_id(trio: &Trio, node: usize) -> Value {
    trio.until(node, "/v1/cluster", |cluster| cluster["cluster_id"].is_string()).await;
    trio.get(node, "/v1/cluster").await["cluster_id"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_id_is_shared_by_members_and_differs_between_clusters() {
    let mut trio = Trio::start().await;
    let id = cluster_id(&trio, 0).await;
    trio.join().await;
    trio.nodes[1].kill().await;
    trio.nodes[1].start().await;
    for node in 1..4 {
        assert_eq!(cluster_id(&trio, node).await, id);
    }
    let other = Broker::start().await;
    let other_id = other.get("/v1/cluster").await["cluster_id"].take();
    assert!(other_id.is_string() && other_id != id, "{other_id}");
    let other = other.restart().await;
    assert_eq!(other.get("/v1/cluster").await["cluster_id"], other_id);
    other.stop().await;
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_catches_up_in_old_and_new_groups() {
    let mut trio = Trio::start().await;
    trio.put(0, "/v1/queues/old", json!({})).await;
    trio.nodes[2].kill().await;
    let older = copy(trio.nodes[2].dir.path());
    trio.nodes[2].start().await;
    trio.put(2, "/v1/queues/new", json!({})).await;
    for queue in ["old", "new"] {
        trio.send_surely(2, &format!("/v1/queues/{queue}/messages"), "before").await;
    }
    trio.nodes[2].kill().await;
    trio.nodes[2].dir = older;
    trio.nodes[2].start().await;
    trio.until(2, "/v1/queues/new", |queue| queue["stats"]["messages"] == 1).await;

    // From here on every write needs the recovered broker.
    trio.nodes[0].kill().await;
    for queue in ["old", "new"] {
        let path = format!("/v1/queues/{queue}");
        trio.until(2, &path, |queue| queue["stats"]["messages"] == 1).await;
        trio.send_surely(2, &format!("{path}/messages"), "after").await;
        trio.until(2, &path, |queue| queue["stats"]["messages"] == 2).await;
    }
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_of_only_replica_is_refused_until_loss_is_accepted() {
    let mut trio = Trio::start().await;
    let queue = trio.put(0, "/v1/queues/single", json!({ "replicas": 1 })).await;
    let is_host = |name: &str| queue["placement"]["replicas"][0] == name;
    let host = trio.nodes.iter().position(|node| is_host(&node.name)).unwrap();
    trio.nodes[host].kill().await;
    let older = copy(trio.nodes[host].dir.path());
    trio.nodes[host].start().await;
    trio.until(host, "/v1/queues/single", |queue| queue["stats"]["messages"] == 0).await;
    trio.send_surely(host, "/v1/queues/single/messages", "lost").await;
    for queue in ["a", "b"] {
        trio.put_retrying(host, &format!("/v1/queues/{queue}"), json!({})).await;
    }
    trio.nodes[host].kill().await;
    trio.nodes[host].dir = older;

    // A failed start keeps its directory locked until the test ends.
    let (mut config, rejected) = (trio.nodes[host].config(), copy(trio.nodes[host].dir.path()));
    config.base.data_dir = rejected.path().to_owned();
    let refused = chassis::testing::try_start(config, Clock::system(), broker::start).await;
    let error = refused.err().unwrap().to_string();
    assert!(error.contains("only replica"), "{error}");
    let consent = trio.nodes[host].dir.path().join("accept-data-loss");
    std::fs::write(&consent, "").unwrap();
    trio.nodes[host].start().await;
    trio.until(host, "/v1/queues/single", |queue| queue["stats"]["messages"] == 0).await;
    assert!(!consent.exists());
    trio.stop().await;
}
