//! Reads without a consistency level, which are linearizable on every route and node.

use replica::{Failover, Role};
use reqwest::RequestBuilder;
use serde_json::json;
use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::slots;
use crate::support::{http, send, send_expiring, send_until_ok};

/// Returns a get, a listing and a batch get of `key`.
fn reads(cluster: &Cluster, node: usize) -> [RequestBuilder; 3] {
    [
        http().get(cluster.url(node, "/v1/kv/key")),
        http().get(cluster.url(node, "/v1/kv?prefix=key")),
        http().post(cluster.url(node, "/v1/batch/get")).json(&json!({"keys": ["key"]})),
    ]
}

async fn expect_value(cluster: &Cluster, node: usize, value: &str) {
    for read in reads(cluster, node) {
        let read = send(read).await;
        assert!(read.status == 200 && read.text().contains(value), "{value}: {read:?}");
        assert!(!read.headers.contains_key("x-committed"), "{read:?}");
    }
}

async fn expect_rejection(cluster: &Cluster, node: usize) {
    for read in reads(cluster, node) {
        let read = send_expiring(read).await;
        assert!(read.status.is_server_error(), "{read:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_serves_preceding_write_of_every_ack_level() {
    for failover in [Failover::Static, Failover::Manual] {
        let mut cluster =
            Cluster::start(3, move |config| config.replication.failover = failover).await;
        let follower = cluster.follow(1).await;
        for node in 0..=follower {
            for ack in ["async", "semi", "quorum", "all"] {
                let value = format!("value-{node}-{ack}");
                assert_eq!(cluster.put(0, &format!("key?ack={ack}"), &value).await.status, 200);
                expect_value(&cluster, node, &value).await;
            }
            eventually("the node serves the read itself", async || {
                let read = send(http().get(cluster.url(node, "/v1/kv/key"))).await;
                read.header("x-served-by") == crate::cluster_fixture::name(node)
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_without_its_stream_forwards_read() {
    let mut cluster = Cluster::prepare(3, |_| ()).await;
    cluster.dedicate_link(2, 0, Link::Open).await;
    cluster.launch().await;
    assert_eq!(cluster.put(0, "key?ack=all", "old").await.status, 200);
    cluster.set_dedicated_links(2, Link::Cut);
    assert_eq!(cluster.put(0, "key", "new").await.status, 200);
    assert_eq!(cluster.get(2, "key").await.text(), "old");
    expect_value(&cluster, 2, "new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uncommitted_value_is_not_returned() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    cluster.kill(1).await;
    assert_eq!(cluster.put(0, "key?ack=async", "pending").await.status, 200);
    expect_rejection(&cluster, 0).await;
    cluster.run(1).await;
    expect_value(&cluster, 0, "pending").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_static_primary_serves_no_stale_read_and_confirms_no_write() {
    let mut cluster = Cluster::prepare(3, |_| ()).await;
    for other in [1, 2] {
        cluster.dedicate_link(0, other, Link::Open).await;
    }
    cluster.launch().await;
    assert_eq!(cluster.put(0, "key?ack=all", "old").await.status, 200);
    cluster.converged().await;
    cluster.link(0, Link::Cut);
    cluster.set_dedicated_links(0, Link::Cut);
    cluster.kill(1).await;
    cluster.run_with(1, |config| config.replication.role = Role::Primary).await.unwrap();
    send_until_ok(http().put(cluster.url(1, "/v1/kv/key")).body("new")).await;
    expect_rejection(&cluster, 0).await;
    let put = send_expiring(http().put(cluster.url(0, "/v1/kv/key")).body("lost")).await;
    assert!(put.status.is_server_error(), "{put:?}");
    expect_value(&cluster, 2, "new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sharded_store_serves_preceding_write_on_every_node() {
    let [a, b] = slots::start(2, Failover::Static).await;
    for (name, cluster) in [("a", &a), ("b", &b)] {
        for node in 0..2 {
            let value = format!("value-{name}-{node}");
            assert_eq!(a.put(0, "key?ack=async", &value).await.status, 200);
            expect_value(cluster, node, &value).await;
        }
    }
}
