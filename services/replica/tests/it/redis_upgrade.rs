//! The decision to store collections as one record per element. `scripts/test-upgrade` also runs it
//! with the programs of the previous release.

use serde_json::{Value, json};
use storage::data_dir::Manifest;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_client::RedisClient;
use crate::redis_large::{fill, lead, start_group};
use crate::redis_spanning::{ABSENT, PRESENT, WRITE};

fn manifest(cluster: &Cluster, node: usize) -> Manifest {
    Manifest::load(&cluster.dir(node)).unwrap().unwrap()
}

/// Makes the directory of a stopped node look as release 0.2.0 leaves it.
fn forget_member_levels(cluster: &Cluster, node: usize) {
    let mut manifest = manifest(cluster, node);
    manifest.attributes.remove("member_levels").unwrap();
    manifest.store(&cluster.dir(node)).unwrap();
}

async fn await_outdated_nodes(cluster: &Cluster, node: usize, expected: Value) {
    eventually("the node knows the releases of the members", async || {
        cluster.status(node).await["outdated_nodes"] == expected
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_group_uses_elements_at_once_although_member_is_down() {
    let mut cluster = Cluster::prepare(3, |_| ()).await;
    cluster.newer_settings = json!({ "redis": { "listen": ["127.0.0.1:0"] } });
    cluster.launch().await;
    cluster.kill(2).await;
    assert_eq!(cluster.status(0).await["min_release"], Value::Null);
    let mut client = RedisClient::of_node(&cluster, 0).await;
    fill(&mut client, "RPUSH", "list", 0..300).await;
    for node in [0, 1] {
        assert!(manifest(&cluster, node).requires_release_0_3());
    }
    assert_eq!(cluster.status(0).await["min_release"], "0.3.0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgraded_group_waits_for_last_member_and_remembers_it() {
    let (mut cluster, _) = start_group(3).await;
    for node in 0..3 {
        cluster.kill(node).await;
        forget_member_levels(&cluster, node);
    }
    cluster.run(0).await;
    cluster.run(1).await;
    let mut client = lead(&cluster, 0).await;
    await_outdated_nodes(&cluster, 0, json!(["replica-3"])).await;
    fill(&mut client, "RPUSH", "list", 0..300).await;
    assert!(!manifest(&cluster, 0).requires_release_0_3());

    cluster.run(2).await;
    eventually("the next primary has stored that all members are upgraded", async || {
        manifest(&cluster, 1).attributes["member_levels"] == r#"{"replica-1":3,"replica-3":3}"#
    })
    .await;
    cluster.converged().await;
    assert!(!manifest(&cluster, 1).requires_release_0_3(), "a rollback is still possible");
    cluster.kill(0).await;
    cluster.kill(1).await;
    cluster.run(1).await;
    let mut client = lead(&cluster, 1).await;
    await_outdated_nodes(&cluster, 1, Value::Null).await;
    client.expect(&[("RPUSH list last", ":301"), ("LINDEX list 0", "$9 element-0")]).await;
    assert!(manifest(&cluster, 1).requires_release_0_3());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_spans_entries_only_after_last_member_is_upgraded() {
    let (mut cluster, _) = start_group(3).await;
    for node in 0..3 {
        cluster.kill(node).await;
    }
    let mut stored = manifest(&cluster, 0);
    stored.attributes.insert("member_levels".to_owned(), r#"{"replica-3":2}"#.to_owned());
    stored.store(&cluster.dir(0)).unwrap();
    cluster.run(0).await;
    cluster.run(1).await;
    let mut client = lead(&cluster, 0).await;
    let error = "-ERR the changes would exceed 6291456 bytes; nothing was changed (upgrade";
    client.expect(&[(WRITE, error), ABSENT]).await;
    let error = "-ERR the value would exceed 4194304 bytes; nothing was changed (upgrade";
    client.expect(&[("SETRANGE large 4194304 x", error), ("EXISTS large", ":0")]).await;
    cluster.run(2).await;
    assert_eq!(cluster.put(0, "joined?ack=all", "1").await.status, 200);
    client.expect(&[(WRITE, ":1"), PRESENT]).await;
    assert_eq!(cluster.status(0).await["min_release"], "0.4.0");
}
