//! How other systems have lost writes, or shown what was not so: see `docs/design/replica-testing.md`.

use std::path::Path;

use replica::{Config, Failover};
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{Link, eventually};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cluster_fixture::Cluster;
use crate::sessions::{elected, promote};
use crate::support::{http, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_that_leaves_makes_its_write_no_surer() {
    let cluster = Cluster::start(3, |_| ()).await;
    cluster.link(0, Link::Paused);
    let url = cluster.url(0, "/v1/kv/a");
    let put = TaskTracker::new().spawn(send(http().put(&url).body("1")));
    eventually("on the primary's disk", async || send(http().get(&url)).await.status == 200).await;
    put.abort();
    assert!(put.await.is_err(), "no quorum has it");
    assert_eq!(send(http().get(&url)).await.header("x-committed"), "false");
    let strong = async || {
        let get = http().get(format!("{url}?consistency=strong")).header("x-deadline-ms", "500");
        send(get).await
    };
    assert_eq!(strong().await.code(), "unavailable");
    cluster.link(0, Link::Open);
    eventually("confirmed", async || strong().await.status == StatusCode::OK).await;
    assert_eq!(strong().await.text(), "1", "then it is there for good");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_confirmation_that_does_not_arrive_is_none_and_a_repeat_writes_once() {
    let cluster = Cluster::start(3, |_| ()).await;
    cluster.peer[0].set(Link::RequestsPaused);
    let put = async || {
        let put = http().put(cluster.url(0, "/v1/kv/a")).header("idempotency-key", "once");
        send(put.header("x-deadline-ms", "500").body("1")).await
    };
    let unknown = put().await;
    assert_eq!((unknown.code().as_str(), &unknown.json()["acked"]), ("indeterminate", &json!(1)));
    for node in [1, 2] {
        eventually("on its disk", async || cluster.get(node, "a").await.status == StatusCode::OK)
            .await;
    }
    cluster.peer[0].set(Link::Cut);
    let unknown = put().await;
    assert_eq!(unknown.json()["acked"], 1, "a broken connection confirms nothing: {unknown:?}");
    cluster.peer[0].set(Link::Open);
    eventually("confirmed", async || put().await.status == StatusCode::OK).await;
    let known = put().await;
    assert_eq!(known.header("x-session"), unknown.json()["position"], "the first is the only one");
    cluster.converged().await;
}

/// Of a page: where it was read, and the four values.
fn read(page: &Value) -> (api::replica::Position, Vec<u64>) {
    let values = page["items"].as_array().expect("items").iter();
    let values = values.map(|item| item["value"].as_str().unwrap().parse().unwrap()).collect();
    (page["position"].as_str().unwrap().parse().unwrap(), values)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_show_one_order_and_no_half_of_a_batch() {
    let cluster = Cluster::start(3, |_| ()).await;
    let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
    let write = async |url: &str, name: &str, count: u64| {
        let put = |key: String| json!({"op": "put", "key": key, "value": count.to_string()});
        let both = [put(format!("o/{name}/1")), put(format!("o/{name}/2"))];
        let batch = http().post(url).json(&json!({"operations": both}));
        let written = send(batch).await;
        assert_eq!(written.status, StatusCode::OK, "{written:?}");
        written.header("x-session").to_owned()
    };
    write(&cluster.url(0, "/v1/batch"), "a", 0).await;
    let begun = write(&cluster.url(0, "/v1/batch"), "b", 0).await;
    for (node, name) in [(0, "a"), (1, "b")] {
        let (url, stop) = (cluster.url(node, "/v1/batch"), stop.clone());
        tasks.spawn(async move {
            for count in 1.. {
                write(&url, name, count).await;
                if stop.is_cancelled() {
                    return;
                }
            }
        });
    }
    let mut pages = Vec::new();
    while pages.len() < 600 {
        for node in 0..3 {
            let get = http().get(cluster.url(node, "/v1/kv?prefix=o/"));
            pages.push(read(&send(get.header("x-session", &begun)).await.json()));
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
        let (before, after) = (&pair[0].1, &pair[1].1);
        assert!(before.iter().zip(after).all(|(before, after)| before <= after), "{pair:?}");
    }
    assert!(pages[0].1 != pages[pages.len() - 1].1, "there was something to see");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_returns_with_an_empty_disk_is_filled_and_not_followed() {
    let (mut cluster, old) = elected(3).await;
    let next = (old + 1) % 3;
    assert_eq!(cluster.put(old, "precious", "1").await.status, StatusCode::OK);
    cluster.converged().await;
    cluster.kill(old).await;
    std::fs::remove_dir_all(cluster.dir(old)).unwrap();
    cluster.run(old).await;
    let asked = send(http().post(cluster.url(old, "/v1/replication/promote"))).await;
    assert!(!asked.status.is_success(), "{asked:?}");
    promote(&cluster, next).await;
    cluster.ready(old).await;
    cluster.converged().await;
    assert_eq!(cluster.get(old, "precious").await.text(), "1");
}

/// Only the lost primary still has the last write that a quorum acknowledged: the new disk of the other one
/// that had it does not know of it yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_being_filled_makes_nobody_the_primary() {
    let (mut cluster, old) = elected(3).await;
    let (filled, away) = ((old + 1) % 3, (old + 2) % 3);
    let put = async |cluster: &Cluster, key: &str| {
        let url = cluster.url(old, &format!("/v1/kv/{key}"));
        let put = send(http().put(url).body(vec![7; 500_000])).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    };
    for i in 0..20 {
        put(&cluster, &format!("{i}")).await;
    }
    cluster.converged().await;
    cluster.kill(away).await;
    put(&cluster, "precious").await;
    cluster.detour(away, old, Link::Cut).await;
    cluster.run(away).await;
    cluster.kill(filled).await;
    std::fs::remove_dir_all(cluster.dir(filled)).unwrap();
    // Ten megabytes take ten seconds.
    cluster.peer[old].set(Link::Throttled(1000));
    cluster.run(filled).await;
    let has = async || cluster.status(filled).await["durable_index"].as_u64().unwrap();
    eventually("it has some", async || has().await > 1).await;
    cluster.kill(old).await;
    cluster.set_detours(away, Link::Open);
    for node in [filled, away] {
        let promote = http().post(cluster.url(node, "/v1/replication/promote"));
        let refused = send(promote.header("x-deadline-ms", "2000")).await;
        assert!(!refused.status.is_success(), "{refused:?}");
    }
    cluster.peer[old].set(Link::Open);
    cluster.run(old).await;
    eventually("led", async || cluster.put(away, "after", "1").await.status == StatusCode::OK)
        .await;
    let strong = send(http().get(cluster.url(filled, "/v1/kv/precious?consistency=strong"))).await;
    assert_eq!(strong.status, StatusCode::OK, "{strong:?}");
    cluster.converged().await;
}

/// A member helps to end an epoch, loses its disk, and then meets only the primary of that epoch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_disk_makes_no_quorum_for_a_primary_that_it_has_deposed() {
    let (old, next, wiped) = (0, 1, 2);
    let manual = |config: &mut Config| config.replication.failover = Failover::Manual;
    let mut cluster = Cluster::prepare(3, manual).await;
    for other in [next, wiped] {
        cluster.detour(old, other, Link::Open).await;
    }
    cluster.launch().await;
    promote(&cluster, old).await;
    assert_eq!(cluster.put(old, "a", "first").await.status, StatusCode::OK);
    cluster.converged().await;
    cluster.set_detours(old, Link::Cut);
    cluster.link(old, Link::Cut);
    promote(&cluster, next).await;
    assert_eq!(cluster.put(next, "a", "second").await.status, StatusCode::OK);

    cluster.kill(wiped).await;
    std::fs::remove_dir_all(cluster.dir(wiped)).unwrap();
    cluster.detour(wiped, next, Link::Cut).await;
    cluster.detour(wiped, old, Link::Open).await;
    cluster.run(wiped).await;
    let put = http().put(cluster.url(old, "/v1/kv/b")).header("x-deadline-ms", "2000");
    let put = send(put.body("doomed")).await;
    assert_eq!(put.status, StatusCode::GATEWAY_TIMEOUT, "{put:?}");
    eventually("saying whom it waits for", async || {
        let ready = send(http().get(cluster.url(wiped, "/readyz?verbose"))).await;
        ready.text().contains("waiting for `replica-2`.")
    })
    .await;

    cluster.set_detours(wiped, Link::Open);
    cluster.ready(wiped).await;
    let strong = send(http().get(cluster.url(wiped, "/v1/kv/a?consistency=strong"))).await;
    assert_eq!(strong.text(), "second");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_of_the_primary_cost_no_copy_of_everything() {
    let (cluster, first) = elected(3).await;
    for round in 0..6 {
        let next = (first + round + 1) % 3;
        for node in 0..3 {
            let put = cluster.put(node, &format!("{round}/{node}"), "1").await;
            assert_eq!(put.status, StatusCode::OK, "{put:?}");
        }
        promote(&cluster, next).await;
    }
    assert_eq!(cluster.put(first, "end", "1").await.status, StatusCode::OK);
    cluster.converged().await;
    for node in 0..3 {
        let status = cluster.status(node).await;
        assert_eq!(status["resyncs"]["snapshot"], 0, "{status}");
    }
}

/// Flips a bit in the log where `value` stands.
fn damage(log: &Path, value: &[u8]) {
    let files = std::fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path());
    for file in files.filter(|file| file.extension().is_some_and(|kind| kind == "wal")) {
        let mut bytes = std::fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(value.len()).position(|found| found == value) {
            bytes[at] ^= 1;
            return std::fs::write(file, bytes).unwrap();
        }
    }
    panic!("the log does not have it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_in_a_replicas_log_is_found_and_mended_by_the_others() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    for i in 0..20 {
        let put = cluster.put(0, &format!("{i}"), &format!("value number {i:02}")).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    }
    cluster.converged().await;
    cluster.kill(1).await;
    damage(&cluster.dir(1).join("log"), b"value number 07");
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
async fn a_copy_that_is_interrupted_is_begun_again_by_itself() {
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
    eventually("compacted", async || {
        put(&cluster, "more").await;
        cluster.status(0).await["first_index"].as_u64().unwrap() > 1
    })
    .await;
    // Six megabytes would take six seconds.
    cluster.peer[0].set(Link::Throttled(1000));
    cluster.run(1).await;
    for begun in 1..=3 {
        eventually("begun", async || cluster.status(1).await["resyncs"]["snapshot"] == begun).await;
        cluster.peer[0].set(Link::Cut);
        eventually("noticed", async || cluster.status(1).await["primary"]["connected"] == false)
            .await;
        cluster.peer[0].set(if begun == 3 { Link::Open } else { Link::Throttled(1000) });
    }
    cluster.ready(1).await;
    put(&cluster, "after").await;
    cluster.converged().await;
    assert_eq!(cluster.get(1, "old/59").await.body, vec![7; 100_000]);
}
