//! Restored and new clusters: their IDs, their directories and their growth.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use coordinator::Config;
use raft_node::InitialState;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::eventually;

use crate::cluster_fixture::{Node, peers, send, start_all, status_of};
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
        assert_eq!(status_of(nodes[size - 1].get(&format!("/v1/leases/{id}"))).await, 200);
        assert!(ids.insert(id), "restore {attempt}");
        // A client that saw the lost history must read the keys again, before and after a write.
        let lost_watch = format!("/v1/watch?prefix=&from_revision={}", last_token + 1);
        assert_eq!(status_of(nodes[0].get(&lost_watch)).await, 410);
        let etcd_watch = json!({ "create_request": { "key": "AA==", "start_revision": 4 } });
        let mut lines = StreamReader::open(nodes[0].post("/v3/watch", &etcd_watch)).await;
        assert_eq!(lines.message().await["created"], true);
        assert_eq!(lines.message().await["compact_revision"], "3");
        let (_, lock) = send(nodes[0].post("/v1/locks/job", &json!({ "ttl_seconds": 60 }))).await;
        let token =
            serde_json::from_str::<Value>(&lock).unwrap()["fencing_token"].as_u64().unwrap();
        assert!(token > last_token, "restore {attempt}: {token} after {last_token}");
        assert_eq!(status_of(nodes[size - 1].get(&lost_watch)).await, 410);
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
        status_of(nodes[0].post("/v1/cluster/members", &add)).await == 201
    })
    .await;
    nodes[1].config.cluster.members.initial_peers = peers(&nodes);
    nodes[1].config.cluster.members.initial_state = InitialState::Existing;
    start_all(&mut nodes[1..]).await;
    assert_eq!(send(nodes[1].get("/v1/kv/key")).await, (200, "v".into()));
}

/// Restarts `server` from `backup`, and returns the parent of its new data directory.
pub(crate) async fn roll_back(server: &mut Server, backup: &[u8], arguments: &[&str]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("backup"), backup).unwrap();
    let (is_ok, text) = restore(dir.path(), Path::new("new"), arguments);
    assert!(is_ok, "{text}");
    server.restart_in(dir.path().join("new")).await;
    dir
}

async fn put(server: &Server) -> u64 {
    server.put("/v1/kv/key", "v").await.json()["revision"].as_u64().unwrap()
}

#[tokio::test]
async fn repeatedly_restored_node_compacts_on_request_by_count_and_by_age() {
    for (history_revisions, history_seconds) in [(0, 0), (1, 0), (0, 1)] {
        let config = Config { history_revisions, history_seconds, ..Config::default() };
        let mut server = Server::start_with(config).await;
        let mut dirs = Vec::new();
        for _ in 0..2 {
            put(&server).await;
            let backup = server.get("/v1/snapshot").await.body;
            dirs.push(roll_back(&mut server, &backup, &[]).await);
        }
        let [first, _, last] = [put(&server).await, put(&server).await, put(&server).await];
        if history_revisions + history_seconds == 0 {
            let compacted = server.post("/v3/kv/compaction", json!({ "revision": last })).await;
            assert_eq!(compacted.status, 200, "{}", compacted.text());
        }
        eventually("the history is compacted", async || {
            server.clock.advance(Duration::from_secs(1));
            server.get(&format!("/v1/kv/key?revision={first}")).await.status == 410
        })
        .await;
        server.restart().await;
        assert_eq!(put(&server).await, last + 1);
        server.drain().await;
    }
}

#[tokio::test]
async fn etcd_watch_directly_after_first_write_is_not_canceled() {
    let mut server = Server::start().await;
    let backup = server.get("/v1/snapshot").await.body;
    let _dir = roll_back(&mut server, &backup, &[]).await;
    put(&server).await;
    let create = json!({ "create_request": { "key": "a2V5" } }).to_string();
    let mut watch = StreamReader::open(server.request("POST", "/v3/watch").body(create)).await;
    assert_eq!(watch.message().await["created"], true);
    let revision = put(&server).await;
    let message = watch.message().await;
    assert_eq!(message["events"][0]["kv"]["mod_revision"], revision.to_string(), "{message}");
}

#[tokio::test]
async fn event_id_and_page_revision_of_lost_history_are_rejected() {
    for arguments in [&[][..], &["--bump-revision", "0"], &["--bump-revision", "100"]] {
        let mut server = Server::start().await;
        let backup = server.get("/v1/snapshot").await.body;
        let [_, lost] = [put(&server).await, put(&server).await];
        let _dir = roll_back(&mut server, &backup, arguments).await;
        for _ in 0..2 {
            let resume = server.request("GET", "/v1/watch?prefix=").header("last-event-id", lost);
            assert_eq!(resume.send().await.unwrap().status(), 410, "{arguments:?}");
            let page = server.get(&format!("/v1/kv?prefix=&start=a&revision={lost}")).await;
            assert!([410, 416].contains(&page.status), "{}", page.text());
            put(&server).await;
        }
    }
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
