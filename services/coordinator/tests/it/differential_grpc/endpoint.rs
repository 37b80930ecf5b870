//! Sends a generated call over gRPC, and returns its outcome as JSON.

use std::sync::Arc;

use api::etcd::protobuf::Message;
use api::etcd::{self, method};
use client::etcd::{GrpcClient, GrpcStatus};
use futures_util::stream;
use serde_json::{Value, json};

use crate::differential::generator::Call;
use crate::differential::normalize;

pub(crate) fn connect(url: &str) -> GrpcClient {
    GrpcClient::new(url, Arc::default()).unwrap()
}

/// Maps each path to its method and message types. A stream gets one request, and yields its first
/// response.
macro_rules! dispatch {
    ($($path:literal: $send:ident($method:ident, $request:ident) -> $response:ident,)*) => {
        async fn dispatch(client: &GrpcClient, (path, body): &Call) -> Result<Value, GrpcStatus> {
            match *path {
                $($path => {
                    let request: etcd::$request = serde_json::from_value(body.clone()).unwrap();
                    let sent = $send::<etcd::$response>(client, method::$method, request);
                    Box::pin(sent).await.map(|response| json!(response))
                })*
                _ => panic!("{path} has no gRPC method"),
            }
        }
    };
}

dispatch! {
    "kv/range": unary(RANGE, RangeRequest) -> RangeResponse,
    "kv/put": unary(PUT, PutRequest) -> PutResponse,
    "kv/deleterange": unary(DELETE_RANGE, DeleteRangeRequest) -> DeleteRangeResponse,
    "kv/txn": unary(TXN, TxnRequest) -> TxnResponse,
    "kv/compaction": unary(COMPACT, CompactionRequest) -> HeaderOnly,
    // `lease` has the field number of `sort_target`, and can hold a number that is no sort target.
    "kv/range with any sort target": unary(RANGE, KeyValue) -> RangeResponse,
    "watch": first(WATCH, WatchRequest) -> WatchResponse,
    "lease/grant": unary(LEASE_GRANT, LeaseGrantRequest) -> LeaseGrantResponse,
    "lease/revoke": unary(LEASE_REVOKE, LeaseRequest) -> HeaderOnly,
    "lease/keepalive": first(LEASE_KEEP_ALIVE, LeaseRequest) -> LeaseKeepAliveResponse,
    "lease/timetolive": unary(LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse,
    "lease/leases": unary(LEASE_LEASES, Empty) -> LeaseLeasesResponse,
    "cluster/member/list": unary(MEMBER_LIST, MemberListRequest) -> MemberListResponse,
    "cluster/member/add": unary(MEMBER_ADD, MemberAddRequest) -> MemberAddResponse,
    "cluster/member/update": unary(MEMBER_UPDATE, MemberUpdateRequest) -> MemberListResponse,
    "cluster/member/promote": unary(MEMBER_PROMOTE, MemberRequest) -> MemberListResponse,
    "cluster/member/remove": unary(MEMBER_REMOVE, MemberRequest) -> MemberListResponse,
    "maintenance/status": unary(STATUS, Empty) -> StatusResponse,
    "maintenance/alarm": unary(ALARM, AlarmRequest) -> AlarmResponse,
    "maintenance/defragment": unary(DEFRAGMENT, Empty) -> Empty,
    "maintenance/hash": unary(HASH, Empty) -> HashResponse,
    "maintenance/hashkv": unary(HASH_KV, HashKvRequest) -> HashKvResponse,
    "maintenance/transfer-leadership": unary(MOVE_LEADER, MoveLeaderRequest) -> Empty,
    "auth/enable": unary(AUTH_ENABLE, Empty) -> HeaderOnly,
    "auth/disable": unary(AUTH_DISABLE, Empty) -> HeaderOnly,
    "auth/status": unary(AUTH_STATUS, Empty) -> AuthStatusResponse,
    "auth/authenticate": unary(AUTHENTICATE, PasswordRequest) -> AuthenticateResponse,
    "auth/user/add": unary(USER_ADD, PasswordRequest) -> HeaderOnly,
    "auth/user/get": unary(USER_GET, AuthRequest) -> RolesResponse,
    "auth/user/list": unary(USER_LIST, Empty) -> UsersResponse,
    "auth/user/delete": unary(USER_DELETE, AuthRequest) -> HeaderOnly,
    "auth/user/changepw": unary(USER_CHANGE_PASSWORD, ChangePasswordRequest) -> HeaderOnly,
    "auth/user/grant": unary(USER_GRANT_ROLE, GrantRoleRequest) -> HeaderOnly,
    "auth/user/revoke": unary(USER_REVOKE_ROLE, AuthRequest) -> HeaderOnly,
    "auth/role/add": unary(ROLE_ADD, AuthRequest) -> HeaderOnly,
    "auth/role/get": unary(ROLE_GET, RoleRequest) -> RoleResponse,
    "auth/role/list": unary(ROLE_LIST, Empty) -> RolesResponse,
    "auth/role/delete": unary(ROLE_DELETE, RoleRequest) -> HeaderOnly,
    "auth/role/grant": unary(ROLE_GRANT_PERMISSION, GrantPermissionRequest) -> HeaderOnly,
    "auth/role/revoke": unary(ROLE_REVOKE_PERMISSION, RevokePermissionRequest) -> HeaderOnly,
    "lock/lock": unary(LOCK, LockRequest) -> LockResponse,
    "lock/unlock": unary(UNLOCK, UnlockRequest) -> HeaderOnly,
    "election/campaign": unary(CAMPAIGN, CampaignRequest) -> CampaignResponse,
    "election/proclaim": unary(PROCLAIM, ProclaimRequest) -> HeaderOnly,
    "election/leader": unary(LEADER, LeaderRequest) -> LeaderResponse,
    "election/observe": first(OBSERVE, LeaderRequest) -> LeaderResponse,
    "election/resign": unary(RESIGN, ResignRequest) -> HeaderOnly,
}

async fn unary<R: Message + Send + Sync + 'static>(
    client: &GrpcClient,
    method: &'static str,
    request: impl Message + Send + Sync + 'static,
) -> Result<R, GrpcStatus> {
    client.call(method, request).await
}

async fn first<R: Message + Send + Sync + 'static>(
    client: &GrpcClient,
    method: &'static str,
    request: impl Message + Send + Sync + 'static,
) -> Result<R, GrpcStatus> {
    let mut responses = client.stream(method, stream::iter([request])).await?;
    Ok(responses.message().await?.expect("the stream has a response"))
}

/// Returns the response, or the code and text of the status.
pub(crate) async fn send(client: &GrpcClient, call: &Call) -> Value {
    let sent = tokio::time::timeout(testkit::TIMEOUT, dispatch(client, call)).await;
    let outcome = sent.unwrap_or_else(|_elapsed| panic!("no response to {call:?}"));
    outcome.unwrap_or_else(
        |status| json!({ "code": format!("{:?}", status.code()), "message": status.message() }),
    )
}

/// Removes the fields of a response that differ between any two servers.
pub(super) fn comparable(path: &str, mut response: Value) -> Value {
    normalize(&mut response);
    let fields = response.as_object_mut().unwrap();
    fields.retain(|name, _| !matches!(name.as_str(), "hash" | "token"));
    if path == "maintenance/status" {
        let kept = ["header", "errors", "isLearner", "code", "message"];
        fields.retain(|name, _| kept.contains(&name.as_str()));
    }
    if let Some(Value::Array(errors)) = fields.get_mut("errors") {
        // Go's protobuf library varies the spaces in this text.
        for error in errors.iter_mut() {
            *error = json!(error.as_str().unwrap().split_whitespace().collect::<Vec<_>>());
        }
        errors.sort_by_key(Value::to_string);
    }
    if let Some(member) = fields.get_mut("member") {
        member["ID"].take();
    }
    if let Some(Value::Array(members)) = fields.get_mut("members") {
        for member in members.iter_mut() {
            member["ID"].take();
            if member["isLearner"].is_null() {
                *member = json!("voter");
            }
        }
        members.sort_by_key(Value::to_string);
    }
    response
}
