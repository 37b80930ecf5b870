//! Watches and requests on endpoints that stop responding without closing their connections.

use std::sync::Arc;

use client::etcd::{DeleteRequest, Etcd, Mirror, Snapshot, WatchRequest};
use testkit::{Link, Relay};

use super::background_tasks::{TaskGroup, until};
use super::{Server, put};
use crate::scripted_server::{ScriptedServer, ok};

/// Breaks the first endpoint, then puts or deletes a key and waits until the mirror shows that.
async fn mirror_fails_over(server: &Server, fault: Link, deletes: bool) {
    let prefix = format!("{fault:?}-{deletes}/");
    let old = format!("{prefix}old");
    let new = format!("{prefix}new");
    server.client().put(&put(&old, "1")).await.unwrap();
    let relay = Relay::start(Some(server.url().as_str())).await;
    let group = TaskGroup::new();
    let etcd = Etcd::new([relay.url.parse().unwrap(), server.url()]).unwrap();
    let mirror = Mirror::start(etcd, prefix, &group.tasks, group.stop.clone());
    until("the mirror is connected", &mirror.watch(), |snapshot| snapshot.connected).await;
    relay.set(fault);
    if deletes {
        server.client().delete(&DeleteRequest::key(old)).await.unwrap();
    } else {
        server.client().put(&put(&new, "1")).await.unwrap();
    }
    let expected = if deletes { 0 } else { 2 };
    let is_current =
        |snapshot: &Arc<Snapshot>| snapshot.connected && snapshot.entries.len() == expected;
    until("the change arrives", &mirror.watch(), is_current).await;
    group.shut_down().await;
}

async fn watch_on_frozen_endpoint_fails(server: &Server) {
    let relay = Relay::start(Some(server.url().as_str())).await;
    let etcd = Etcd::new([relay.url.parse().unwrap()]).unwrap();
    let mut watch = etcd.watch(&WatchRequest::key(b"idle", 0)).await.unwrap();
    assert!(watch.next().await.unwrap().unwrap().created);
    relay.set(Link::Paused);
    let error = watch.next().await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("is stale"), "{error}");
}

async fn keepalive_skips_frozen_endpoint(server: &Server) {
    let relay = Relay::start(Some(server.url().as_str())).await;
    let etcd = Etcd::new([relay.url.parse().unwrap(), server.url()]).unwrap();
    let lease = etcd.grant(std::time::Duration::from_secs(60)).await.unwrap();
    relay.set(Link::Paused);
    assert_eq!(etcd.keepalive(lease.id).await.unwrap(), Some(lease.ttl));
}

/// The cases share a server and run concurrently, since each waits for seconds.
pub(super) async fn unresponsive_endpoint_is_abandoned(server: Server) {
    tokio::join!(
        Box::pin(mirror_fails_over(&server, Link::Paused, false)),
        Box::pin(mirror_fails_over(&server, Link::WatchesPaused, false)),
        Box::pin(mirror_fails_over(&server, Link::WatchesPaused, true)),
        Box::pin(watch_on_frozen_endpoint_fails(&server)),
        Box::pin(keepalive_skips_frozen_endpoint(&server)),
    );
}

#[tokio::test]
async fn watch_request_requires_leader() {
    let peer = ScriptedServer::start([ok("{}")]).await;
    Etcd::new([peer.url()]).unwrap().watch(&WatchRequest::key(b"a", 0)).await.unwrap();
    assert_eq!(peer.received()[0].header("grpc-metadata-hasleader"), Some("true"));
}
