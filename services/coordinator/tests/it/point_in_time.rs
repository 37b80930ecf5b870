//! Continuous backups: the frames of `/v1/archive`, restored with `restore --archive-stream`.

use std::fs::File;
use std::path::Path;

use archive::{BaseRequest, ChangesRequest, Checkpoint, Frame, Operation, Start};
use bytes::{Bytes, BytesMut};
use chassis::clock::Clock;
use reqwest::Client;
use serde_json::{Value, json};
use testkit::eventually;

use crate::cluster_fixture::{Node, body_of, bootstrap, peers, send, start_all, status_of};
use crate::process;

/// The responses of a base and of the batches after it.
#[derive(Clone)]
struct Archive(Vec<Vec<Frame>>);

async fn frames(node: &Node, route: &str, request: Bytes) -> Vec<Frame> {
    let body = eventually("the node responds to the archiver", async || {
        let response = Client::new().post(node.url(route)).body(request.clone()).send().await;
        response.ok()?.error_for_status().ok()?.bytes().await.ok()
    });
    let mut body = BytesMut::from(body.await);
    std::iter::from_fn(|| archive::decode(&mut body).unwrap()).collect()
}

impl Archive {
    async fn base(node: &Node) -> Self {
        let request = archive::encode(&BaseRequest::default());
        Self(vec![frames(node, archive::BASE_ROUTE, request).await])
    }

    fn start(&self) -> &Start {
        let Frame::Start(start) = &self.0[0][0] else { panic!("no start") };
        start
    }

    fn checkpoint(&self) -> &Checkpoint {
        match &self.0.last().unwrap()[..] {
            [.., Frame::Checkpoint(checkpoint), Frame::End] => checkpoint,
            frames => panic!("no checkpoint in {frames:?}"),
        }
    }

    async fn changes(&self, node: &Node) -> Vec<Frame> {
        let history = self.start().history.clone();
        let cursor = self.checkpoint().cursor.clone();
        let request = archive::encode(&ChangesRequest::new(history, cursor, 0));
        frames(node, archive::CHANGES_ROUTE, request).await
    }

    /// Archives every write so far, and returns a time that is after them and before all later ones.
    async fn sync(&mut self, node: &Node) -> u64 {
        let now_ms = Clock::system().unix_ms();
        loop {
            self.0.push(self.changes(node).await);
            if self.checkpoint().time_ms >= now_ms {
                return self.checkpoint().time_ms;
            }
        }
    }

    fn operations(&self) -> Vec<&Operation> {
        let operations = self.0.iter().flatten().filter_map(|frame| match frame {
            Frame::Operation(operation) => Some(operation),
            _ => None,
        });
        operations.collect()
    }

    /// Returns the output of a failed restore as the error.
    fn restore(&self, data_dir: &Path, options: &[&str]) -> Result<(), String> {
        let dir = tempfile::tempdir().unwrap();
        let frames = self.0.iter().flatten().chain([&Frame::End]);
        let input = dir.path().join("input");
        std::fs::write(&input, frames.flat_map(archive::encode).collect::<Vec<_>>()).unwrap();
        let mut command = process::command(dir.path());
        command.args(["restore", "--archive-stream", "--data-dir"]).arg(data_dir).args(options);
        let output = command.stdin(File::open(input).unwrap()).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(()) } else { Err(stderr) }
    }
}

async fn json_of(node: &Node, path: &str) -> Value {
    eventually("the read succeeds", async || {
        let (status, text) = send(node.get(path)).await;
        if status == 200 { Ok(serde_json::from_str(&text).unwrap()) } else { Err(text) }
    })
    .await
}

async fn keys(node: &Node) -> Value {
    json_of(node, "/v1/kv?prefix=&limit=10000").await["kvs"].take()
}

async fn post(node: &Node, path: &str, body: Value) {
    let (status, text) = send(node.post(path, &body)).await;
    assert_eq!(status, 200, "{path}: {text}");
}

async fn delete(node: &Node, path: &str) {
    let (status, text) = send(Client::new().delete(node.url(path))).await;
    assert!(status < 300, "{path}: {text}");
}

async fn put_all(node: &Node, prefix: &str) {
    for number in 0..30 {
        node.put(&format!("{prefix}/{number}")).await;
    }
}

async fn standalone() -> Node {
    let mut nodes = [Node::new("single")];
    start_all(&mut nodes).await;
    let [node] = nodes;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_restored_to_moment_before_mistake_across_leader_loss() {
    let mut nodes = Vec::from(Box::pin(bootstrap(["a", "b", "c"].map(Node::new))).await);
    put_all(&nodes[0], "app/early").await;
    let leader = json_of(&nodes[0], "/v1/cluster").await["leader"].take();
    let leader = nodes.iter().position(|node| leader == node.config.base.node).unwrap();
    let mut leader = nodes.remove(leader);
    let (mut archive, ()) = tokio::join!(Archive::base(&leader), put_all(&nodes[0], "app/during"));
    tokio::join!(archive.sync(&leader), put_all(&nodes[1], "app/polled"));
    put_all(&leader, "app/backlog").await;
    leader.abort().await;
    put_all(&nodes[0], "app/late").await;
    let node = &nodes[1];
    let lease = node.grant(600).await;
    node.put(&format!("leased?lease={lease}")).await;
    post(node, "/v3/auth/user/add", json!({ "name": "alice", "password": "secret" })).await;
    let expected = keys(node).await;
    let revision = json_of(node, "/v1/cluster").await["revision"].to_string();
    let before_ms = archive.sync(node).await;

    delete(node, "/v1/kv/app/?prefix=true").await;
    delete(node, "/v1/kv/absent/?prefix=true").await;
    delete(node, &format!("/v1/leases/{lease}")).await;
    post(node, "/v3/auth/user/delete", json!({ "name": "alice" })).await;
    post(node, "/v3/kv/compaction", json!({ "revision": revision })).await;
    archive.sync(node).await;
    let operations = archive.operations();
    let kinds: Vec<_> = operations.iter().map(|operation| &*operation.kind).collect();
    assert_eq!(kinds, ["delete-prefix", "revoke-lease", "delete-user", "compact"]);
    assert_eq!(operations[2].position_before, "", "only a time restores a user reliably");
    let mistake = operations[0];
    assert_eq!((&*mistake.target, mistake.count), ("app/", Some(150)));
    assert_eq!(mistake.position_before, revision);
    assert!(mistake.time_ms > before_ms);

    let mut restored = ["x", "y", "z"].map(Node::new);
    let members = peers(&restored).into_iter().map(|(name, url)| format!("{name}={url}"));
    let members = members.collect::<Vec<_>>().join(",");
    let until_ms = (mistake.time_ms - 1).to_string();
    for node in &restored {
        let base = &node.config.base;
        let options =
            ["--until-ms", &until_ms, "--name", &base.node, "--initial-cluster", &members];
        archive.restore(&base.data_dir, &options).unwrap();
    }
    start_all(&mut restored).await;
    let node = &restored[2];
    assert_eq!(keys(node).await, expected);
    assert!(body_of(node.post("/v3/auth/user/list", &json!({}))).await.contains("alice"));
    assert_eq!(status_of(node.get("/v1/kv/app/early/0?revision=2")).await, 200);
    post(node, &format!("/v1/leases/{lease}/keepalive"), json!({})).await;
    node.put("new").await;
    delete(node, &format!("/v1/leases/{lease}")).await;
    assert_eq!(status_of(node.get("/v1/kv/leased")).await, 404);
    assert!(matches!(archive.changes(node).await[..], [_, Frame::NeedsBase(_), Frame::End]));
    assert_eq!(Archive::base(node).await.start().ancestors, [archive.start().history.clone()]);

    let mut single = [Node::new("single")];
    archive.restore(&single[0].config.base.data_dir, &["--until-position", &revision]).unwrap();
    start_all(&mut single).await;
    assert_eq!(keys(&single[0]).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_rejects_gap_foreign_changes_and_unreachable_target() {
    let node = standalone().await;
    node.put("first").await;
    let mut archive = Archive::base(&node).await;
    for key in ["second", "third"] {
        node.put(key).await;
        archive.sync(&node).await;
    }
    archive.sync(&node).await;
    let other = standalone().await;
    let mut foreign = Archive::base(&other).await;
    foreign.sync(&other).await;

    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let assert_rejected = |archive: &Archive, options: &[&str], text: &str| {
        let error = archive.restore(&data_dir, options).unwrap_err();
        assert!(error.contains(text) && !data_dir.exists(), "{error}");
    };
    for (missing, batch) in archive.0.iter().enumerate().skip(1) {
        if batch.iter().any(|frame| matches!(frame, Frame::Data(_))) {
            let mut gapped = archive.clone();
            gapped.0.remove(missing);
            assert_rejected(&gapped, &[], "has a gap");
        }
    }
    let mixed = Archive(vec![archive.0[0].clone(), foreign.0[1].clone()]);
    assert_rejected(&mixed, &[], "mixes clusters");
    assert_rejected(&archive, &["--until-position", "1"], "base backup is newer");
    assert_rejected(&archive, &["--until-position", "5"], "ends before it");
    assert_rejected(&archive, &["--until-position", "1:2"], "is a revision");
    let late_ms = (archive.checkpoint().time_ms + 1).to_string();
    assert_rejected(&archive, &["--until-ms", &late_ms], "ends before it");
    archive.restore(&data_dir, &["--until-position", "4"]).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_needs_base_only_after_its_pin_is_lost() {
    let mut nodes = [Node::new("single")];
    nodes[0].config.cluster.snapshot_entries = 10;
    start_all(&mut nodes).await;
    let archive = Archive::base(&nodes[0]).await;
    for prefix in ["a", "b", "c"] {
        put_all(&nodes[0], prefix).await;
    }
    archive.clone().sync(&nodes[0]).await;

    // A request would renew the pin that the restart has dropped, so each attempt restarts the node.
    eventually("the log is compacted", async || {
        nodes[0].abort().await;
        start_all(&mut nodes).await;
        put_all(&nodes[0], "later").await;
        matches!(archive.changes(&nodes[0]).await[..], [_, Frame::NeedsBase(_), Frame::End])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_of_quartet_nodes_are_not_reported_as_operations() {
    let [node, _second, _third] = Box::pin(bootstrap(["a", "b", "c"].map(Node::new))).await;
    let mut archive = Archive::base(&node).await;
    for key in ["quartet/replication/main/primary", "quartet/services/broker/b", "app/lock"] {
        let lease = node.grant(600).await;
        node.put(&format!("{key}?lease={lease}")).await;
        delete(&node, &format!("/v1/leases/{lease}")).await;
        archive.sync(&node).await;
        assert_eq!(archive.operations().len(), usize::from(key == "app/lock"), "{key}");
    }
}
