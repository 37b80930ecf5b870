//! Streams, waits and backups on a node that has lost the quorum.

use std::path::Path;

use chassis::progress::Cause;
use client::coordinator::{Coordinator, WatchItem};
use reqwest::RequestBuilder;
use serde_json::json;
use testkit::eventually;
use tokio::task::spawn_local;

use crate::cluster_fixture::{Node, body_of, open, send, status_of, three_nodes};
use crate::stream::StreamReader;

const ETCD_ERROR: &str = r#""message":"etcdserver: no leader""#;

fn has_leader(request: RequestBuilder) -> RequestBuilder {
    request.header("Grpc-Metadata-hasleader", "true")
}

fn typed_client(nodes: &[&Node]) -> Coordinator {
    let urls = nodes.iter().map(|node| client::Url::parse(&node.url("")).unwrap());
    Coordinator::new(client::http::Client::new(client::http::Config::default(), urls).unwrap())
}

#[test]
fn node_with_stalled_disk_ends_all_streams_leaves_quorum_and_rejoins() {
    simulator::test(async |world| {
        let [a, b, _c] = three_nodes(&world).await;
        let watch = json!({ "create_request": { "key": "aw==" } });
        let etcd = open(a.post("/v3/watch", &watch)).await;
        let native = open(a.get("/v1/watch?key=k")).await;

        a.progress().report(Cause::Disk, Err("fsync hangs".into()));
        assert!(etcd.text().await.unwrap().contains(ETCD_ERROR));
        assert!(native.text().await.unwrap().contains("no-leader"));
        for path in ["/readyz", "/health", "/v1/watch?key=k"] {
            let (status, text) = send(a.get(path)).await;
            assert!(status == 503 && text.contains("fsync hangs"), "{path}: {status} {text}");
        }
        assert_eq!(status_of(a.get("/health?serializable=true")).await, 200);
        eventually("the node is isolated", async || {
            status_of(a.get("/readyz/leader")).await == 503
        })
        .await;
        b.put("k").await;

        a.progress().report(Cause::Disk, Ok(()));
        eventually("the node is ready", async || status_of(a.get("/readyz")).await == 200).await;
        a.put("k").await;
    });
}

#[test]
fn streams_and_waits_end_without_leader_unless_etcd_client_omits_hasleader() {
    simulator::test(async |world| {
        let [mut a, mut b, mut c] = three_nodes(&world).await;
        let lock = json!({ "lease": a.grant(600).await });
        eventually("the lock is held", async || {
            status_of(a.post("/v1/locks/l", &lock)).await == 200
        })
        .await;
        let watch = json!({ "create_request": { "key": "aw==" } });
        let mut plain = StreamReader::open(a.post("/v3/watch", &watch)).await;
        assert_eq!(plain.message().await["created"], true);
        let mut typed = typed_client(&[&a]).watch(b"k", None).await.unwrap();
        let mut streams = Vec::new();
        for (request, expected) in [
            (has_leader(a.post("/v3/watch", &watch)), ETCD_ERROR),
            (has_leader(a.post("/v3/election/observe", &json!({ "name": "ZQ==" }))), ETCD_ERROR),
            (a.get("/v1/watch?key=k"), "event: error"),
            (a.get("/v1/services/s/watch"), "event: error"),
            (a.get("/v1/elections/e/observe"), "event: error"),
        ] {
            streams.push((open(request).await, expected));
        }
        let waits = [
            (a.post("/v1/locks/l", &json!({ "wait_seconds": 60 })), "no-leader"),
            (has_leader(a.post("/v3/lock/lock", &json!({ "name": "bA==" }))), ETCD_ERROR),
        ];
        let waits = waits.map(|(request, expected)| (spawn_local(send(request)), expected));
        eventually("two clients are waiting", async || {
            body_of(a.get("/metrics")).await.contains("places_waiting 2")
        })
        .await;

        b.abort().await;
        c.abort().await;
        for (stream, expected) in streams {
            let text = stream.text().await.unwrap();
            assert!(text.contains(expected), "{text}");
        }
        for (wait, expected) in waits {
            let (status, text) = wait.await.unwrap();
            assert!(status == 503 && text.contains(expected), "{status} {text}");
        }
        let error = loop {
            match typed.next().await {
                Ok(item) => assert!(matches!(item, WatchItem::Bookmark { .. }), "{item:?}"),
                Err(error) => break error,
            }
        };
        assert!(error.is_transient(), "{error}");
        let range = || a.post("/v3/kv/range", &json!({ "key": "aw==", "serializable": true }));
        assert_eq!(status_of(range()).await, 200);
        let (status, text) = send(has_leader(range())).await;
        assert!(status == 503 && text.contains(ETCD_ERROR), "{status} {text}");

        b.start().await;
        a.put("k").await;
        assert_eq!(plain.message().await["events"][0]["kv"]["key"], "aw==");
        eventually("there is a leader", async || status_of(has_leader(range())).await == 200).await;
        while !matches!(typed.next().await.unwrap(), WatchItem::Put(_)) {}
        a.abort().await;
    });
}

#[test]
fn restarted_survivor_serves_its_keys_and_only_stale_backups() {
    simulator::test(async |world| {
        let [mut a, mut b, mut c] = three_nodes(&world).await;
        a.put("first").await;
        let hint_file = Path::new("/data/commit-hint");
        let hint = || a.machine().disk().contents(hint_file).unwrap_or_default();
        let before = hint();
        a.put("second").await;
        eventually("the hint changes", async || hint() != before).await;
        for node in [&mut b, &mut c, &mut a] {
            node.abort().await;
        }
        a.start().await;
        assert_eq!(send(a.get("/v1/kv/first?consistency=serializable")).await, (200, "v".into()));

        // A directory of an older release has no hint, so the keys are only in its log.
        a.abort().await;
        a.machine().disk().lose_file(hint_file);
        a.start().await;
        for query in ["stale=true", "consistency=serializable"] {
            let response = open(a.get(&format!("/v1/snapshot?{query}"))).await;
            let store = coordinator::backup::read(&response.bytes().await.unwrap()).unwrap();
            assert_eq!(store.mvcc.live_keys(), 2, "{query}");
        }
        assert_eq!(status_of(a.post("/v3/maintenance/snapshot?stale=true", &json!({}))).await, 200);
        let (native, etcd) = tokio::join!(
            send(a.get("/v1/snapshot")),
            send(a.post("/v3/maintenance/snapshot", &json!({})))
        );
        for (status, text) in [native, etcd] {
            assert!(status == 503 && text.contains("stale=true"), "{status} {text}");
        }
    });
}

#[test]
fn node_without_data_or_quorum_rejects_stale_backup() {
    simulator::test(async |world| {
        let [a, mut b, mut c] = three_nodes(&world).await;
        b.abort().await;
        c.abort().await;
        let (status, text) = send(a.get("/v1/snapshot?stale=true")).await;
        assert!(status == 503 && text.contains("has no data"), "{status} {text}");
    });
}
