//! Transfers that take longer than the timeouts around them.

use replica::Failover;
use serde_json::json;
use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::lease::{SHORT_TTL, prepare};
use crate::slots::{self, move_slots, settled};
use crate::support::metric;

/// About 1 Mbit/s, at which [`large_value`] takes 8 seconds.
const SLOW: Link = Link::Throttled(125);

fn large_value() -> String {
    "x".repeat(1_000_000)
}

#[tokio::test]
async fn slow_replica_keeps_its_stream_and_its_primary() {
    let (mut cluster, _etcd) = prepare(SHORT_TTL).await;
    cluster.dedicate_link(2, 0, Link::Open).await;
    cluster.launch().await;
    cluster.promote(0).await;
    assert_eq!(cluster.put(0, "small?ack=all", "1").await.status, 200);
    let before = cluster.status(2).await;
    cluster.set_dedicated_links(2, SLOW);
    assert_eq!(cluster.put(0, "large?ack=all", &large_value()).await.status, 200);
    let after = cluster.status(2).await;
    assert_eq!(after["resyncs"], before["resyncs"]);
    assert_eq!(after["epoch"], before["epoch"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slot_move_waits_for_slow_quorum_of_destination() {
    let [a, b] = slots::start(2, Failover::Static).await;
    assert_eq!(a.put(0, "large", &large_value()).await.status, 200);
    b.peer[0].set(SLOW);
    move_slots(&b, json!({"slots": "0-1023", "to": "b"})).await;
    settled([&a, &b], [0, 1024]).await;
    // The metric counts only the attempts that have succeeded.
    let received = metric(&b.url(0, ""), "copy_received_bytes_total{kind=\"slot_move\"}").await;
    assert!((1_000_000..1_200_000).contains(&received), "received {received} bytes");
    assert_eq!(b.get(0, "large").await.text(), large_value());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_backlog_beyond_retention_needs_no_snapshot_after_restart() {
    let mut cluster =
        Cluster::prepare(3, |config| config.store.log_retention_bytes = 1 << 20).await;
    cluster.dedicate_link(2, 0, Link::Open).await;
    cluster.launch().await;
    cluster.set_dedicated_links(2, SLOW);
    for key in 0..12 {
        assert_eq!(cluster.put(0, &key.to_string(), &large_value()).await.status, 200);
    }
    cluster.kill(2).await;
    cluster.set_dedicated_links(2, Link::Open);
    let last = cluster.status(0).await["commit_index"].as_u64().unwrap();
    for key in 0..4 {
        assert_eq!(cluster.put(0, &key.to_string(), &large_value()).await.status, 200);
    }
    eventually("a member without a pin has compacted the backlog", async || {
        cluster.status(1).await["first_index"].as_u64().unwrap() > last
    })
    .await;
    cluster.run(2).await;
    cluster.converged().await;
    assert_eq!(cluster.status(2).await["resyncs"]["snapshot"], 0);
}
