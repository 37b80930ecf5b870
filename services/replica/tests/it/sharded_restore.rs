//! Restores of a sharded store.

use std::path::Path;
use std::process::Output;

use replica::Failover;
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::slots::{move_slots, prepared, settled, start};
use crate::support::{http, send, send_until_ok};

const KEYS: usize = 20;

/// Returns a balanced store and the snapshots of its groups.
async fn saved_store() -> ([Cluster; 2], [String; 2]) {
    let [a, b] = start(1, Failover::Static).await;
    for i in 0..KEYS {
        a.put(0, &format!("k{i}"), "v").await;
    }
    move_slots(&a, json!({"rebalance": true})).await;
    settled([&a, &b], [512, 512]).await;
    let save = async |group: &Cluster| {
        send_until_ok(http().get(group.url(0, "/v1/snapshot"))).await.text().to_owned()
    };
    let snapshots = [save(&a).await, save(&b).await];
    ([a, b], snapshots)
}

fn header(snapshot: &str) -> Value {
    serde_json::from_str(snapshot.lines().next().expect("a header")).expect("JSON")
}

fn restore(snapshot: &str, to: &Path) -> Output {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, snapshot).expect("the file is writable");
    crate::restore::restore(file.path(), to)
}

async fn restore_and_run(group: &mut Cluster, snapshot: &str) {
    let restored = restore(snapshot, &group.dir(0));
    assert!(restored.status.success(), "{restored:?}");
    for node in 0..group.nodes.len() {
        group.run(node).await;
    }
}

/// Checks that all keys exist, also after further slot moves.
async fn check_store(a: &Cluster, b: &Cluster) {
    for (to, counts) in [("b", [0, 1024]), ("a", [1024, 0])] {
        a.ready(0).await;
        b.ready(0).await;
        for i in 0..KEYS {
            let url = a.url(0, &format!("/v1/kv/k{i}?consistency=strong"));
            assert_eq!(send_until_ok(http().get(url)).await.text(), "v");
        }
        move_slots(a, json!({"slots": "0-1023", "to": to})).await;
        settled([a, b], counts).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_without_slot_lists_restore_every_key() {
    let (_, snapshots) = saved_store().await;
    let mut groups = prepared(2, Failover::Static).await;
    for (group, snapshot) in groups.iter_mut().zip(snapshots) {
        // Version 0.1.0 did not write this field.
        let released =
            snapshot.replacen(&format!(",\"slots\":{}", header(&snapshot)["slots"]), "", 1);
        assert_ne!(released, snapshot);
        restore_and_run(group, &released).await;
    }
    check_store(&groups[0], &groups[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_group_is_restored_into_running_store() {
    let ([a, mut b], [_, snapshot]) = saved_store().await;
    move_slots(&a, json!({"slots": "512-611", "to": "a"})).await;
    settled([&a, &b], [612, 412]).await;
    b.kill(0).await;
    std::fs::remove_dir_all(b.dir(0)).unwrap();
    restore_and_run(&mut b, &snapshot).await;
    settled([&a, &b], [612, 412]).await;
    check_store(&a, &b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partly_restored_store_is_unready_until_missing_slots_are_adopted() {
    let (_, snapshots) = saved_store().await;
    for (restored, adopted, counts) in [(0, "512-1023", [1024, 0]), (1, "0-511", [512, 512])] {
        let mut groups = prepared(1, Failover::Static).await;
        groups[1 - restored].run(0).await;
        restore_and_run(&mut groups[restored], &snapshots[restored]).await;
        eventually("readiness names the missing slots", async || {
            let ready = send(http().get(groups[restored].url(0, "/readyz"))).await;
            ready.status != StatusCode::OK && ready.text().contains("data of 512 hash slots")
        })
        .await;
        let adopt = http().post(groups[0].url(0, "/v1/slots/move")).json(&json!({"adopt": true}));
        assert_eq!(send_until_ok(adopt).await.json()["adopted"], adopted);
        settled(groups.each_ref(), counts).await;
        groups[restored].ready(0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_of_all_groups_is_restored_only_if_complete() {
    let file = include_str!("../fixtures/sharded-snapshot-v1.ndjson");
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("restored");
    for (invalid, expected) in [
        (file[..file.rfind("{\"algorithm\"").unwrap()].to_owned(), "a group is missing"),
        (file.replace("512-1023", "513-1023"), "no group has the data"),
        (file.replace("512-1023", "511-1023"), "same hash slots"),
        (file.replacen("\"digest\":\"", "\"digest\":\"0", 1), "expected group `a`"),
        (file.replace("\"group\":\"a\"", "\"group\":\"../a\""), "cannot name a directory"),
        (file.replace("\"sharded_snapshot\":1", "\"sharded_snapshot\":2"), "newer version"),
    ] {
        let rejected = restore(&invalid, &target);
        assert!(String::from_utf8_lossy(&rejected.stderr).contains(expected), "{rejected:?}");
        assert!(!rejected.status.success() && !target.exists(), "{rejected:?}");
    }
    assert!(restore(file, &target).status.success());
    let mut groups = prepared(1, Failover::Static).await;
    for (group, name) in groups.iter_mut().zip(["a", "b"]) {
        std::fs::rename(target.join(name), group.dir(0)).unwrap();
        group.run(0).await;
    }
    settled(groups.each_ref(), [512, 512]).await;
    check_store(&groups[0], &groups[1]).await;
}
