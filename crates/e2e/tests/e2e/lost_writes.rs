//! A node that has lost synced data elects no leader that lacks it, and is repaired by its peers.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use e2e::{flip, segments, snapshots};
use serde_json::json;
use testkit::eventually;

use crate::node::{Node, ok, started, trio_of};

/// Upper bound on the bytes that a test writes to a segment.
const WRITTEN_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
enum Fault {
    CutInRecord,
    CutAtSector,
    Zeroed,
    Flipped,
    Emptied,
    Deleted,
}

/// Damages the newest segment of a stopped node where it holds `value`.
fn damage(node: &Node, fault: Fault, value: &str) {
    let path = segments(&node.data_dir()).pop().unwrap();
    let file = File::options().read(true).write(true).open(&path).unwrap();
    let mut bytes = vec![0; WRITTEN_BYTES];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let at =
        bytes.windows(value.len()).position(|window| window == value.as_bytes()).unwrap() as u64;
    match fault {
        Fault::CutInRecord => file.set_len(at),
        Fault::CutAtSector => file.set_len(at / 512 * 512),
        Fault::Zeroed => file.write_all_at(&vec![0; WRITTEN_BYTES], at / 512 * 512),
        Fault::Flipped => file.write_all_at(&[value.as_bytes()[0] ^ 1], at),
        Fault::Emptied => file.set_len(0),
        Fault::Deleted => fs::remove_file(path),
    }
    .unwrap();
}

async fn cluster(service: &'static str) -> [Node; 3] {
    let nodes = trio_of(service, "").await;
    if service == "broker" {
        ok(nodes[0].put("/v1/topics/t").json(&json!({ "replicas": 3 }))).await;
    }
    write(&nodes[0], "first-value").await;
    nodes
}

async fn write(node: &Node, value: &str) {
    let request = match node.service() {
        "broker" => node.post("/v1/topics/t/messages").header("idempotency-key", value),
        _ => node.put(&format!("/v1/kv/{value}")),
    };
    ok(request.header("content-type", "text/plain").body(value.to_owned())).await;
}

async fn assert_has(node: &Node, value: &str) {
    let path = match node.service() {
        "broker" => "/v1/topics/t/messages?from=earliest".to_owned(),
        _ => format!("/v1/kv/{value}"),
    };
    let body = ok(node.get(&path)).await.text().await.unwrap();
    assert!(body.contains(value), "{} lacks {value}: {body}", node.name());
}

async fn until_unready(node: &Node, reason: &str) {
    eventually(&format!("{} reports {reason:?}", node.name()), async || {
        let response = node.get("/readyz?verbose").send().await.map_err(|_| node.log())?;
        let status = response.status();
        let body = response.text().await.unwrap_or_default();
        if status == 503 && body.contains(reason) { Ok(()) } else { Err(body) }
    })
    .await;
}

async fn until_logged(node: &Node, value: &str) {
    eventually("the node has the write in its log", async || {
        let mut bytes = vec![0; WRITTEN_BYTES];
        let file = File::open(segments(&node.data_dir()).pop().unwrap()).unwrap();
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes.windows(value.len()).any(|window| window == value.as_bytes())
    })
    .await;
}

/// Each write needs the node that the previous round has repaired.
async fn check_beside_lagging_node(service: &'static str, faults: &[Fault]) {
    let [mut intact, mut damaged, mut lagging] = cluster(service).await;
    for (round, fault) in faults.iter().enumerate() {
        let value = format!("value-{fault:?}");
        lagging.kill().await;
        write(&intact, &value).await;
        intact.kill().await;
        if round % 2 == 0 {
            damaged.kill().await;
        } else {
            damaged.terminate().await;
        }
        damage(&damaged, *fault, &value);
        lagging.spawn();
        for _ in 0..2 {
            damaged.spawn();
            until_unready(&damaged, &format!("members [{}]", intact.name())).await;
            damaged.kill().await;
        }
        damaged.spawn();
        intact.restart().await;
        for node in [&mut damaged, &mut lagging] {
            node.ready().await;
            assert_has(node, &value).await;
        }
    }
    intact.kill().await;
    write(&damaged, "last-value").await;
    assert_has(&damaged, "first-value").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_with_lost_writes_waits_for_intact_member() {
    let faults = [Fault::Zeroed, Fault::CutAtSector, Fault::Deleted];
    check_beside_lagging_node("coordinator", &faults).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_with_lost_writes_waits_for_intact_member() {
    check_beside_lagging_node("broker", &[Fault::CutInRecord, Fault::Emptied]).await;
}

async fn check_damaged_majority(service: &'static str) {
    let mut nodes = cluster(service).await;
    for fault in [Fault::Zeroed, Fault::Flipped] {
        let value = format!("value-{fault:?}");
        write(&nodes[0], &value).await;
        for node in &nodes {
            until_logged(node, &value).await;
        }
        // The second write proves that every node has synced the first.
        write(&nodes[0], &format!("after-{fault:?}")).await;
        for node in &nodes {
            until_logged(node, &format!("after-{fault:?}")).await;
        }
        for node in &mut nodes[1..] {
            node.kill().await;
            damage(node, fault, &value);
        }
        nodes[1..].iter_mut().for_each(Node::spawn);
        let is_one_group = service == "broker" && matches!(fault, Fault::Flipped);
        for node in &nodes[1..] {
            until_unready(node, if is_one_group { "corrupt" } else { "accept-data-loss" }).await;
        }
        for node in &mut nodes[1..] {
            node.kill().await;
            fs::write(node.data_dir().join("accept-data-loss"), "").unwrap();
        }
        nodes[1..].iter_mut().for_each(Node::spawn);
        for node in &mut nodes {
            node.ready().await;
            assert_has(node, &value).await;
            assert!(!node.data_dir().join("accept-data-loss").exists());
        }
    }
    write(&nodes[1], "last-value").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_coordinator_majority_continues_from_intact_member_after_consent() {
    check_damaged_majority("coordinator").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_broker_majority_continues_from_intact_member_after_consent() {
    check_damaged_majority("broker").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_snapshot_or_metadata_file_is_repaired() {
    let mut nodes = trio_of("coordinator", "snapshot_entries = 10").await;
    let dir = nodes[2].data_dir();
    for number in 0..20 {
        write(&nodes[2], &format!("value-{number}")).await;
    }
    let snapshot = eventually("there is a snapshot", async || snapshots(&dir).pop()).await;
    for file in ["node.json", "manifest.json", "membership.json", "wal/durable-lsn"] {
        nodes[2].terminate().await;
        fs::write(dir.join(file), "{").unwrap();
        nodes[2].restart().await;
    }
    for node in &mut nodes {
        node.kill().await;
    }
    flip(&snapshot, |written| written / 2);
    fs::remove_file(dir.join("node.json")).unwrap();
    let nodes = started(nodes).await;
    write(&nodes[2], "last-value").await;
    assert_has(&nodes[2], "value-0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_that_lost_writes_of_only_replica_exits_until_loss_is_accepted() {
    let mut nodes = trio_of("broker", "").await;
    let queue = ok(nodes[0].put("/v1/queues/q").json(&json!({ "replicas": 1 }))).await;
    let queue: serde_json::Value = queue.json().await.unwrap();
    let is_host = |node: &&mut Node| queue["placement"]["replicas"][0] == node.name();
    let host = nodes.iter_mut().find(is_host).unwrap();
    let send = |node: &Node, value: &'static str| {
        node.post("/v1/queues/q/messages").header("idempotency-key", value).body(value)
    };
    ok(send(host, "lost-value")).await;
    host.kill().await;
    damage(host, Fault::Zeroed, "lost-value");
    host.spawn();
    assert!(!host.exit().await.success());
    assert!(host.log().contains("only replica"), "{}", host.log());
    fs::write(host.data_dir().join("accept-data-loss"), "").unwrap();
    host.restart().await;
    ok(send(host, "last-value")).await;
}

#[tokio::test]
async fn single_node_with_lost_writes_exits_and_names_salvage() {
    for fault in [Fault::Zeroed, Fault::Flipped, Fault::Deleted] {
        let mut node = Node::start("coordinator").await;
        write(&node, "lost-value").await;
        node.kill().await;
        damage(&node, fault, "lost-value");
        node.spawn();
        assert!(!node.exit().await.success());
        assert!(node.log().contains("salvage"), "{fault:?}: {}", node.log());
    }
}
