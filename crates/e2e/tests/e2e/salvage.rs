//! Damage on a node without peers: the scrub, `verify-data` and `salvage`.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use e2e::segments;
use serde_json::{Value, json};
use testkit::{binary, eventually};

use crate::node::{Node, ok};

const COUNT: usize = 5;

/// A value that fills a block, so that later writes do not write its start again.
fn value(prefix: &str, number: usize) -> String {
    format!("{prefix}-{number}{}", ".".repeat(5000))
}

/// Overwrites the first byte of `text` in the WAL.
fn corrupt(node: &Node, text: &str) {
    let path = &segments(&node.data_dir())[0];
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut bytes = vec![0; 1 << 20];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let at = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
    file.write_all_at(b"?", at as u64).unwrap();
}

fn command(node: &Node, name: &str) -> Command {
    let mut command = Command::new(binary(&format!("quartet-{}", node.service())));
    command.arg(name).arg("--data-dir").arg(node.data_dir());
    command
}

fn verify(node: &Node) -> Option<i32> {
    command(node, "verify-data").output().unwrap().status.code()
}

/// Returns a running node with the salvaged data of `node`, and the report.
async fn salvage(node: &Node) -> (Node, String) {
    let mut new = Node::prepared(node.service(), "");
    let mut command = command(node, "salvage");
    let output =
        command.arg("--to").arg(new.data_dir()).arg("--allow-incomplete").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!((verify(node), verify(&new)), (Some(3), Some(0)));
    new.restart().await;
    (new, String::from_utf8(output.stdout).unwrap())
}

async fn with_keys(service: &'static str, settings: &str) -> Node {
    let node = Node::start_with(service, settings).await;
    for number in 0..COUNT {
        ok(node.put(&format!("/v1/kv/key-{number}")).body(value("value", number))).await;
    }
    node
}

/// Returns the ETag and value of each key that exists.
async fn keys(node: &Node) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for number in 0..COUNT {
        let response = node.get(&format!("/v1/kv/key-{number}")).send().await.unwrap();
        if response.status() != 404 {
            let etag = response.headers()["etag"].to_str().unwrap().to_owned();
            found.push((etag, response.text().await.unwrap()));
        }
    }
    found
}

#[tokio::test]
async fn scrub_repairs_single_coordinator_from_memory() {
    let mut node = with_keys("coordinator", "scrub.interval_seconds = 1").await;
    let before = keys(&node).await;
    // The restart empties the tail cache, so only a snapshot can replace the entry.
    node.kill().await;
    node.restart().await;
    corrupt(&node, "value-2");
    eventually("the damage is found and repaired", async || {
        let metrics = ok(node.get("/metrics")).await.text().await.unwrap();
        metrics.contains("\nstorage_damage_found_total 1") && metrics.contains("_damaged_files 0")
    })
    .await;
    assert_eq!(verify(&node), Some(1));
    node.kill().await;
    assert_eq!(verify(&node), Some(0));
    node.restart().await;
    assert!(keys(&node).await == before);
}

#[tokio::test]
async fn salvaged_store_keeps_other_keys_and_reuses_no_version() {
    for service in ["coordinator", "replica"] {
        let mut node = with_keys(service, "").await;
        let before = keys(&node).await;
        node.kill().await;
        corrupt(&node, "value-2");
        if service == "replica" {
            fs::remove_dir_all(node.data_dir().join("state")).unwrap();
        }
        let (mut new, report) = salvage(&node).await;
        assert!(report.contains("key \"key-2\"") && report.contains("kept: 4 keys"), "{report}");
        assert!(keys(&new).await == [&before[..2], &before[3..]].concat());
        ok(new.put("/v1/kv/key-2").body("again")).await;
        new.kill().await;
        new.restart().await;
        let (etag, text) = keys(&new).await.remove(2);
        assert!(text == "again" && before.iter().all(|(old, _)| *old != etag));
    }
}

#[tokio::test]
async fn salvaged_broker_keeps_offsets_and_messages_of_unnamed_queue() {
    let mut node = Node::start("broker").await;
    for (path, prefix) in [("/v1/topics/t", "event"), ("/v1/queues/forgotten", "job")] {
        ok(node.put(path).json(&json!({}))).await;
        for number in 0..COUNT {
            ok(node.post(&format!("{path}/messages")).body(value(prefix, number))).await;
        }
    }
    ok(node.put("/streams/s").header("content-type", "text/plain").body("text")).await;
    node.kill().await;
    ["event-2", "job-0", "forgotten"].iter().for_each(|text| corrupt(&node, text));
    let (new, report) = salvage(&node).await;
    for lost in ["topic `t`: offset 2\n", "queue `salvaged-3`: message 1\n"] {
        assert!(report.contains(lost), "{report}");
    }
    ok(new.post("/v1/topics/t/messages").body("new")).await;
    let read: Value =
        ok(new.get("/v1/topics/t/messages?from=earliest")).await.json().await.unwrap();
    for (at, offset) in [0, 1, 3, 4].into_iter().enumerate() {
        assert_eq!(read["messages"][at]["offset"], offset);
        assert!(read["messages"][at]["data"] == value("event", offset));
    }
    assert!(read["messages"][4]["offset"].as_u64().unwrap() > 1 << 32);
    let receive = new.post("/v1/queues/salvaged-3/receive").json(&json!({ "max": 9 }));
    let received: Value = ok(receive).await.json().await.unwrap();
    assert_eq!(received["messages"].as_array().unwrap().len(), COUNT - 1);
    assert_eq!(ok(new.get("/streams/s?offset=-1")).await.text().await.unwrap(), "text");
    ok(new.get("/v1/snapshot")).await.bytes().await.unwrap();
}

/// Deletes the directory of the WAL.
fn remove_log(node: &Node) {
    let segment = segments(&node.data_dir()).remove(0);
    fs::remove_dir_all(segment.parent().unwrap()).unwrap();
}

/// Overwrites every segment of the WAL with zeros.
fn zero_log(node: &Node) {
    for segment in segments(&node.data_dir()) {
        let file = fs::File::options().write(true).open(segment).unwrap();
        let len = file.metadata().unwrap().len();
        file.set_len(0).unwrap();
        file.set_len(len).unwrap();
    }
}

fn lost_lines(report: &str) -> Vec<&str> {
    report.lines().filter_map(|line| line.strip_prefix("lost: ")).collect()
}

#[tokio::test]
async fn salvage_of_broker_without_log_reports_total_loss() {
    for destroy_log in [remove_log, zero_log] {
        let mut node = Node::start("broker").await;
        ok(node.put("/v1/topics/t").json(&json!({}))).await;
        ok(node.post("/v1/topics/t/messages").body("event")).await;
        node.kill().await;
        destroy_log(&node);
        let (new, report) = salvage(&node).await;
        let expected = "all topics, subscriptions, queues and streams, with all their messages";
        assert!(lost_lines(&report)[0].starts_with(expected), "{report}");
        assert!(!report.contains("possibly"), "{report}");
        assert_eq!(new.get("/v1/topics/t").send().await.unwrap().status(), 404);
    }
}

#[tokio::test]
async fn salvage_of_store_without_log_and_state_reports_total_loss() {
    for service in ["coordinator", "replica"] {
        let mut node = with_keys(service, "").await;
        node.kill().await;
        zero_log(&node);
        if service == "replica" {
            fs::remove_dir_all(node.data_dir().join("state")).unwrap();
        }
        let (new, report) = salvage(&node).await;
        let lost = lost_lines(&report);
        assert!(lost.len() == 1 && lost[0].starts_with("all keys"), "{report}");
        assert_eq!(keys(&new).await, []);
    }
}
