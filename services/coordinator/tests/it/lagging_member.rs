//! A member that is waiting for a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use reqwest::Client;
use serde_json::Value;
use testkit::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::cluster_fixture::{Node, body_of, send, start_all, status_of};

/// Relays peer connections, but closes those of snapshot downloads while `is_blocking`.
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn relay(listener: TcpListener, target: SocketAddr, is_blocking: Arc<AtomicBool>) {
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        let is_blocking = Arc::clone(&is_blocking);
        connections.spawn(async move {
            let mut server = TcpStream::connect(target).await?;
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            let (from_client, mut to_client) = client.split();
            let (mut from_server, to_server) = server.split();
            tokio::select! {
                result = relay_requests(from_client, to_server, &is_blocking) => result,
                result = tokio::io::copy(&mut from_server, &mut to_client) => result.map(drop),
            }
        });
    }
}

/// Checks every request, because a download can reuse the connection of an earlier one.
async fn relay_requests(
    mut from_client: ReadHalf<'_>,
    mut to_server: WriteHalf<'_>,
    is_blocking: &AtomicBool,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let len = from_client.read(&mut buffer).await?;
        let is_download = buffer[..len].starts_with(b"GET /peer/v1/snapshot");
        if len == 0 || (is_download && is_blocking.load(Ordering::SeqCst)) {
            return Ok(());
        }
        to_server.write_all(&buffer[..len]).await?;
    }
}

/// Writes until `node` has compacted its current log. A snapshot compacts the log up to the previous
/// one, and does so only after its file has appeared, so that takes several snapshots.
async fn write_until_compacted(node: &Node) {
    let directory = node.config.base.data_dir.join("snapshots");
    let mut snapshots = BTreeSet::new();
    while snapshots.len() < 5 {
        node.put(&"v".repeat(200)).await;
        for file in std::fs::read_dir(&directory).unwrap() {
            let path = file.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "snapshot") {
                snapshots.insert(std::fs::read(path).unwrap());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn member_that_waits_for_snapshot_rejects_requests_without_applying_them() {
    let mut nodes = ["a", "b", "c"].map(Node::new);
    let is_blocking = Arc::new(AtomicBool::new(true));
    let mut relays = JoinSet::new();
    let mut peers = BTreeMap::new();
    for node in &nodes {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        peers.insert(node.config.base.node.clone(), url);
        relays.spawn(relay(listener, node.config.base.peer_listen, Arc::clone(&is_blocking)));
    }
    for node in &mut nodes {
        node.config.cluster.members.initial_peers = peers.clone();
        node.config.cluster.snapshot_entries = 10;
    }
    start_all(&mut nodes).await;
    let [a, b, c] = &mut nodes;
    c.abort().await;
    write_until_compacted(a).await;
    write_until_compacted(b).await;
    // The leader may still have queued the compacted entries for the member.
    a.abort().await;
    b.abort().await;
    tokio::join!(a.start(), b.start());
    a.put("after-restart").await;

    c.start().await;
    let (status, text) = send(Client::new().put(c.url("/v1/kv/rejected")).body("v")).await;
    assert!(status == 503 && text.contains("no-leader"), "{status}: {text}");
    assert_eq!(status_of(a.get("/v1/kv/rejected")).await, 404);
    eventually("the member is not ready because it lags", async || {
        body_of(c.get("/readyz/leader")).await.contains("catching up with the leader")
    })
    .await;
    assert_eq!(status_of(c.get("/v1/kv/rejected")).await, 503);
    for node in [&*a, &*b, &*c] {
        eventually("the member reports the copy", async || {
            let cluster: Value =
                serde_json::from_str(&body_of(node.get("/v1/cluster")).await).unwrap();
            let copy = &cluster["copies"][0];
            copy["node"] == "c" && copy["kind"] == "snapshot"
        })
        .await;
    }

    is_blocking.store(false, Ordering::SeqCst);
    c.put("accepted").await;
    eventually("the member is ready", async || status_of(c.get("/readyz")).await == 200).await;
}
