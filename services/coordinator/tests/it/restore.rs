//! Restored and new clusters: their IDs, their directories and their growth.

use std::collections::BTreeSet;
use std::path::Path;

use raft_node::InitialState;
use serde_json::{Value, json};
use testkit::eventually;

use crate::cluster_fixture::{Node, peers, send, start_all};
use crate::process;
use crate::server::Server;
use crate::stream::StreamReader;

/// Saves the backup of a store with one key as `backup` in `dir`.
async fn save_backup(dir: &Path) -> Server {
    let server = Server::start().await;
    server.put("/v1/kv/key", "v").await;
    std::fs::write(dir.join("backup"), server.get("/v1/snapshot").await.body).unwrap();
    server
}

/// Returns whether `restore` succeeded, and what it printed.
fn restore(dir: &Path, data_dir: &Path, arguments: &[&str]) -> (bool, String) {
    let mut command = process::command(dir);
    command.args(["restore", "--from", "backup", "--data-dir"]).arg(data_dir).args(arguments);
    let output = command.output().unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_clusters_never_reuse_lease_id_or_fencing_token() {
    let dir = tempfile::tempdir().unwrap();
    let mut ids = BTreeSet::new();
    for server in [save_backup(dir.path()).await, Server::start().await] {
        let lease = server.post("/v1/leases", json!({ "ttl_seconds": 60 })).await.json();
        assert!(ids.insert(lease["id"].as_str().unwrap().to_owned()));
    }
    let mut nodes = ["a", "b"].map(Node::new);
    let list: Vec<_> = peers(&nodes).iter().map(|(name, url)| format!("{name}={url}")).collect();
    let list = list.join(",");
    let mut last_token = 1_000_000;
    for (attempt, size) in [1, 1, 2, 2].into_iter().enumerate() {
        let nodes = &mut nodes[..size];
        for node in &mut *nodes {
            let base = &mut node.config.base;
            base.data_dir = dir.path().join(format!("{}{attempt}", base.node));
            let cluster = ["--name", &base.node, "--initial-cluster", &list];
            let (is_ok, text) =
                restore(dir.path(), &base.data_dir, if size > 1 { &cluster } else { &[] });
            assert!(is_ok && !text.contains("warning"), "{text}");
        }
        start_all(nodes).await;
        let id = nodes[0].grant(60).await;
        assert_eq!(send(nodes[size - 1].get(&format!("/v1/leases/{id}"))).await.0, 200);
        assert!(ids.insert(id), "restore {attempt}");
        // A client that saw the lost history must read the keys again, before and after a write.
        let lost_watch = format!("/v1/watch?prefix=&from_revision={}", last_token + 1);
        assert_eq!(send(nodes[0].get(&lost_watch)).await.0, 410);
        let etcd_watch = json!({ "create_request": { "key": "AA==", "start_revision": 4 } });
        let mut lines = StreamReader::open(nodes[0].post("/v3/watch", &etcd_watch)).await;
        assert_eq!(lines.message().await["created"], true);
        assert_eq!(lines.message().await["compact_revision"], "3");
        let (_, lock) = send(nodes[0].post("/v1/locks/job", &json!({ "ttl_seconds": 60 }))).await;
        let token =
            serde_json::from_str::<Value>(&lock).unwrap()["fencing_token"].as_u64().unwrap();
        assert!(token > last_token, "restore {attempt}: {token} after {last_token}");
        assert_eq!(send(nodes[size - 1].get(&lost_watch)).await.0, 410);
        assert_eq!(send(nodes[size - 1].get("/v1/kv/key?revision=2")).await, (200, "v".into()));
        last_token = token;
        for node in nodes {
            node.abort().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_restored_into_empty_volume_accepts_new_member() {
    let dir = tempfile::tempdir().unwrap();
    save_backup(dir.path()).await;
    let mut nodes = ["a", "b"].map(Node::new);
    let volume = nodes[0].config.base.data_dir.clone();
    std::fs::create_dir(volume.join("lost+found")).unwrap();
    let (is_ok, text) = restore(dir.path(), &volume.join(""), &["--bump-revision", "1000"]);
    assert!(is_ok && !text.contains("warning"), "{text}");
    start_all(&mut nodes[..1]).await;
    let add = json!({ "name": "b", "peer_url": nodes[1].peer_url() });
    eventually("the member is added", async || {
        send(nodes[0].post("/v1/cluster/members", &add)).await.0 == 201
    })
    .await;
    nodes[1].config.cluster.members.initial_peers = peers(&nodes);
    nodes[1].config.cluster.members.initial_state = InitialState::Existing;
    start_all(&mut nodes[1..]).await;
    assert_eq!(send(nodes[1].get("/v1/kv/key")).await, (200, "v".into()));
}

#[tokio::test]
async fn options_are_validated_and_each_cause_is_printed_once() {
    let dir = tempfile::tempdir().unwrap();
    save_backup(dir.path()).await;
    let run = |arguments: &str| {
        restore(dir.path(), Path::new("new"), &arguments.split(' ').collect::<Vec<_>>())
    };
    for (arguments, cause) in [
        ("--name a --initial-cluster a=ftp://a:1", "expected a URL"),
        ("--name a --initial-cluster a=http://a:1,b=http://a:1", "have the same address"),
        ("--bump-revision 18446744073709551615", "too large"),
    ] {
        let (is_ok, text) = run(arguments);
        assert!(!is_ok && text.matches(cause).count() == 1, "{text}");
        assert!(!dir.path().join("new").exists());
    }
    let (is_ok, text) =
        run("--name a --initial-cluster a=https://a:1,b=https://b:1 --bump-revision 0");
    assert!(is_ok && text.contains("fencing tokens after 2 again"), "{text}");
    std::fs::remove_file(dir.path().join("backup")).unwrap();
    std::fs::create_dir(dir.path().join("backup")).unwrap();
    let (is_ok, text) = run("--mark-compacted");
    assert!(!is_ok && text.contains("is a directory, not a backup"), "{text}");
}
