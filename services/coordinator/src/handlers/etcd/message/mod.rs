//! The messages of the etcd v3 JSON gateway, and what they mean to the store.
//!
//! Requests know both spellings of every name, `range_end` and `rangeEnd`. Some can be written as well: their
//! descriptions show what is taken for a field that is not there.

mod auth;
pub(crate) mod codec;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod other;
mod txn;
mod watch;

pub(crate) use auth::{
    AuthRequest, AuthStatusResponse, AuthenticateResponse, GrantPermissionRequest, PasswordRequest,
    PermissionMessage, RevokePermissionRequest, RoleResponse, RolesResponse, UsersResponse,
};
pub(crate) use kv::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, key_range,
};
pub(crate) use lease::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
pub(crate) use lock::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, LockRequest,
    LockResponse, ProclaimRequest, ResignRequest, UnlockRequest,
};
pub(crate) use maintenance::{
    Alarm, AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, DowngradeAction,
    DowngradeRequest, Empty, HashKvRequest, HashKvResponse, HashResponse, MoveLeaderRequest,
    SnapshotResponse, StatusResponse,
};
pub(crate) use other::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRequest, MemberUpdateRequest,
};
pub(crate) use txn::{TxnRequest, TxnResponse};
pub(crate) use watch::{
    EncodedEvent, FilterType, WatchCreateRequest, WatchRequest, WatchResponse, encode_event,
};

use codec::{Int, Uint, zero};
use serde::Serialize;
use utoipa::ToSchema;

/// Header of every response. Responses nested in a transaction have only the revision.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
pub(crate) struct Header {
    /// Cluster ID.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) cluster_id: Uint,
    /// ID of the member that handled the request.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) member_id: Uint,
    /// Revision of the store when the request was handled.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) revision: Int,
    /// Current Raft term.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) raft_term: Uint,
}

/// A response that has only a header.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(crate) struct HeaderOnly {
    /// Response header.
    pub(crate) header: Header,
}

/// One message of a stream.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Streamed<T> {
    pub(crate) result: T,
}
