//! Data directories that are incomplete, outdated, or another node's, as a single node detects them.

use std::path::Path;

use chassis::clock::Clock;
use chassis::testing::{Running, start_where_configured, try_start};
use coordinator::Config;
use tempfile::TempDir;
use testkit::{copy_dir, eventually, free_address};

use crate::cluster_fixture::until_response_contains;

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

    async fn until_has_key(&self, key: &str) {
        let url =
            format!("http://{}/v1/kv/{key}?consistency=serializable", self.config.base.listen);
        until_response_contains(&url, "stored").await;
    }
}

/// Starts a node on free ports and checks the error that it fails with. If the node has opened its
/// log by then, the directory stays locked until the test ends.
async fn assert_start_fails(config: Config, reason: &str) {
    let error = try_start(config, Clock::system(), coordinator::start).await.err().unwrap();
    assert!(error.to_string().contains(reason), "expected {reason:?} in: {error}");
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
