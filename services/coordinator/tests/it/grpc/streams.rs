//! Watch, keepalive and health streams.

use api::etcd::{
    DeleteRangeRequest, DeleteRangeResponse, Empty, Enum, HealthCheckRequest, HealthCheckResponse,
    Int, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRequest, ServingStatus, StatusResponse, WatchCancelRequest, WatchCreateRequest,
    WatchEvents, WatchProgressRequest, WatchRequest, method,
};
use chassis::progress::Cause;
use client::etcd::GrpcCode;
use futures_util::future::join_all;
use futures_util::stream;
use serde_json::json;
use testkit::eventually;

use super::{Duplex, WatchStream, assert_status, blob, connect, put, watch_all};
use crate::cluster_fixture::{Node, three_nodes};
use crate::server::Server;

fn progress() -> WatchRequest {
    WatchRequest { progress_request: Some(WatchProgressRequest {}), ..WatchRequest::default() }
}

fn cancel(id: i64) -> WatchRequest {
    let cancel_request = Some(WatchCancelRequest { watch_id: Int(id) });
    WatchRequest { cancel_request, ..WatchRequest::default() }
}

fn from_revision(revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { start_revision: Int(revision), ..watch_all() }
}

#[tokio::test]
async fn watches_of_one_stream_are_separate_and_cancel_ends_one() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    let key = |key| WatchCreateRequest { key: blob(key), ..WatchCreateRequest::default() };
    let mut watches = WatchStream::watching(&client, key("a")).await;
    assert_eq!(watches.create(key("b")).await.response.watch_id, Int(1));
    let negative = watches.create(from_revision(-1)).await.response;
    assert!(negative.canceled && negative.cancel_reason.ends_with("has been compacted"));
    watches.send(cancel(7));
    watches.send(cancel(0));
    let canceled = watches.next().await.response;
    assert_eq!((canceled.watch_id, canceled.canceled), (Int(0), true));
    put(&client, "a", "1").await;
    put(&client, "b", "2").await;
    let changed = watches.next().await;
    assert_eq!((changed.response.watch_id, &changed.events[0].kv.value), (Int(1), &blob("2")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_at_current_revision_cancels_no_watch() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    let key = |key| WatchCreateRequest { key: blob(key), prev_kv: true, ..Default::default() };
    let mut streams = Vec::new();
    for name in ["busy", "idle"].repeat(100) {
        streams.push((name, WatchStream::watching(&client, key(name)).await));
    }
    for _ in 0..10 {
        put(&client, "busy", "").await;
        let request = json!({ "revision": put(&client, "busy", "").await });
        assert_eq!(server.post("/v1/compact", request).await.status, 200);
    }
    put(&client, "idle", "").await;
    for (name, mut stream) in streams {
        let mut missing = if name == "busy" { 20 } else { 1 };
        while missing > 0 {
            let message = stream.next().await;
            assert!(!message.response.canceled, "{name}: {:?}", message.response);
            missing -= message.events.len();
        }
    }
}

#[tokio::test]
async fn half_closed_watch_stream_still_gets_events() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    let create = WatchRequest { create_request: Some(watch_all()), ..WatchRequest::default() };
    let opened = client.stream::<WatchEvents>(method::WATCH, stream::iter([create]));
    let mut responses = opened.await.unwrap();
    assert!(responses.message().await.unwrap().unwrap().response.created);
    put(&client, "a", "1").await;
    assert_eq!(responses.message().await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test]
async fn progress_follows_all_events_up_to_its_revision() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    let mut watches = WatchStream::watching(&client, from_revision(2)).await;
    watches.send(progress());
    assert_eq!(watches.next().await.response.header.revision, Int(1));
    join_all((0..20).map(|_| put(&client, "a", vec![0; 200 << 10]))).await;
    watches.send(progress());
    let mut events = 0;
    let last = loop {
        let message = watches.next().await;
        events += message.events.len();
        if message.response.watch_id == Int(-1) {
            break message.response;
        }
    };
    assert_eq!((events, last.header.revision), (20, Int(21)));
}

#[tokio::test]
async fn progress_waits_for_watch_that_starts_in_future() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    let mut watches = WatchStream::watching(&client, from_revision(4)).await;
    watches.send(progress());
    put(&client, "a", "2").await;
    put(&client, "a", "3").await;
    let response = watches.next().await.response;
    assert_eq!((response.watch_id, response.header.revision), (Int(-1), Int(3)));
}

#[tokio::test]
async fn large_revision_is_one_message_unless_fragments_are_requested() {
    const KEYS: usize = 12;
    let server = Server::start().await;
    let client = connect(&server.url(""));
    for key in 0..KEYS {
        put(&client, &key.to_string(), vec![1; 512 << 10]).await;
    }
    let request = |fragment| WatchCreateRequest { prev_kv: true, fragment, ..watch_all() };
    let mut whole = WatchStream::watching(&client, request(false)).await;
    let delete = DeleteRangeRequest { key: blob("\0"), range_end: blob("\0"), prev_kv: false };
    let deleted: DeleteRangeResponse = client.call(method::DELETE_RANGE, delete).await.unwrap();
    let events = whole.next().await.events;
    assert_eq!(events.len(), KEYS);
    assert!(events.iter().all(|event| event.prev_kv.as_ref().unwrap().value.0.len() == 512 << 10));

    let replay = WatchCreateRequest { start_revision: deleted.header.revision, ..request(true) };
    let mut fragmented = WatchStream::watching(&client, replay).await;
    let mut received = 0;
    while received < KEYS {
        let message = fragmented.next().await;
        received += message.events.len();
        assert!(message.events.len() <= 2);
        assert_eq!(message.response.fragment, received < KEYS);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_connection_holds_streams_up_to_limit_and_then_gets_error() {
    const STREAMS: usize = 1500;
    let mut config = coordinator::Config::default();
    config.base.limits.max_waiting = 2 * STREAMS;
    let server = Server::start_with(config).await;
    let client = connect(&server.url(""));
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        streams.push(WatchStream::watching(&client, from_revision(2)).await);
    }
    let rejected = WatchStream::open(&client, method::WATCH).await.map(|_stream| ());
    assert_status(rejected, GrpcCode::ResourceExhausted, "etcdserver: too many requests");
    put(&client, "a", "1").await;
    for stream in &mut streams {
        assert_eq!(stream.next().await.events.len(), 1);
    }
    drop(streams);
    let reopen = async || WatchStream::open(&client, method::WATCH).await.is_ok();
    eventually("the closed streams have released their permits", reopen).await;
}

#[tokio::test]
async fn keepalive_responds_in_order_and_reports_missing_lease() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    let grant = LeaseGrantRequest { ttl: Int(60), id: Int(1) };
    client.call::<LeaseGrantResponse>(method::LEASE_GRANT, grant).await.unwrap();
    let listed: LeaseLeasesResponse = client.call(method::LEASE_LEASES, Empty {}).await.unwrap();
    assert_eq!(listed.leases[0].id, Int(1));
    let mut renewals: Duplex<_, LeaseKeepAliveResponse> =
        Duplex::open(&client, method::LEASE_KEEP_ALIVE).await.unwrap();
    (1..=300).for_each(|id| renewals.send(LeaseRequest { id: Int(id) }));
    for id in 1..=300 {
        let renewed = renewals.next().await;
        assert_eq!((renewed.id.0, renewed.ttl.0), (id, if id == 1 { 60 } else { 0 }));
    }
    drop(renewals.requests);
    assert!(renewals.responses.message().await.unwrap().is_none());
}

#[test]
fn health_watch_follows_disk_stall() {
    simulator::test(async |world| {
        let mut node = Node::simulated(&world, "a");
        node.start().await;
        let request = stream::iter([HealthCheckRequest { service: String::new() }]);
        let client = connect(&node.url(""));
        let mut health = client.stream(method::HEALTH_WATCH, request).await.unwrap();
        for (verdict, expected) in [
            (Ok(()), ServingStatus::Serving),
            (Err("fsync hangs".to_owned()), ServingStatus::NotServing),
            (Ok(()), ServingStatus::Serving),
        ] {
            node.progress().report(Cause::Disk, verdict);
            let response: HealthCheckResponse = health.message().await.unwrap().unwrap();
            assert_eq!(response.status, Enum(expected));
        }
        node.abort().await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_ends_streams_with_unavailable() {
    let mut server = Server::start().await;
    let client = connect(&server.url(""));
    let check = |service: &str| HealthCheckRequest { service: service.to_owned() };
    let unknown = client.call::<HealthCheckResponse>(method::HEALTH_CHECK, check("other")).await;
    assert_status(unknown, GrpcCode::NotFound, "unknown service");
    let health = client.stream(method::HEALTH_WATCH, stream::iter([check("")]));
    let mut health = health.await.unwrap();
    let mut next_status = async || {
        health
            .message()
            .await
            .map(|message| message.map(|response: HealthCheckResponse| response.status))
    };
    assert_eq!(next_status().await.unwrap(), Some(Enum(ServingStatus::Serving)));
    let mut watches = WatchStream::watching(&client, watch_all()).await;
    let mut renewals: Duplex<LeaseRequest, LeaseKeepAliveResponse> =
        Duplex::open(&client, method::LEASE_KEEP_ALIVE).await.unwrap();

    server.drain().await;
    let stopped = "etcdserver: server stopped";
    assert_status(watches.try_next().await, GrpcCode::Unavailable, stopped);
    assert_status(renewals.try_next().await, GrpcCode::Unavailable, stopped);
    assert_eq!(next_status().await.unwrap(), Some(Enum(ServingStatus::NotServing)));
    assert_status(next_status().await, GrpcCode::Unavailable, stopped);
}

#[test]
fn only_streams_with_hasleader_end_without_quorum() {
    simulator::test(async |world| {
        let [a, mut b, mut c] = three_nodes(&world).await;
        a.put("key").await;
        let client = connect(&a.url(""));
        let strict = client.with_metadata("hasleader", "true").unwrap();
        let open = async || WatchStream::open(&strict, method::WATCH).await.ok();
        let mut required = eventually("the node has a leader", open).await;
        b.abort().await;
        c.abort().await;

        let no_leader = "etcdserver: no leader";
        assert_status(required.try_next().await, GrpcCode::Unavailable, no_leader);
        let mut plain = WatchStream::watching(&client, from_revision(1)).await;
        assert_eq!(plain.next().await.events[0].kv.key, blob("key"));
        let reopened = WatchStream::open(&strict, method::WATCH).await.map(|_stream| ());
        assert_status(reopened, GrpcCode::Unavailable, no_leader);
        let status: StatusResponse = client.call(method::STATUS, Empty {}).await.unwrap();
        assert_eq!(status.errors, [no_leader]);
    });
}
