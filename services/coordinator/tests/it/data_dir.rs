//! Data directories that are incomplete, outdated, or another node's.

use std::path::Path;
use std::time::Duration;

use chassis::clock::Clock;
use chassis::testing::{Running, start_where_configured, try_start};
use coordinator::Config;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{VirtualTime, copy_dir, eventually, free_address};

const RECORDS: [&str; 2] = ["manifest.json", "membership.json"];

struct Node {
    config: Config,
    running: Option<Running<Config>>,
}

impl Node {
    fn new(root: &TempDir, name: &str) -> Self {
        let mut config = Config::default();
        name.clone_into(&mut config.base.node);
        config.base.data_dir = root.path().join(name);
        config.base.listen = free_address();
        config.base.peer_listen = free_address();
        config.cluster.snapshot_entries = 5;
        Self { config, running: None }
    }

    fn dir(&self) -> &Path {
        &self.config.base.data_dir
    }

    async fn start(&mut self) {
        let config = self.config.clone();
        self.running =
            Some(start_where_configured(config, Clock::system(), coordinator::start).await);
    }

    async fn stop(&mut self) {
        self.running.take().unwrap().abort().await;
    }

    /// Copies the directory of the stopped node and returns a configuration for the copy.
    fn copy(&self, name: &str) -> Config {
        let mut config = self.config.clone();
        config.base.data_dir.set_file_name(name);
        copy_dir(self.dir(), &config.base.data_dir);
        config
    }

    async fn put(&self, key: &str) {
        let url = format!("http://{}/v1/kv/{key}", self.config.base.listen);
        eventually("the write succeeds", async || {
            let response = reqwest::Client::new().put(&url).body("stored").send().await;
            response.is_ok_and(|response| response.status().is_success())
        })
        .await;
    }

    /// Writes until the log has been compacted. A snapshot starts only after the previous one is
    /// complete, and the last write makes the compaction durable.
    async fn write_until_compacted(&self) {
        let snapshot =
            || std::fs::read(self.dir().join("snapshots/0000000000000001.snapshot")).ok();
        for _ in 0..2 {
            let previous = snapshot();
            eventually("there is a new snapshot", async || {
                self.put("key").await;
                snapshot() != previous
            })
            .await;
        }
        self.put("key").await;
    }

    /// Returns the report that this node gives to the peer with the ID `node`.
    async fn history(&self, node: &Value) -> Value {
        let url = format!("http://{}/peer/v1/history", self.config.base.peer_listen);
        let query = json!({ "node": node, "is_rolled_back": false });
        reqwest::Client::new().post(url).json(&query).send().await.unwrap().json().await.unwrap()
    }

    async fn is_leader(&self) -> bool {
        let metrics = reqwest::get(format!("http://{}/metrics", self.config.base.listen));
        metrics.await.unwrap().text().await.unwrap().contains("\nraft_groups_led 1")
    }

    async fn until_has_key(&self, key: &str) {
        until_response_contains(
            &self.config,
            &format!("/v1/kv/{key}?consistency=serializable"),
            "stored",
        )
        .await;
    }
}

/// Waits until the node's response to `path` contains `text`.
async fn until_response_contains(config: &Config, path: &str, text: &str) {
    eventually("the response has the expected text", async || {
        match reqwest::get(format!("http://{}{path}", config.base.listen)).await {
            Ok(response) => response.text().await.is_ok_and(|body| body.contains(text)),
            Err(_) => false,
        }
    })
    .await;
}

/// Starts a node on free ports and checks the error that it fails with. If the node has opened its
/// log by then, the directory stays locked until the test ends.
async fn assert_start_fails(config: Config, reason: &str) {
    let error = try_start(config, Clock::system(), coordinator::start).await.err().unwrap();
    assert!(error.to_string().contains(reason), "expected {reason:?} in: {error}");
}

async fn cluster(root: &TempDir) -> [Node; 3] {
    let mut nodes = ["n1", "n2", "n3"].map(|name| Node::new(root, name));
    let peer = |node: &Node| {
        (node.config.base.node.clone(), format!("http://{}", node.config.base.peer_listen))
    };
    let peers: Vec<_> = nodes.iter().map(peer).collect();
    for node in &mut nodes {
        node.config.cluster.members.initial_peers.extend(peers.clone());
    }
    join_all(nodes.iter_mut().map(Node::start)).await;
    nodes[0].put("first").await;
    join_all(nodes.iter().map(|node| node.until_has_key("first"))).await;
    nodes
}

fn remove(dir: &Path, part: &str) {
    let path = dir.join(part);
    if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_released_broker_is_rejected() {
    const ARCHIVE: &str = "../../scripts/qa/compatibility/released/013e6e4/broker.tar.gz";
    let root = tempfile::tempdir().unwrap();
    let mut tar = tokio::process::Command::new("tar");
    tar.args(["--no-same-owner", "-xzf", ARCHIVE, "-C"]).arg(root.path());
    assert!(tar.status().await.unwrap().success());
    let node = Node::new(&root, "broker-1");
    assert_start_fails(node.config.clone(), "was written by another service").await;
    assert!(!node.dir().join("manifest.json").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_part_is_rejected_with_and_without_records() {
    let root = tempfile::tempdir().unwrap();
    let mut node = Node::new(&root, "n1");
    node.start().await;
    node.write_until_compacted().await;
    node.stop().await;
    for (number, part) in
        ["wal", "wal/0000000000000001.wal", "node.json", "snapshots"].into_iter().enumerate()
    {
        for records in [&[][..], &RECORDS] {
            let config = node.copy(&format!("{number}-{}", records.len()));
            records.iter().chain([&part]).for_each(|part| remove(&config.base.data_dir, part));
            assert_start_fails(config, &format!("`{part}` is missing")).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_that_ends_before_snapshot_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let mut node = Node::new(&root, "n1");
    node.start().await;
    node.stop().await;
    let older = node.copy("older");
    node.start().await;
    node.write_until_compacted().await;
    node.stop().await;
    remove(node.dir(), "wal");
    std::fs::rename(older.base.data_dir.join("wal"), node.dir().join("wal")).unwrap();
    assert_start_fails(node.config, "its newest segment").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn contradicting_configuration_is_rejected_and_own_configuration_still_starts() {
    let root = tempfile::tempdir().unwrap();
    let mut node = Node::new(&root, "n1");
    node.config.cluster.snapshot_entries = 1000;
    node.start().await;
    node.put("key").await;
    node.stop().await;
    let [mut renamed, mut clustered, mut other_token] = [(); 3].map(|()| node.config.clone());
    "n2".clone_into(&mut renamed.base.node);
    "other".clone_into(&mut other_token.cluster.members.token);
    let peers = [("n1", "http://127.0.0.1:1"), ("n2", "http://127.0.0.1:9")];
    clustered.cluster.members.initial_peers = peers.map(|(n, u)| (n.into(), u.into())).into();

    assert_start_fails(other_token, "different cluster.token").await;
    let cases = [(renamed, "belongs to node n1"), (clustered, "also lists [n2]")];
    for (config, reason) in cases.clone() {
        assert_start_fails(config, reason).await;
    }
    RECORDS.iter().for_each(|record| remove(node.dir(), record));
    for (mut config, reason) in cases {
        config.base.data_dir = node.copy(reason).base.data_dir;
        assert_start_fails(config, reason).await;
    }
    node.start().await;
    node.until_has_key("key").await;
    assert!(RECORDS.iter().all(|record| node.dir().join(record).exists()));
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_elects_no_leader_that_lacks_acknowledged_write() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(&root).await;
    let leader = eventually("a node leads", async || {
        join_all(nodes.iter().map(Node::is_leader)).await.iter().position(|is_leader| *is_leader)
    })
    .await;
    nodes.rotate_left(leader);
    let [mut first, mut second, mut third] = nodes;
    second.stop().await;
    let older = second.copy("older");
    second.start().await;
    // The first change may only be that of the restart.
    let id = second.history(&json!(1)).await["node"].take();
    for _ in 0..2 {
        let previous = third.history(&id).await["watermark"].take();
        eventually("one follower sees the other advance", async || {
            second.put("key").await;
            third.history(&id).await["watermark"] != previous
        })
        .await;
    }
    // Only the first two nodes get this write.
    third.stop().await;
    first.put("acknowledged").await;
    first.stop().await;
    second.stop().await;

    third.start().await;
    second.config = older.clone();
    let revive = async {
        let awaited = format!("members [{}]", first.config.base.node);
        until_response_contains(&older, "/readyz?verbose", &awaited).await;
        first.start().await;
    };
    tokio::join!(second.start(), revive);
    join_all([&first, &second, &third].map(|node| node.until_has_key("acknowledged"))).await;
    first.stop().await;
    second.put("last").await;
}

#[tokio::test]
async fn copied_foreign_or_wiped_directory_stops_only_that_node() {
    // A stall must not cost the cluster its leader just before a starting node queries it.
    VirtualTime::enable();
    let root = tempfile::tempdir().unwrap();
    let other_root = tempfile::tempdir().unwrap();
    let ([first, _second, mut third], mut other) =
        tokio::join!(cluster(&root), cluster(&other_root));
    join_all(other.iter_mut().map(Node::stop)).await;
    third.stop().await;
    let copy = third.copy("copy");
    third.start().await;
    assert_start_fails(copy, "is a copy of the directory of member n3").await;

    third.stop().await;
    let mut foreign = third.config.clone();
    foreign.base.data_dir = other[2].dir().to_owned();
    // The cluster counts as running once it has a leader.
    first.put("second").await;
    eventually("the node has a leader", async || {
        first.history(&json!(1)).await.to_string().contains(r#""has_leader":true"#)
    })
    .await;
    assert_start_fails(foreign, "does not belong to the running cluster").await;

    third.config.base.data_dir.set_file_name("wiped");
    third.config.cluster.members.initial_peers.clear();
    third.start().await;
    let failed = third.running.as_mut().unwrap().failed();
    let reason = tokio::time::timeout(Duration::from_secs(60), failed).await.unwrap();
    assert!(reason.contains("does not belong to the running cluster"), "{reason}");
    first.put("last").await;
}

/// The peers publish their membership periodically, so a prompt replacement meets an outdated one.
#[tokio::test(flavor = "multi_thread")]
async fn replacement_under_same_name_starts_while_peers_still_list_its_predecessor() {
    let root = tempfile::tempdir().unwrap();
    let [first, _second, mut third] = cluster(&root).await;
    let client = reqwest::Client::new();
    let members = format!("http://{}/v1/cluster/members", first.config.base.listen);
    let peer_url = format!("http://{}", third.config.base.peer_listen);
    let member = serde_json::json!({ "name": "n3", "peer_url": peer_url });
    let history = format!("http://{}/peer/v1/history", first.config.base.peer_listen);
    let succeeds = async |request: reqwest::RequestBuilder| {
        request.send().await.is_ok_and(|response| response.status().is_success())
    };
    third.config.cluster.members.initial_state = raft_node::InitialState::Existing;
    for round in 0..3 {
        eventually("the node has a leader", async || {
            let query = client.post(&history).body(r#"{"node":1,"is_rolled_back":false}"#);
            let report = query.send().await.unwrap().text().await.unwrap();
            report.contains(r#""has_leader":true"#)
                && report.contains(r#""name":"n3""#)
                && !report.contains(r#""is_awaited":true"#)
        })
        .await;
        third.stop().await;
        first.put("second").await;
        eventually("n3 is removed", async || {
            succeeds(client.delete(format!("{members}/n3"))).await
        })
        .await;
        eventually("n3 is added again", async || {
            succeeds(client.post(&members).json(&member)).await
        })
        .await;
        third.config.base.data_dir.set_file_name(format!("replacement-{round}"));
        third.start().await;
        third.until_has_key("second").await;
    }
}
