//! Watches and requests on endpoints that stop responding without closing their connections.

use std::sync::Arc;

use client::Url;
use client::etcd::{DeleteRequest, Etcd, Mirror, Snapshot, WatchRequest};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::background_tasks::{Process, until};
use super::{Server, put};
use crate::scripted_server::{Peer, ok};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// No connection carries data, as with a frozen process.
    Everything,
    /// Only watches carry no data, so the endpoint passes a liveness probe.
    Watches,
}

/// A TCP proxy that keeps its connections open when it fails.
struct Proxy {
    url: Url,
    fault: watch::Sender<Fault>,
    _task: JoinSet<()>,
}

impl Proxy {
    async fn start(server: &Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let (fault, faults) = watch::channel(Fault::None);
        let port = server.url().port().unwrap();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(forward(client, port, faults.clone()));
            }
        });
        Self { url, fault, _task: task }
    }
}

async fn forward(mut client: TcpStream, port: u16, faults: watch::Receiver<Fault>) -> Option<()> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut server = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let (mut request, mut response, mut is_watch) = (Vec::new(), Vec::new(), false);
    loop {
        let read = tokio::select! {
            read = client.read_buf(&mut request) => read,
            read = server.read_buf(&mut response) => read,
        };
        read.ok().filter(|bytes| *bytes > 0)?;
        is_watch |= request.starts_with(b"POST /v3/watch");
        let fault = *faults.borrow();
        if fault == Fault::Everything || (fault == Fault::Watches && is_watch) {
            std::future::pending::<()>().await;
        }
        server.write_all(&std::mem::take(&mut request)).await.ok()?;
        client.write_all(&std::mem::take(&mut response)).await.ok()?;
    }
}

/// Breaks the first endpoint, then puts or deletes a key and waits until the mirror shows that.
async fn mirror_fails_over(server: &Server, fault: Fault, deletes: bool) {
    let prefix = format!("{fault:?}-{deletes}/");
    let (old, new) = (format!("{prefix}old"), format!("{prefix}new"));
    server.client().put(&put(&old, "1")).await.unwrap();
    let (proxy, process) = (Proxy::start(server).await, Process::new());
    let etcd = Etcd::new([proxy.url.clone(), server.url()]).unwrap();
    let mirror = Mirror::start(etcd, prefix, &process.tasks, process.stop.clone());
    until("it is connected", &mirror.watch(), |snapshot| snapshot.connected).await;
    proxy.fault.send_replace(fault);
    if deletes {
        server.client().delete(&DeleteRequest::key(old)).await.unwrap();
    } else {
        server.client().put(&put(&new, "1")).await.unwrap();
    }
    let expected = if deletes { 0 } else { 2 };
    let is_current = |it: &Arc<Snapshot>| it.connected && it.entries.len() == expected;
    until("the change arrives", &mirror.watch(), is_current).await;
    process.end().await;
}

async fn watch_on_frozen_endpoint_fails(server: &Server) {
    let proxy = Proxy::start(server).await;
    let etcd = Etcd::new([proxy.url.clone()]).unwrap();
    let mut watch = etcd.watch(&WatchRequest::key(b"idle", 0)).await.unwrap();
    assert!(watch.next().await.unwrap().unwrap().created);
    proxy.fault.send_replace(Fault::Everything);
    let error = watch.next().await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("is stale"), "{error}");
}

async fn keepalive_skips_frozen_endpoint(server: &Server) {
    let proxy = Proxy::start(server).await;
    let etcd = Etcd::new([proxy.url.clone(), server.url()]).unwrap();
    let lease = etcd.grant(std::time::Duration::from_secs(60)).await.unwrap();
    proxy.fault.send_replace(Fault::Everything);
    assert_eq!(etcd.keepalive(lease.id).await.unwrap(), Some(lease.ttl));
}

/// The cases share a server and run concurrently, since each waits for seconds.
pub(super) async fn unresponsive_endpoint_is_abandoned(server: Server) {
    tokio::join!(
        Box::pin(mirror_fails_over(&server, Fault::Everything, false)),
        Box::pin(mirror_fails_over(&server, Fault::Watches, false)),
        Box::pin(mirror_fails_over(&server, Fault::Watches, true)),
        Box::pin(watch_on_frozen_endpoint_fails(&server)),
        Box::pin(keepalive_skips_frozen_endpoint(&server)),
    );
}

#[tokio::test]
async fn watch_request_requires_leader() {
    let peer = Peer::start([ok("{}")]).await;
    Etcd::new([peer.url()]).unwrap().watch(&WatchRequest::key(b"a", 0)).await.unwrap();
    assert_eq!(peer.seen()[0].header("grpc-metadata-hasleader"), Some("true"));
}
