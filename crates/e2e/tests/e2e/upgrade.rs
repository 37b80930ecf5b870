//! Rolling upgrades and rollbacks under load.
//!
//! The tests need the binaries of another version in the directory `OTHER_VERSION_BIN`.
//! `scripts/test-upgrade` builds them and runs the tests. `NEW_VERSION_BIN` may name the binaries
//! of the current version, such as optimized ones.

use std::path::{Path, PathBuf};

use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use testkit::eventually;

use crate::load::Load;
use crate::node::{Node, ok, prepared_replicas, prepared_trio, started};

/// Acknowledged writes before and after each node's restart.
const LOAD: u64 = 30;

/// Returns the directory of the other version's binaries.
fn other() -> PathBuf {
    std::env::var_os("OTHER_VERSION_BIN").expect("OTHER_VERSION_BIN is set").into()
}

/// Returns the directory of the current version's binaries, or `None` for those of this build.
fn current() -> Option<PathBuf> {
    std::env::var_os("NEW_VERSION_BIN").map(PathBuf::from)
}

/// The last point at which a service can roll back.
#[derive(Clone, Copy)]
enum Rollback {
    AfterUpgrade,
    /// A cluster whose members all support a newer log format no longer admits the older version.
    BeforeLastNode,
}

/// Upgrades and rolls back one node at a time under load. Returns the nodes and the acknowledged writes.
async fn roll(
    mut nodes: [Node; 3],
    other: &Path,
    rollback: Rollback,
    write: impl Fn(&Client, &str, u64) -> RequestBuilder + Clone + Send + 'static,
) -> ([Node; 3], Vec<u64>) {
    let client = nodes[0].client().clone();
    let urls = nodes.each_ref().map(|node| node.url(""));
    let load = Load::start(move |number| write(&client, &urls[number as usize % 3], number));
    let current = current();
    let new = current.as_deref();
    let steps: &[_] = match rollback {
        Rollback::AfterUpgrade => &[(new, 3), (Some(other), 3)],
        Rollback::BeforeLastNode => &[(new, 2), (Some(other), 2), (new, 3)],
    };
    for &(version, count) in steps {
        for node in &mut nodes[..count] {
            load.progress(LOAD).await;
            let status = node.terminate().await;
            assert!(status.success(), "{}: {status}\n{}", node.name(), node.log());
            node.run_as(version);
            node.restart().await;
            load.progress(LOAD).await;
        }
    }
    (nodes, load.finish().await)
}

/// Starts all nodes with the other version.
async fn start_old(mut nodes: [Node; 3], other: &Path) -> [Node; 3] {
    nodes.iter_mut().for_each(|node| node.run_as(Some(other)));
    started(nodes).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the programs of a release: scripts/test-upgrade"]
async fn coordinator_upgrade_and_rollback_keep_every_write() {
    let other = other();
    let nodes = start_old(prepared_trio("coordinator", "", ""), &other).await;
    let write = |client: &Client, url: &str, number| {
        client.put(format!("{url}/v1/kv/upgrade/{number}")).body(format!("{number}"))
    };
    let (nodes, acknowledged) = roll(nodes, &other, Rollback::AfterUpgrade, write).await;
    for number in acknowledged {
        let response = ok(nodes[0].get(&format!("/v1/kv/upgrade/{number}"))).await;
        assert_eq!(response.text().await.unwrap(), number.to_string());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the programs of a release: scripts/test-upgrade"]
async fn broker_upgrade_and_rollback_keep_every_message() {
    let other = other();
    let nodes = start_old(prepared_trio("broker", "", ""), &other).await;
    ok(nodes[0].put("/v1/queues/upgrade").json(&json!({ "replicas": 3 }))).await;
    let write = |client: &Client, url: &str, number| {
        client.post(format!("{url}/v1/queues/upgrade/messages")).json(&number)
    };
    let (nodes, acknowledged) = roll(nodes, &other, Rollback::BeforeLastNode, write).await;
    let mut received = std::collections::BTreeSet::new();
    while !acknowledged.iter().all(|number| received.contains(number)) {
        let receive = json!({ "max": 500, "wait_seconds": 10 });
        let batch: Value = ok(nodes[1].post("/v1/queues/upgrade/receive").json(&receive))
            .await
            .json()
            .await
            .unwrap();
        let messages = batch["messages"].as_array().unwrap();
        assert!(
            !messages.is_empty(),
            "some are missing: {} of {}",
            received.len(),
            acknowledged.len()
        );
        received.extend(messages.iter().filter_map(|message| message["data"].as_u64()));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the programs of a release: scripts/test-upgrade"]
async fn new_log_commands_wait_for_last_member() {
    let put = |node: &Node| node.put("/v1/kv/key?ttl_seconds=60").body("1");
    let purge = |node: &Node| node.post("/v1/topics/t/purge").json(&json!({ "before": "latest" }));
    for (service, request) in
        [("coordinator", put as fn(&Node) -> RequestBuilder), ("broker", purge)]
    {
        let mut nodes = start_old(prepared_trio(service, "", ""), &other()).await;
        if service == "broker" {
            ok(nodes[0].put("/v1/topics/t").json(&json!({}))).await;
        }
        let is_known = request(&nodes[0]).send().await.unwrap().status().is_success();
        for index in 0..3 {
            nodes[index].terminate().await;
            nodes[index].run_as(current().as_deref());
            nodes[index].restart().await;
            let expected = if is_known || index == 2 { 200 } else { 409 };
            let status = async || request(&nodes[0]).send().await.unwrap().status().as_u16();
            eventually(&format!("the {service} returns {expected}"), async || {
                let status = status().await;
                assert!(status >= 300 || expected == 200, "an old {service} got a new command");
                (if status < 300 { 200 } else { status }) == expected
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the programs of a release: scripts/test-upgrade"]
async fn replica_upgrade_and_rollback_keep_every_write() {
    let other = other();
    let coordinator = Node::start("coordinator").await;
    let lease = format!("failover = \"lease\"\ncoordinator = [{:?}]", coordinator.url(""));
    let nodes = start_old(prepared_replicas(&lease, ""), &other).await;
    let write = |client: &Client, url: &str, number| {
        client.put(format!("{url}/v1/kv/upgrade/{number}")).body(format!("{number}"))
    };
    let (nodes, acknowledged) = roll(nodes, &other, Rollback::AfterUpgrade, write).await;
    for number in acknowledged {
        let path = format!("/v1/kv/upgrade/{number}?consistency=strong");
        assert_eq!(ok(nodes[0].get(&path)).await.text().await.unwrap(), number.to_string());
    }
    eventually("all have the same state", || async {
        let verified = ok(nodes[0].get("/v1/replication/verify")).await;
        verified.json::<Value>().await.unwrap()["equal"] == true
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the programs of a release: scripts/test-upgrade"]
async fn gateway_and_broker_of_different_versions_interoperate() {
    let other = other();
    let current = current();
    let old = Some(other.as_path());
    let new = current.as_deref();
    for (gateway_version, broker_version) in [(old, new), (new, old)] {
        let mut broker = Node::prepared("broker", "");
        broker.run_as(broker_version);
        broker.restart().await;
        let upstream = format!("[upstreams.broker]\nendpoints = [{:?}]", broker.url(""));
        let mut gateway = Node::prepared("gateway", &upstream);
        gateway.run_as(gateway_version);
        gateway.restart().await;
        ok(gateway.put("/broker/v1/queues/calls").json(&json!({}))).await;
        let call = json!({ "method": "queue.send", "data": { "queue": "calls", "data": 7 } });
        ok(gateway.post("/v1/rpc").json(&call)).await;
        let async_call = gateway.post("/v1/rpc").header("prefer", "respond-async");
        let response =
            ok(async_call.json(&json!({ "id": "1", "method": "echo", "data": 8 }))).await;
        let location = response.headers()["location"].to_str().unwrap().to_owned();
        eventually("the call has completed", || async {
            ok(gateway.get(&location)).await.text().await.unwrap().contains("\"data\":8")
        })
        .await;
        let queue: Value = ok(broker.get("/v1/queues/calls")).await.json().await.unwrap();
        assert_eq!(queue["stats"]["messages"], 1, "{queue}");
    }
}
