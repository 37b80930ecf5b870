//! Runs the same etcd client tests against a real etcd and against the coordinator.

mod auth;
mod background_tasks;
mod conflicts;
mod failover;
mod server;

use std::time::Duration;

use client::etcd::{
    Compare, DeleteRequest, Etcd, EventKind, LeaseId, PutRequest, RangeRequest, TxnOp, TxnRequest,
    TxnResult, WatchRequest,
};
use resilience::deadline::{Deadline, for_caller};
use resilience::{Clock as _, SystemClock};

use crate::scripted_server::{ScriptedServer, Step, ok, respond_with};
use server::{Kind, Server};

/// Defines a test of each named function for each kind of server.
macro_rules! test_both_servers {
    ($($name:ident)+) => {
        mod real_etcd {
            $(#[tokio::test]
            async fn $name() {
                if let Some(server) = super::Server::start(super::Kind::Etcd).await {
                    super::$name(server).await;
                }
            })+
        }

        mod coordinator {
            $(#[tokio::test]
            async fn $name() {
                if let Some(server) = super::Server::start(super::Kind::Coordinator).await {
                    super::$name(server).await;
                }
            })+
        }
    };
}

test_both_servers! {
    keys_are_written_read_and_deleted
    transaction_applies_one_branch
    lease_revocation_deletes_its_keys
    watch_delivers_past_and_live_events
    mirror_survives_server_restart
    discovery_follows_registrations
    lost_registration_is_restored
    withdrawn_instance_stays_registered_only_as_last_one
    client_logs_in_again_after_token_is_rejected
    registration_outlives_its_token
    concurrent_clusters_register_exactly_one
    rejected_nodes_leave_incumbent_registration_unchanged
    unresponsive_endpoint_is_abandoned
}

use conflicts::{
    concurrent_clusters_register_exactly_one, rejected_nodes_leave_incumbent_registration_unchanged,
};
use failover::unresponsive_endpoint_is_abandoned;

use auth::{client_logs_in_again_after_token_is_rejected, registration_outlives_its_token};

use background_tasks::{
    discovery_follows_registrations, lost_registration_is_restored, mirror_survives_server_restart,
    withdrawn_instance_stays_registered_only_as_last_one,
};

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest::new(key, value.to_owned())
}

async fn keys_are_written_read_and_deleted(server: Server) {
    let etcd = server.client();
    let first = etcd.put(&put("a/1", "one")).await.unwrap();
    etcd.put(&put("a/2", "")).await.unwrap();
    let last = etcd.put(&PutRequest::new([0xff, 0x00], vec![0, 1, 255])).await.unwrap();
    assert_eq!(first.revision + 2, last.revision);

    let page = etcd.range(&RangeRequest::prefix(b"a/").limit(1)).await.unwrap();
    assert_eq!((page.kvs.len(), page.more, page.count), (1, true, 2));
    assert_eq!((&page.kvs[0].key[..], &page.kvs[0].value[..]), (&b"a/1"[..], &b"one"[..]));
    assert_eq!(page.kvs[0].mod_revision, first.revision);
    let all = etcd.range(&RangeRequest::prefix(b"").keys_only()).await.unwrap();
    assert_eq!(all.kvs.last().unwrap().key, &[0xff, 0x00][..]);
    let binary = etcd.get(&[0xff, 0x00]).await.unwrap().unwrap();
    assert_eq!(binary.value, &[0, 1, 255][..]);
    assert_eq!(etcd.get(b"missing").await.unwrap(), None);

    let historical = RangeRequest::prefix(b"a/").revision(first.revision);
    assert_eq!(etcd.range(&historical).await.unwrap().count, 1);
    assert_eq!(etcd.delete(&DeleteRequest::prefix(b"a/")).await.unwrap().deleted, 2);
    assert_eq!(etcd.delete(&DeleteRequest::key("a/1")).await.unwrap().deleted, 0);
    let future = RangeRequest::key("a/1").revision(1 << 40);
    assert_eq!(etcd.range(&future).await.unwrap_err().etcd_code(), Some(11));
}

async fn transaction_applies_one_branch(server: Server) {
    let etcd = server.client();
    let acquire = TxnRequest {
        compare: vec![Compare::absent("leader")],
        success: vec![TxnOp::Put(put("leader", "me"))],
        failure: vec![TxnOp::Range(RangeRequest::key("leader"))],
    };
    let first = etcd.txn(&acquire).await.unwrap();
    assert!(first.succeeded);
    assert!(matches!(first.responses[..], [TxnResult::Put { .. }]));
    let second = etcd.txn(&acquire).await.unwrap();
    assert!(!second.succeeded);
    let [TxnResult::Range(range)] = &second.responses[..] else { panic!("{second:?}") };
    assert_eq!(range.kvs[0].value, "me");

    let unchanged = |revision| TxnRequest {
        compare: vec![Compare::unchanged("leader", revision)],
        success: vec![TxnOp::Delete(DeleteRequest::key("leader"))],
        failure: vec![],
    };
    let revision = range.kvs[0].mod_revision;
    assert!(!etcd.txn(&unchanged(revision - 1)).await.unwrap().succeeded);
    assert!(etcd.txn(&unchanged(revision)).await.unwrap().succeeded);
    assert_eq!(etcd.get(b"leader").await.unwrap(), None);
}

async fn lease_revocation_deletes_its_keys(server: Server) {
    let etcd = server.client();
    let lease = etcd.grant(Duration::from_secs(60)).await.unwrap();
    assert_eq!(lease.ttl, Duration::from_secs(60));
    etcd.put(&put("mine", "x").lease(lease.id)).await.unwrap();
    assert_eq!(etcd.get(b"mine").await.unwrap().unwrap().lease, lease.id);
    assert_eq!(etcd.keepalive(lease.id).await.unwrap(), Some(Duration::from_secs(60)));
    etcd.revoke(lease.id).await.unwrap();
    assert_eq!(etcd.get(b"mine").await.unwrap(), None);
    assert_eq!(etcd.keepalive(lease.id).await.unwrap(), None);
    etcd.revoke(lease.id).await.unwrap();
    let error = etcd.put(&put("mine", "x").lease(LeaseId(12_345))).await.unwrap_err();
    assert_eq!(error.etcd_code(), Some(5), "{error}");
}

async fn watch_delivers_past_and_live_events(server: Server) {
    let etcd = server.client();
    let before = etcd.put(&put("w/1", "a")).await.unwrap().revision;
    etcd.put(&put("other", "b")).await.unwrap();
    let mut watch = etcd.watch(&WatchRequest::prefix(b"w/", before)).await.unwrap();
    etcd.put(&put("w/2", "c")).await.unwrap();
    etcd.delete(&DeleteRequest::prefix(b"w/")).await.unwrap();
    let mut events = Vec::new();
    let mut created = 0;
    while events.len() < 4 {
        let next = tokio::time::timeout(testkit::TIMEOUT, watch.next()).await;
        let message =
            next.expect("a message arrives in time").unwrap().expect("the watch stays open");
        created += u32::from(message.created);
        events.extend(message.events);
    }
    assert_eq!(created, 1);
    let changes: Vec<_> = events.iter().map(|event| (event.kind, &event.kv.key[..])).collect();
    let put = |key: &'static [u8]| (EventKind::Put, key);
    let delete = |key: &'static [u8]| (EventKind::Delete, key);
    assert_eq!(changes, [put(b"w/1"), put(b"w/2"), delete(b"w/1"), delete(b"w/2")]);
    assert_eq!(events[0].kv.mod_revision, before);
    assert_eq!(events[2].kv.mod_revision, events[3].kv.mod_revision, "one revision");
}

/// The client tries the next endpoint after gRPC code 14 as well as after a connection failure.
#[tokio::test]
async fn unavailable_endpoint_is_skipped() {
    let Some(server) = Server::start(Kind::Etcd).await else { return };
    let nodes = [crate::scripted_server::closed_port_url(), server.url()];
    let etcd = Etcd::new(nodes).unwrap();
    for number in 0..10 {
        etcd.put(&put("k", &number.to_string())).await.unwrap();
    }
    let no_leader =
        r#"{"error":"etcdserver: no leader","code":14,"message":"etcdserver: no leader"}"#;
    let peer = ScriptedServer::start([respond_with(503, "", no_leader)]).await;
    let etcd = Etcd::new([peer.url(), server.url()]).unwrap();
    for _ in 0..4 {
        assert_eq!(etcd.get(b"k").await.unwrap().unwrap().value, "9");
    }
}

/// Acquiring a lease takes three calls. With round robin, one of them would always hit the
/// unresponsive endpoint.
#[tokio::test]
async fn unresponsive_endpoint_is_not_used_again() {
    let healthy = async || ScriptedServer::start([ok("{}")]).await;
    let nodes = [ScriptedServer::start([Step::Hang]).await, healthy().await, healthy().await];
    let etcd = Etcd::new(nodes.iter().map(ScriptedServer::url)).unwrap();
    let mut failed = 0;
    for _ in 0..12 {
        let deadline = Deadline::after(SystemClock.now(), Duration::from_secs(1));
        failed += usize::from(for_caller(deadline, etcd.get(b"a")).await.is_err());
    }
    assert!(
        failed <= 1,
        "{failed} calls failed, {} at the unresponsive node",
        nodes[0].received().len()
    );
}
