//! Successful migrations, checked on the coordinators that start from them.

use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{SNAPSHOT, command, entries, login, migrate, run, v3};
use crate::cluster_fixture::{Node, body_of, peers, send, start_all, status_of};
use crate::stream::StreamReader;

fn b64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Writes more keys than one page of the verification has, binary keys, history and leases.
async fn write_keys(url: &str) {
    let call = async |path, body| v3(url, "", path, body).await;
    for id in [7, -7, i64::MAX] {
        call("lease/grant", json!({ "ID": id.to_string(), "TTL": 5000 })).await;
        call("kv/put", json!({ "key": b64(format!("leased/{id}")), "lease": id.to_string() }))
            .await;
    }
    for batch in 0..4 {
        let put = |at| {
            let key = b64(format!("app/{at}"));
            let value = b64(vec![batch; 8000]);
            json!({ "request_put": { "key": key, "value": value } })
        };
        let start = usize::from(batch) * 90;
        call("kv/txn", json!({ "success": (start..start + 100).map(put).collect::<Value>() }))
            .await;
    }
    call("kv/compaction", json!({ "revision": 6, "physical": true })).await;
    for key in [&b"\0"[..], b"\xff\xff", b"app/1", b"app/1"] {
        call("kv/put", json!({ "key": b64(key), "value": b64(key) })).await;
    }
    call("kv/deleterange", json!({ "key": b64("app/20"), "range_end": b64("app/21") })).await;
    call("lease/revoke", json!({ "ID": 7 })).await;
}

pub(super) async fn enable_auth(url: &str) {
    let perm = json!({ "permType": "READWRITE", "key": b64("app/"), "range_end": b64("app0") });
    for (path, body) in [
        ("user/add", json!({ "name": "root", "password": "root-password" })),
        ("user/add", json!({ "name": "alice", "password": "alice-password" })),
        ("user/add", json!({ "name": "cert", "options": { "no_password": true } })),
        ("role/add", json!({ "name": "root" })),
        ("role/add", json!({ "name": "app" })),
        ("role/grant", json!({ "name": "app", "perm": perm })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
        ("user/grant", json!({ "user": "alice", "role": "app" })),
        ("enable", json!({})),
    ] {
        v3(url, "", &format!("auth/{path}"), body).await;
    }
}

/// Reads the state that a migration must preserve.
async fn state(url: &str) -> Vec<Value> {
    let token = login(url, "root").await;
    let mut state = Vec::new();
    for (path, body) in [
        ("kv/range", json!({ "key": "AA==", "range_end": "AA==" })),
        ("auth/user/list", json!({})),
        ("auth/user/get", json!({ "name": "alice" })),
        ("auth/role/list", json!({})),
        ("auth/role/get", json!({ "role": "app" })),
    ] {
        state.push(v3(url, &token, path, body).await);
    }
    for id in [7, -7, i64::MAX] {
        let request = json!({ "ID": id.to_string(), "keys": true });
        let lease = v3(url, &token, "lease/timetolive", request).await;
        state.push(json!([lease["grantedTTL"], lease["keys"]]));
    }
    state
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migrated_node_has_keys_leases_and_users_of_etcd() {
    let Some(etcd) = testkit::Server::etcd().await else { return };
    write_keys(&etcd.url()).await;
    enable_auth(&etcd.url()).await;
    let mut nodes = [Node::new("a")];
    let mut command = command(&nodes[0].config.base.data_dir, "migrate --data-dir .");
    let endpoints = format!("127.0.0.1:{},{}/", testkit::free_port(), etcd.url());
    command.env("ETCDCTL_ENDPOINTS", endpoints).env("ETCDCTL_USER", "root:root-password");
    let output = run(command).await.unwrap();
    let summary = "migrated 363 keys, 2 leases, 3 users and 2 roles from etcd at revision 14";
    assert!(output.contains(summary) && !output.contains("warning"), "{output}");
    start_all(&mut nodes).await;
    let node = &nodes[0];
    let url = nodes[0].url("");
    assert!(state(&url).await == state(&etcd.url()).await);

    let alice = login(&url, "alice").await;
    let put = |key: &str, token: &str| {
        node.post("/v3/kv/put", &json!({ "key": b64(key) })).header("authorization", token)
    };
    assert_eq!(status_of(put("other", &alice)).await, 403);
    assert_eq!(status_of(put("app/1", "")).await, 400);
    assert!(body_of(put("app/1", &alice)).await.contains(r#""revision":"1000000015""#));
    for user in ["alice", "cert"] {
        let wrong = json!({ "name": user, "password": "" });
        assert_eq!(status_of(node.post("/v3/auth/authenticate", &wrong)).await, 400);
    }
    // A watcher that resumes where it left etcd must list the keys again.
    let watch = json!({ "create_request": { "key": b64("app/1"), "start_revision": 15 } });
    let watch = node.post("/v3/watch", &watch).header("authorization", alice);
    let mut watch = StreamReader::open(watch).await;
    assert_eq!(watch.message().await["created"], true);
    assert_eq!(watch.message().await["compact_revision"], "1000000014");
}

fn cluster_options(nodes: &[Node], member: &Node) -> String {
    let list: Vec<_> = peers(nodes).iter().map(|(name, url)| format!("{name}={url}")).collect();
    let name = &member.config.base.node;
    let dir = member.config.base.data_dir.display();
    format!("--data-dir {dir} --name {name} --initial-cluster {}", list.join(","))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_each_migrate_idle_etcd_form_cluster() {
    let Some(etcd) = testkit::Server::etcd().await else { return };
    let dir = tempfile::tempdir().unwrap();
    let url = etcd.url();
    v3(&url, "", "lease/grant", json!({ "ID": 7, "TTL": 5000 })).await;
    v3(&url, "", "kv/put", json!({ "key": b64("a"), "value": b64("1"), "lease": 7 })).await;
    let mut nodes = ["a", "b", "c"].map(Node::new);
    for node in &nodes {
        let options = cluster_options(&nodes, node);
        migrate(dir.path(), &format!("--from {url} --require-unchanged {options}")).await.unwrap();
    }
    start_all(&mut nodes).await;
    for node in &nodes {
        assert_eq!(send(node.get("/v1/kv/a")).await, (200, "1".into()));
    }
    v3(&nodes[1].url(""), "", "lease/revoke", json!({ "ID": 7 })).await;
    assert_eq!(status_of(nodes[2].get("/v1/kv/a")).await, 404);
}

#[tokio::test]
async fn revision_of_etcd_without_keys_is_preserved() {
    let Some(etcd) = testkit::Server::etcd().await else { return };
    let dir = tempfile::tempdir().unwrap();
    let url = etcd.url();
    let revision = async |file: &str| {
        let options = "--bump-revision 1 --require-unchanged --user unused:x";
        migrate(dir.path(), &format!("--from {url} --output {file} {options}")).await.unwrap();
        let backup = std::fs::read(dir.path().join(file)).unwrap();
        coordinator::backup::read(&backup).unwrap().revision().0
    };
    assert_eq!(revision("new").await, 2);
    v3(&url, "", "kv/put", json!({ "key": b64("a") })).await;
    v3(&url, "", "kv/deleterange", json!({ "key": b64("a") })).await;
    v3(&url, "", "kv/compaction", json!({ "revision": 3, "physical": true })).await;
    assert_eq!(revision("compacted").await, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_file_is_converted_to_backup_that_restores_cluster() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("etcd.db"), SNAPSHOT).unwrap();
    migrate(dir.path(), "--from etcd.db --output backup").await.unwrap();
    assert_eq!(entries(dir.path()), ["backup", "etcd.db"]);
    let mode = dir.path().join("backup").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let mut nodes = ["a", "b", "c"].map(Node::new);
    for node in &nodes {
        let arguments = format!("restore --from backup {}", cluster_options(&nodes, node));
        run(command(dir.path(), &arguments)).await.unwrap();
    }
    start_all(&mut nodes).await;
    let alice = login(&nodes[0].url(""), "alice").await;
    let range = json!({ "key": b64("key/"), "range_end": b64("key0"), "count_only": true });
    assert_eq!(v3(&nodes[2].url(""), &alice, "kv/range", range).await["count"], "40");
}
