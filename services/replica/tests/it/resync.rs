//! Full resyncs under writes: resumption, the bandwidth limit, and reads on the receiver.

use std::time::Duration;

use replica::{Config, Failover};
use reqwest::StatusCode;
use serde_json::json;
use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::redis_client::RedisClient;
use crate::redis_edits::has_logged_edits;
use crate::redis_large::fill_all;
use crate::redis_spanning::WRITE;
use crate::support::{http, metric, send, send_until_ok};

const KEYS: u64 = 48;
const VALUE_BYTES: u64 = 256 * 1024;
const STATE_BYTES: u64 = KEYS * VALUE_BYTES;
const RECEIVER: usize = 2;
const LIMIT: &str = "/v1/replication/copy-limit";

async fn put(cluster: &Cluster, node: usize, key: &str, bytes: u64) -> String {
    let url = cluster.url(node, &format!("/v1/kv/{key}"));
    let response = send_until_ok(http().put(url).body(vec![7; bytes as usize])).await;
    response.header("x-session").to_owned()
}

/// Starts a group whose stopped member [`RECEIVER`] needs a snapshot, with a limit of 1 MiB/s.
async fn behind_compacted_log(change: impl Fn(&mut Config) + 'static) -> Cluster {
    let mut cluster = Cluster::start(3, move |config| {
        config.store.log_retention_bytes = 4 << 20;
        config.replication.copy_mib_per_second = 1;
        change(config);
    })
    .await;
    if cluster.primary().await != 0 {
        cluster.promote(0).await;
    }
    cluster.kill(RECEIVER).await;
    for key in 0..KEYS {
        put(&cluster, 0, &format!("old/{key:02}"), VALUE_BYTES).await;
    }
    for node in [0, 1] {
        eventually("the log is compacted", async || {
            cluster.status(node).await["first_index"].as_u64().unwrap() > KEYS / 3
        })
        .await;
    }
    cluster
}

async fn received_bytes(cluster: &Cluster) -> u64 {
    metric(&cluster.url(RECEIVER, ""), "copy_received_bytes_total{kind=\"resync\"}").await
}

/// Overwrites, expires and deletes keys on both sides of the transfer, until `bytes` have arrived.
async fn write_until_received(cluster: &Cluster, primary: usize, bytes: u64) -> u64 {
    let mut round = 0;
    eventually("a part of the snapshot has arrived", async || {
        round += 1;
        for side in ["first", "second"] {
            put(cluster, primary, &format!("{side}/{round}"), 100).await;
            put(cluster, primary, &format!("{side}/ttl?ttl_seconds={}", 1000 + round), 100).await;
            send(http().delete(cluster.url(primary, &format!("/v1/kv/{side}/{}", round - 1))))
                .await;
        }
        let received = received_bytes(cluster).await;
        (received >= bytes).then_some(received)
    })
    .await
}

/// Lifts the limit through `node`, and waits until all members have the same records.
async fn finish(cluster: &Cluster, node: usize) {
    let limit = json!({"mib_per_second": 1000});
    send_until_ok(http().put(cluster.url(node, LIMIT)).json(&limit)).await;
    cluster.ready(RECEIVER).await;
    cluster.converged().await;
    let verify = http().get(cluster.url(node, "/v1/replication/verify?count=true"));
    let verification = send(verify).await.json();
    assert_eq!(verification["equal"], true, "{verification}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resync_resumes_after_broken_connection_and_restarts_of_both_sides() {
    let mut cluster = behind_compacted_log(|_| ()).await;
    cluster.dedicate_link(RECEIVER, 0, Link::Open).await;
    put(&cluster, 0, "first/0", 100).await;
    cluster.run(RECEIVER).await;
    write_until_received(&cluster, 0, STATE_BYTES / 6).await;
    cluster.set_dedicated_links(RECEIVER, Link::Cut);
    put(&cluster, 0, "first/disconnected", 100).await;
    cluster.set_dedicated_links(RECEIVER, Link::Open);
    write_until_received(&cluster, 0, STATE_BYTES / 3).await;

    cluster.kill(0).await;
    // The primary throttles the transfer only once it has a quorum and clients are writing.
    cluster.set_dedicated_links(RECEIVER, Link::Cut);
    cluster.run(0).await;
    put(&cluster, 0, "first/restarted", 100).await;
    cluster.set_dedicated_links(RECEIVER, Link::Open);
    let before_restart = write_until_received(&cluster, 0, STATE_BYTES / 2).await;
    assert!(before_restart < STATE_BYTES, "the transfer must still be running");
    cluster.kill(RECEIVER).await;
    put(&cluster, 0, "first/stopped", 100).await;
    cluster.run(RECEIVER).await;
    finish(&cluster, 0).await;

    let total = before_restart + received_bytes(&cluster).await;
    assert!(total <= STATE_BYTES + STATE_BYTES / 10, "received {total} of {STATE_BYTES} bytes");
    let generations = std::fs::read_dir(cluster.dir(RECEIVER).join("state")).unwrap();
    let markers = generations.map(|entry| entry.unwrap().path().join("PARTIAL-RESYNC"));
    assert_eq!(markers.filter(|marker| marker.exists()).count(), 0);
    cluster.kill(RECEIVER).await;
    cluster.run(RECEIVER).await;
    finish(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resync_continues_from_new_primary() {
    let mut cluster =
        behind_compacted_log(|config| config.replication.failover = Failover::Manual).await;
    cluster.run(RECEIVER).await;
    write_until_received(&cluster, 0, STATE_BYTES / 3).await;
    cluster.promote(1).await;
    write_until_received(&cluster, 1, STATE_BYTES / 2).await;
    finish(&cluster, 0).await;
    let received = received_bytes(&cluster).await;
    assert!(received <= STATE_BYTES + STATE_BYTES / 10, "received {received} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resync_that_outlasts_log_retention_and_pins_needs_one_snapshot() {
    let mut cluster = behind_compacted_log(|config| config.store.log_pinned_bytes = 0).await;
    cluster.run(RECEIVER).await;
    write_until_received(&cluster, 0, 1).await;
    let started_at = cluster.status(0).await["applied_index"].as_u64().unwrap();
    eventually("the position of the first slice is compacted", async || {
        // The key is after all others, so these writes add nothing to the transfer.
        put(&cluster, 0, "second/large", VALUE_BYTES).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.status(0).await["first_index"].as_u64().unwrap() > started_at + 1
    })
    .await;
    finish(&cluster, 0).await;
    let status = cluster.status(RECEIVER).await;
    assert_eq!(status["resyncs"]["snapshot"], 1, "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_reports_bytes_left_of_resync_until_it_finishes() {
    let mut cluster = behind_compacted_log(|_| ()).await;
    cluster.run(RECEIVER).await;
    let receiver = cluster.status(RECEIVER).await["node"].clone();
    for node in 0..3 {
        eventually("the member reports the resync", async || {
            let status = cluster.status(node).await;
            let copy = &status["copies"][0];
            let has_estimate = copy["bytes_left"].is_u64() && copy["seconds_left"].is_u64();
            copy["node"] == receiver && copy["kind"] == "resync" && has_estimate
        })
        .await;
    }
    finish(&cluster, 0).await;
    eventually("the primary reports no copy", async || cluster.status(0).await["copies"].is_null())
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receiver_forwards_session_and_bounded_reads() {
    let mut cluster = behind_compacted_log(|_| ()).await;
    cluster.dedicate_link(RECEIVER, 0, Link::Throttled(100)).await;
    cluster.run(RECEIVER).await;
    write_until_received(&cluster, 0, 1).await;
    let token = put(&cluster, 0, "new", 1).await;
    for path in ["/v1/kv/new", "/v1/kv/new?max_lag_ms=5000", "/v1/kv?prefix=new"] {
        let read = send(http().get(cluster.url(RECEIVER, path)).header("x-session", &token)).await;
        assert_eq!(read.status, StatusCode::OK, "{path}: {read:?}");
        assert_eq!(read.header("x-served-by"), "replica-1", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_quorum_needs_is_not_throttled() {
    let mut cluster = behind_compacted_log(|_| ()).await;
    cluster.kill(1).await;
    cluster.run(RECEIVER).await;
    eventually("the member has the snapshot", async || {
        send(http().put(cluster.url(0, "/v1/kv/new?ack=async")).body("x")).await;
        cluster.status(RECEIVER).await["primary"]["connected"] == true
    })
    .await;
    assert!(received_bytes(&cluster).await >= STATE_BYTES);
    assert_eq!(metric(&cluster.url(0, ""), "replica_copy_throttled_frames_total").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_limit_is_replicated_and_survives_restart() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    let set =
        |limit: u64| http().put(cluster.url(1, LIMIT)).json(&json!({"mib_per_second": limit}));
    assert_eq!(send(set(0)).await.status, StatusCode::BAD_REQUEST);
    let overridden =
        json!({"mib_per_second": 5, "configured_mib_per_second": 64, "overridden": true});
    assert_eq!(send(set(5)).await.json(), overridden);
    cluster.kill(1).await;
    cluster.run(1).await;
    cluster.ready(1).await;
    assert_eq!(send(http().get(cluster.url(1, LIMIT))).await.json(), overridden);
    assert_eq!(send(http().get(cluster.url(0, "/v1/kv"))).await.json()["items"], json!([]));
    send_until_ok(http().delete(cluster.url(1, LIMIT))).await;
    let limit = send(http().get(cluster.url(0, LIMIT))).await.json();
    assert_eq!(limit["mib_per_second"], 64, "{limit}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resync_includes_write_that_spans_entries_during_transfer() {
    let mut cluster = behind_compacted_log(|_| ()).await;
    cluster.newer_settings = json!({ "redis": { "listen": ["127.0.0.1:0"] } });
    cluster.kill(0).await;
    cluster.run(0).await;
    put(&cluster, 0, "first/0", 100).await;
    cluster.dedicate_link(RECEIVER, 0, Link::Open).await;
    cluster.run(RECEIVER).await;
    write_until_received(&cluster, 0, STATE_BYTES / 6).await;
    cluster.set_dedicated_links(RECEIVER, Link::Cut);
    // Its keys precede those that the receiver has, so they arrive as changes.
    RedisClient::of_node(&cluster, 0).await.expect(&[(WRITE, ":1")]).await;
    cluster.set_dedicated_links(RECEIVER, Link::Open);
    finish(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resync_includes_edits_of_pages_that_it_has_sent() {
    let mut cluster = behind_compacted_log(|_| ()).await;
    cluster.newer_settings = json!({ "redis": { "listen": ["127.0.0.1:0"] } });
    cluster.kill(0).await;
    cluster.run(0).await;
    put(&cluster, 0, "first/0", 100).await;
    let mut client = RedisClient::of_node(&cluster, 0).await;
    fill_all(&mut client, 0..300).await;
    cluster.dedicate_link(RECEIVER, 0, Link::Open).await;
    cluster.run(RECEIVER).await;
    // Pages precede the keys of users.
    write_until_received(&cluster, 0, STATE_BYTES / 6).await;
    cluster.set_dedicated_links(RECEIVER, Link::Cut);
    fill_all(&mut client, 300..600).await;
    assert!(has_logged_edits(&cluster, 0));
    cluster.set_dedicated_links(RECEIVER, Link::Open);
    fill_all(&mut client, 600..750).await;
    finish(&cluster, 0).await;
    // A wrong page would cause a second copy or a rebuild.
    let received = received_bytes(&cluster).await;
    assert!(received < 2 * STATE_BYTES, "received {received} bytes");
    assert_eq!(cluster.status(RECEIVER).await["resyncs"]["rebuild"], 0);
}
