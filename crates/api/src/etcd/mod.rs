//! Messages of the etcd v3 JSON API (`/v3`), which the coordinator serves and `client` calls.
//!
//! They follow the proto3 JSON mapping: see [`Int`], [`Blob`] and [`Enum`]. A missing field has its
//! default value, and unknown fields are ignored. Requests accept both spellings of a field name,
//! such as `range_end` and `rangeEnd`. Responses omit fields that have their default value.
//! [`JsonSplitter`] finds the messages of a streaming call.
//!
//! Responses put `#[serde(default)]` on their fields: on the struct, it would also add default
//! values to the OpenAPI schema.

mod auth;
mod cluster;
mod codec;
mod envelope;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod splitter;
mod txn;
mod watch;

pub use auth::{
    AuthRequest, AuthStatusResponse, AuthenticateResponse, GrantPermissionRequest, PasswordRequest,
    PermissionKind, PermissionMessage, RevokePermissionRequest, RoleResponse, RolesResponse,
    UserOptions, UsersResponse,
};
pub use cluster::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRequest, MemberUpdateRequest,
};
pub use codec::{Blob, Enum, Int, ProtoEnum, Uint};
pub use envelope::{ErrorStatus, Header, HeaderOnly, StreamItem, Streamed};
pub use kv::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, SortOrder, SortTarget,
};
pub use lease::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
pub use lock::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, LockRequest,
    LockResponse, ProclaimRequest, ResignRequest, UnlockRequest,
};
pub use maintenance::{
    Alarm, AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, DowngradeAction,
    DowngradeRequest, Empty, HashKvRequest, HashKvResponse, HashResponse, MoveLeaderRequest,
    SnapshotResponse, StatusResponse,
};
pub use splitter::JsonSplitter;
pub use txn::{CompareRequest, OpRequest, OpResponse, Relation, Target, TxnRequest, TxnResponse};
pub use watch::{
    EncodedEvent, Event, EventType, FilterType, WatchCancelRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest, WatchResponse,
};
