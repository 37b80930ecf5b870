//! Unary calls: results, errors, authentication and metrics.

use api::etcd::{
    AuthRequest, CampaignRequest, CampaignResponse, ChangePasswordRequest, DeleteRangeRequest,
    DeleteRangeResponse, Empty, GrantRoleRequest, HeaderOnly, Int, LeaderRequest, LeaderResponse,
    LockRequest, LockResponse, OpRequest, OpResponse, PasswordRequest, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RoleRequest, RoleResponse, TxnRequest, TxnResponse, method,
};
use client::etcd::{GrpcClient, GrpcCode};
use futures_util::stream;

use super::bad_input::{framed, raw};
use super::{
    WatchStream, all_keys, assert_status, blob, connect, put, put_request, read_all, watch_all,
};
use crate::server::Server;

#[tokio::test]
async fn grpc_and_http_share_port_and_keys() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    assert_eq!(put(&client, "a", "grpc").await, 2);
    assert_eq!(server.get("/v1/kv/a").await.text(), "grpc");
    server.put("/v1/kv/b", "http").await;
    let range = read_all(&client).await.unwrap();
    assert_eq!((range.count, &range.kvs[1].value), (Int(2), &blob("http")));
}

#[tokio::test]
async fn error_has_etcd_status_and_is_counted_by_its_http_equivalent() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    let request = PutRequest { lease: Int(7), ..put_request("a", "1") };
    let result = client.call::<PutResponse>(method::PUT, request).await;
    assert_status(result, GrpcCode::NotFound, "etcdserver: requested lease not found");
    let metrics = server.get("/metrics").await;
    let is_counted = |line: &str| line.contains(method::PUT) && line.contains(r#"code="404""#);
    assert!(metrics.text().lines().any(is_counted), "{}", metrics.text());
}

#[tokio::test]
async fn unknown_method_is_unimplemented() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    for path in ["/etcdserverpb.KV/RangeStream", "/other.Service/Call", "/etcdserverpb.KV/"] {
        let status = client.call::<Empty>(path, Empty {}).await.unwrap_err();
        assert_eq!(status.code(), GrpcCode::Unimplemented, "{path}");
    }
}

#[tokio::test]
async fn responses_of_many_megabytes_are_complete() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    for key in 0..6_u8 {
        put(&client, &key.to_string(), vec![key; 1 << 20]).await;
    }
    let page = RangeRequest { limit: Int(5), ..all_keys() };
    let range: RangeResponse = client.call(method::RANGE, page.clone()).await.unwrap();
    assert_eq!((range.kvs.len(), range.more, range.count), (5, true, Int(6)));
    assert!(range.kvs[4].value == blob(vec![4; 1 << 20]));

    let read = OpRequest { request_range: Some(page), ..OpRequest::default() };
    let txn = TxnRequest { success: vec![read; 2], ..TxnRequest::default() };
    let txn: TxnResponse = client.call(method::TXN, txn).await.unwrap();
    assert!(matches!(&txn.responses[..], [_, OpResponse::Range(range)] if range.kvs.len() == 5));

    let delete = DeleteRangeRequest { key: blob("\0"), range_end: blob("\0"), prev_kv: true };
    let deleted: DeleteRangeResponse = client.call(method::DELETE_RANGE, delete).await.unwrap();
    assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (Int(6), 6));
}

#[tokio::test]
async fn lock_wait_ends_at_grpc_timeout_and_election_is_observed() {
    let server = Server::start().await;
    let client = connect(&server.url(""));
    let lock = || LockRequest { name: blob("lock"), ..LockRequest::default() };
    client.call::<LockResponse>(method::LOCK, lock()).await.unwrap();
    let request = raw(&server, method::LOCK, framed(&lock()));
    let timed_out = request.header("grpc-timeout", "50m").send().await.unwrap();
    assert_eq!(timed_out.headers()["grpc-status"], "4");

    let name = || blob("election");
    let requests = stream::iter([LeaderRequest { name: name() }]);
    let mut leaders = client.stream::<LeaderResponse>(method::OBSERVE, requests).await.unwrap();
    let campaign = CampaignRequest { name: name(), lease: Int(0), value: blob("a") };
    let won: CampaignResponse = client.call(method::CAMPAIGN, campaign).await.unwrap();
    assert_eq!(leaders.message().await.unwrap().unwrap().kv.key, won.leader.key);
}

fn password(password: &str) -> PasswordRequest {
    PasswordRequest { name: "root".into(), password: password.into(), ..PasswordRequest::default() }
}

async fn enable_auth(client: &GrpcClient) {
    let root = AuthRequest { name: "root".into(), user: "root".into(), role: "root".into() };
    client.call::<HeaderOnly>(method::USER_ADD, password("old")).await.unwrap();
    let change = ChangePasswordRequest(password("new"));
    client.call::<HeaderOnly>(method::USER_CHANGE_PASSWORD, change).await.unwrap();
    client.call::<HeaderOnly>(method::ROLE_ADD, root.clone()).await.unwrap();
    client.call::<RoleResponse>(method::ROLE_GET, RoleRequest(root.clone())).await.unwrap();
    client.call::<HeaderOnly>(method::USER_GRANT_ROLE, GrantRoleRequest(root)).await.unwrap();
    client.call::<HeaderOnly>(method::AUTH_ENABLE, Empty {}).await.unwrap();
}

#[tokio::test]
async fn token_metadata_authenticates_calls_and_watches() {
    let server = Server::start().await;
    let anonymous = connect(&server.url(""));
    let disabled = "etcdserver: authentication is not enabled";
    assert_status(anonymous.login("root", "new").await, GrpcCode::FailedPrecondition, disabled);
    enable_auth(&anonymous).await;

    let no_user = "etcdserver: user name is empty";
    assert_status(read_all(&anonymous).await, GrpcCode::InvalidArgument, no_user);
    let large = anonymous.call::<PutResponse>(method::PUT, put_request("a", vec![0; 1 << 20]));
    assert_status(large.await, GrpcCode::InvalidArgument, no_user);
    let stale = anonymous.with_metadata("token", "stale.1").unwrap();
    let invalid = "etcdserver: invalid auth token";
    assert_status(read_all(&stale).await, GrpcCode::Unauthenticated, invalid);
    let mut watches = WatchStream::open(&stale, method::WATCH).await.unwrap();
    let rejected = watches.create(watch_all()).await.response;
    assert_eq!((rejected.canceled, rejected.watch_id), (true, Int(-1)));
    assert_eq!(
        rejected.cancel_reason,
        format!("rpc error: code = Unauthenticated desc = {invalid}")
    );

    let root = anonymous.login("root", "new").await.unwrap();
    let mut watches = WatchStream::watching(&root, watch_all()).await;
    put(&root, "a", vec![0; 1 << 20]).await;
    assert_eq!(watches.next().await.events.len(), 1);
}

#[tokio::test]
async fn gzip_request_is_accepted() {
    use std::io::Read as _;
    let server = Server::start().await;
    let plain = framed(&put_request("key", [7; 100_000]));
    let mut compressed = Vec::new();
    let mut encoder = flate2::bufread::GzEncoder::new(&plain[5..], flate2::Compression::fast());
    let len = u32::try_from(encoder.read_to_end(&mut compressed).unwrap()).unwrap();
    let body = [&[1][..], &len.to_be_bytes(), &compressed].concat();
    server.send(raw(&server, method::PUT, body).header("grpc-encoding", "gzip")).await;
    assert_eq!(server.get("/v1/kv/key").await.body, [7; 100_000]);
}

/// The names are those that the dashboard and the alert rules of etcd's monitoring mixin query.
#[test]
fn metrics_of_etcd_dashboard_and_alerts_exist() {
    simulator::test(async |world| {
        let nodes = crate::cluster_fixture::three_nodes(&world).await;
        nodes[0].put("key").await;
        let names = [
            "etcd_disk_backend_commit_duration_seconds_bucket{",
            "etcd_disk_wal_fsync_duration_seconds_bucket{",
            "etcd_mvcc_db_total_size_in_bytes ",
            "etcd_mvcc_db_total_size_in_use_in_bytes ",
            "etcd_network_client_grpc_received_bytes_total ",
            "etcd_network_client_grpc_sent_bytes_total ",
            "etcd_network_peer_received_bytes_total{From=",
            "etcd_network_peer_round_trip_time_seconds_count{To=",
            "etcd_network_peer_sent_bytes_total{To=",
            "etcd_network_peer_sent_failures_total{To=",
            "etcd_server_has_leader 1",
            "etcd_server_leader_changes_seen_total ",
            "etcd_server_proposals_applied_total ",
            "etcd_server_proposals_committed_total ",
            "etcd_server_proposals_failed_total ",
            "etcd_server_proposals_pending ",
            "etcd_server_quota_backend_bytes ",
            "grpc_server_handling_seconds_bucket{",
            "grpc_server_started_total{",
            r#"grpc_server_handled_total{grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_code="OK"} "#,
        ];
        testkit::eventually("the members export every series", async || {
            let mut metrics = String::new();
            for node in &nodes {
                put(&connect(&node.url("")), "key", "v").await;
                metrics += &crate::cluster_fixture::body_of(node.get("/metrics")).await;
            }
            let absent =
                names.iter().find(|name| !metrics.lines().any(|line| line.starts_with(*name)));
            absent.map_or(Ok(()), |name| Err((*name).to_owned()))
        })
        .await;
    });
}
