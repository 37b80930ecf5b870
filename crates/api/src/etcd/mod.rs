//! Messages of the etcd v3 API, which the coordinator serves and `client` calls. Each has a JSON
//! form for `/v3` and a [`protobuf`] form for the gRPC [`method`]s.
//!
//! JSON follows the proto3 mapping: see [`Int`], [`Blob`] and [`Enum`]. A missing field has its
//! default value, and unknown fields are ignored. Requests accept both spellings of a field name,
//! such as `range_end` and `rangeEnd`. Responses omit fields that have their default value.
//! [`JsonSplitter`] finds the messages of a streaming call.
//!
//! Responses put `#[serde(default)]` on their fields: on the struct, it would also add default
//! values to the OpenAPI schema.

pub mod method;
pub mod protobuf;

mod auth;
mod cluster;
mod codec;
mod envelope;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod splitter;
mod txn;
mod watch;

pub use auth::{
    AuthRequest, AuthStatusResponse, AuthenticateResponse, ChangePasswordRequest,
    GrantPermissionRequest, GrantRoleRequest, PasswordRequest, PermissionKind, PermissionMessage,
    RevokePermissionRequest, RoleRequest, RoleResponse, RolesResponse, UserOptions, UsersResponse,
};
pub use cluster::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRequest, MemberUpdateRequest,
};
pub use codec::{Blob, Enum, Int, ProtoEnum, Uint};
pub use envelope::{ErrorStatus, Header, HeaderOnly, StreamItem, Streamed};
pub use health::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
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
    WatchEvents, WatchProgressRequest, WatchRequest, WatchResponse,
};
