//! Data loss and anomaly scenarios known from other systems.
//! See `docs/design/replica-anomalies.md`.

use std::path::Path;

use replica::{Config, Failover, Role};
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{Link, eventually};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cluster_fixture::Cluster;
use crate::support::{http, send, send_expiring, send_unacknowledged};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn writer_disconnect_does_not_commit_its_write() {
    let cluster = Cluster::start(3, |_| ()).await;
    cluster.link(0, Link::Paused);
    let url = cluster.url(0, "/v1/kv/a");
    let put = TaskTracker::new().spawn(send(http().put(&url).body("1")));
    eventually("the primary has the write", async || cluster.get(0, "a").await.status == 200).await;
    put.abort();
    assert!(put.await.is_err(), "the write must still be waiting for a quorum");
    assert_eq!(cluster.get(0, "a").await.header("x-committed"), "false");
    let strong = || http().get(format!("{url}?consistency=strong"));
    assert_eq!(send_expiring(strong()).await.code(), "unavailable");
    cluster.link(0, Link::Open);
    assert_eq!(send(strong()).await.text(), "1", "the write is now committed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_ack_is_indeterminate_and_retry_writes_once() {
    let cluster = Cluster::start(3, |_| ()).await;
    cluster.peer[0].set(Link::RequestsPaused);
    let put = || http().put(cluster.url(0, "/v1/kv/a")).body("1");
    assert_eq!(send_unacknowledged(put(), "once").await.json()["acked"], 1);
    for node in [1, 2] {
        eventually("the replica has the write", async || {
            cluster.get(node, "a").await.status == StatusCode::OK
        })
        .await;
    }
    cluster.peer[0].set(Link::Cut);
    let unknown = send_unacknowledged(put(), "once").await;
    assert_eq!(unknown.json()["acked"], 1, "a broken connection is not an ack: {unknown:?}");
    cluster.peer[0].set(Link::Open);
    let retried = send(put().header("idempotency-key", "once")).await;
    assert_eq!(
        retried.header("x-session"),
        unknown.json()["position"],
        "the retry must not write again"
    );
    cluster.converged().await;
}

/// Returns the position and the four values of a page.
fn parse_page(page: &Value) -> (api::replica::Position, Vec<u64>) {
    let values = page["items"].as_array().expect("items").iter();
    let values = values.map(|item| item["value"].as_str().unwrap().parse().unwrap()).collect();
    (page["position"].as_str().unwrap().parse().unwrap(), values)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn all_nodes_show_one_order_and_no_partial_batch() {
    let cluster = Cluster::start(3, |_| ()).await;
    let stop = CancellationToken::new();
    let tasks = TaskTracker::new();
    let write = async |url: &str, name: &str, count: u64| {
        let put = |key: String| json!({"op": "put", "key": key, "value": count.to_string()});
        let both = [put(format!("o/{name}/1")), put(format!("o/{name}/2"))];
        let batch = http().post(url).json(&json!({"operations": both}));
        let written = send(batch).await;
        assert_eq!(written.status, StatusCode::OK, "{written:?}");
        written.header("x-session").to_owned()
    };
    write(&cluster.url(0, "/v1/batch"), "a", 0).await;
    let token = write(&cluster.url(0, "/v1/batch"), "b", 0).await;
    for (node, name) in [(0, "a"), (1, "b")] {
        let url = cluster.url(node, "/v1/batch");
        let stop = stop.clone();
        tasks.spawn(async move {
            for count in 1.. {
                write(&url, name, count).await;
                if stop.is_cancelled() {
                    return;
                }
            }
        });
    }
    let mut pages: Vec<(_, Vec<u64>)> = Vec::new();
    let has_changed = |pages: &[(_, Vec<u64>)]| pages.iter().any(|(_, values)| values[0] > 0);
    while pages.len() < 600 || !has_changed(&pages) {
        assert_eq!(tasks.len(), 2, "a writer has failed");
        for node in 0..3 {
            let get = http().get(cluster.url(node, "/v1/kv?prefix=o/"));
            pages.push(parse_page(&send(get.header("x-session", &token)).await.json()));
        }
    }
    stop.cancel();
    tasks.close();
    tasks.wait().await;
    pages.sort();
    for (position, values) in &pages {
        assert!(values[0] == values[1] && values[2] == values[3], "{position}: {values:?}");
    }
    for pair in pages.windows(2) {
        let before = &pair[0].1;
        let after = &pair[1].1;
        assert!(before.iter().zip(after).all(|(before, after)| before <= after), "{pair:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_primary_with_empty_disk_catches_up_and_cannot_be_promoted() {
    let (mut cluster, old) = Cluster::elected(3).await;
    let next = (old + 1) % 3;
    assert_eq!(cluster.put(old, "precious", "1").await.status, StatusCode::OK);
    cluster.converged().await;
    cluster.kill(old).await;
    std::fs::remove_dir_all(cluster.dir(old)).unwrap();
    // A configured primary would soon have another member promoted, catch up and become eligible.
    cluster.run_with(old, |config| config.replication.role = Role::Replica).await.unwrap();
    let promotion = send(http().post(cluster.url(old, "/v1/replication/promote"))).await;
    assert!(!promotion.status.is_success(), "{promotion:?}");
    cluster.kill(old).await;
    cluster.run(old).await;
    cluster.promote(next).await;
    cluster.ready(old).await;
    cluster.converged().await;
    assert_eq!(cluster.get(old, "precious").await.text(), "1");
}

/// Only the dead primary still has the last write that a quorum acknowledged: the other member that
/// had it lost its disk and has not caught up yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_is_catching_up_does_not_count_in_election() {
    let (mut cluster, old) = Cluster::elected(3).await;
    let wiped = (old + 1) % 3;
    let lagging = (old + 2) % 3;
    let put = async |cluster: &Cluster, key: &str| {
        let url = cluster.url(old, &format!("/v1/kv/{key}"));
        let put = send(http().put(url).body(vec![7; 500_000])).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    };
    for i in 0..20 {
        put(&cluster, &format!("{i}")).await;
    }
    cluster.converged().await;
    cluster.kill(lagging).await;
    put(&cluster, "precious").await;
    cluster.dedicate_link(lagging, old, Link::Cut).await;
    cluster.run(lagging).await;
    cluster.kill(wiped).await;
    std::fs::remove_dir_all(cluster.dir(wiped)).unwrap();
    // The transfer of 10 MB takes 10 seconds.
    cluster.peer[old].set(Link::Throttled(1000));
    cluster.run(wiped).await;
    let durable_index = async || cluster.status(wiped).await["durable_index"].as_u64().unwrap();
    eventually("catch-up has started", async || durable_index().await > 1).await;
    cluster.kill(old).await;
    cluster.set_dedicated_links(lagging, Link::Open);
    for node in [wiped, lagging] {
        let promote = http().post(cluster.url(node, "/v1/replication/promote"));
        let rejected = send(promote.header("x-deadline-ms", "2000")).await;
        assert!(!rejected.status.is_success(), "{rejected:?}");
    }
    cluster.peer[old].set(Link::Open);
    cluster.run(old).await;
    eventually("there is a primary", async || {
        cluster.put(lagging, "after", "1").await.status == StatusCode::OK
    })
    .await;
    let strong = send(http().get(cluster.url(wiped, "/v1/kv/precious?consistency=strong"))).await;
    assert_eq!(strong.status, StatusCode::OK, "{strong:?}");
    cluster.converged().await;
}

/// A member helps to end an epoch, loses its disk, and then reaches only the primary of that epoch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_member_gives_no_quorum_to_primary_that_it_deposed() {
    let old = 0;
    let next = 1;
    let wiped = 2;
    let manual = |config: &mut Config| config.replication.failover = Failover::Manual;
    let mut cluster = Cluster::prepare(3, manual).await;
    for other in [next, wiped] {
        cluster.dedicate_link(old, other, Link::Open).await;
    }
    cluster.launch().await;
    cluster.promote(old).await;
    assert_eq!(cluster.put(old, "a", "first").await.status, StatusCode::OK);
    cluster.converged().await;
    cluster.set_dedicated_links(old, Link::Cut);
    cluster.link(old, Link::Cut);
    cluster.promote(next).await;
    assert_eq!(cluster.put(next, "a", "second").await.status, StatusCode::OK);

    cluster.kill(wiped).await;
    std::fs::remove_dir_all(cluster.dir(wiped)).unwrap();
    cluster.dedicate_link(wiped, next, Link::Cut).await;
    cluster.dedicate_link(wiped, old, Link::Open).await;
    cluster.run(wiped).await;
    let put = http().put(cluster.url(old, "/v1/kv/b")).header("x-deadline-ms", "2000");
    let put = send(put.body("doomed")).await;
    assert_eq!(put.status, StatusCode::GATEWAY_TIMEOUT, "{put:?}");
    eventually("the node names the member that it waits for", async || {
        let ready = send(http().get(cluster.url(wiped, "/readyz?verbose"))).await;
        ready.text().contains("waiting for `replica-2`.")
    })
    .await;

    cluster.set_dedicated_links(wiped, Link::Open);
    cluster.ready(wiped).await;
    let strong = send(http().get(cluster.url(wiped, "/v1/kv/a?consistency=strong"))).await;
    assert_eq!(strong.text(), "second");
}

#[tokio::test]
async fn switchovers_need_no_snapshot_transfer() {
    let (cluster, first) = Cluster::elected(3).await;
    for round in 0..6 {
        let next = (first + round + 1) % 3;
        for node in 0..3 {
            let put = cluster.put(node, &format!("{round}/{node}"), "1").await;
            assert_eq!(put.status, StatusCode::OK, "{put:?}");
        }
        cluster.promote(next).await;
    }
    assert_eq!(cluster.put(first, "end", "1").await.status, StatusCode::OK);
    cluster.converged().await;
    for node in 0..3 {
        let status = cluster.status(node).await;
        assert_eq!(status["resyncs"]["snapshot"], 0, "{status}");
    }
}

/// Flips a bit in the log record that contains `value`.
fn corrupt_log(log: &Path, value: &[u8]) {
    let files = std::fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path());
    for file in files.filter(|file| file.extension().is_some_and(|kind| kind == "wal")) {
        let mut bytes = std::fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(value.len()).position(|found| found == value) {
            bytes[at] ^= 1;
            return std::fs::write(file, bytes).unwrap();
        }
    }
    panic!("the value is not in the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_replica_log_is_detected_and_repaired_from_peers() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    for i in 0..20 {
        let put = cluster.put(0, &format!("{i}"), &format!("value number {i:02}")).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    }
    cluster.converged().await;
    cluster.kill(1).await;
    corrupt_log(&cluster.dir(1).join("log"), b"value number 07");
    for i in 20..40 {
        assert_eq!(cluster.put(0, &format!("{i}"), "more").await.status, StatusCode::OK);
    }
    cluster.run(1).await;
    cluster.ready(1).await;
    cluster.converged().await;
    assert_eq!(cluster.get(1, "7").await.text(), "value number 07");
    assert_eq!(cluster.get(1, "39").await.text(), "more");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_snapshot_transfer_restarts_automatically() {
    let mut cluster = Cluster::start(2, |config| config.store.log_retention_bytes = 0).await;
    let put = async |cluster: &Cluster, key: &str| {
        let url = cluster.url(0, &format!("/v1/kv/{key}?ack=async"));
        let put = send(http().put(url).body(vec![7; 100_000])).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    };
    for i in 0..60 {
        put(&cluster, &format!("old/{i}")).await;
    }
    cluster.converged().await;
    cluster.kill(1).await;
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    eventually("the log is compacted", async || {
        put(&cluster, "more").await;
        cluster.status(0).await["first_index"].as_u64().unwrap() > 1
    })
    .await;
    // The transfer of 6 MB would take 6 seconds.
    cluster.peer[0].set(Link::Throttled(1000));
    cluster.run(1).await;
    for attempt in 1..=3 {
        eventually("the transfer has started", async || {
            cluster.status(1).await["resyncs"]["snapshot"].as_u64() >= Some(attempt)
        })
        .await;
        cluster.peer[0].cut().await;
        eventually("the replica is disconnected", async || {
            cluster.status(1).await["primary"]["connected"] == false
        })
        .await;
        cluster.peer[0].set(if attempt == 3 { Link::Open } else { Link::Throttled(1000) });
    }
    cluster.ready(1).await;
    put(&cluster, "after").await;
    cluster.converged().await;
    assert_eq!(cluster.get(1, "old/59").await.body, vec![7; 100_000]);
}
