//! Maintenance messages: `/v3/maintenance/*`.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Header;
use super::codec::{Blob, Enum, Int, Uint, is_default, nullable, proto_enum};

/// Status of the member that handled the request.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct StatusResponse {
    /// Response header.
    pub header: Header,
    /// The etcd release whose behavior `/v3` follows.
    pub version: String,
    /// Size of all keys, values and history, in bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub db_size: Int,
    /// Member ID of the leader. Absent while there is no leader.
    #[serde(skip_serializing_if = "is_default")]
    pub leader: Uint,
    /// Index of the last committed log entry.
    #[serde(skip_serializing_if = "is_default")]
    pub raft_index: Uint,
    /// Current Raft term.
    #[serde(skip_serializing_if = "is_default")]
    pub raft_term: Uint,
    /// Index of the last applied log entry.
    #[serde(skip_serializing_if = "is_default")]
    pub raft_applied_index: Uint,
    /// Active alarms.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    /// Same as `dbSize`.
    #[serde(skip_serializing_if = "is_default")]
    pub db_size_in_use: Int,
    /// True if this member is a learner.
    #[serde(skip_serializing_if = "is_default")]
    pub is_learner: bool,
}

/// Request to list, activate or deactivate alarms.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct AlarmRequest {
    /// Action to perform. Default: `GET`.
    #[schema(value_type = AlarmAction)]
    pub action: Enum<AlarmAction>,
    /// ID of the member whose alarm is activated or deactivated.
    #[serde(rename = "memberID")]
    pub member_id: Uint,
    /// Alarm type. With `GET`, `NONE` lists all types.
    #[schema(value_type = Alarm)]
    pub alarm: Enum<Alarm>,
}

proto_enum! {
    /// Action of an alarm request.
    AlarmAction {
        Get = "GET",
        Activate = "ACTIVATE",
        Deactivate = "DEACTIVATE",
    }
}

proto_enum! {
    /// Alarm type. `NOSPACE`: the quota is exhausted. `CORRUPT`: members have diverged.
    Alarm {
        None = "NONE",
        NoSpace = "NOSPACE",
        Corrupt = "CORRUPT",
    }
}

/// Result of an alarm request.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct AlarmResponse {
    /// Response header.
    pub header: Header,
    /// The active alarms for `GET`, otherwise the alarms that were activated or deactivated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<AlarmMember>,
}

/// An alarm of one member.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
pub struct AlarmMember {
    /// Member ID.
    #[serde(rename = "memberID", skip_serializing_if = "is_default")]
    pub member_id: Uint,
    /// Alarm type.
    #[serde(skip_serializing_if = "is_default")]
    #[schema(value_type = Alarm)]
    pub alarm: Enum<Alarm>,
}

/// The format of [`StatusResponse::errors`]. As in etcd, it ends with a space.
impl fmt::Display for AlarmMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.member_id.0 != 0 {
            write!(f, "memberID:{} ", self.member_id.0)?;
        }
        write!(f, "alarm:{} ", self.alarm.name())
    }
}

/// A message without fields.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Empty {}

/// Checksum of the whole store.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
pub struct HashResponse {
    /// Response header.
    pub header: Header,
    /// The checksum. It is comparable between coordinators, but not with etcd's.
    #[serde(skip_serializing_if = "is_default")]
    pub hash: u32,
}

/// Request for a checksum of the keys.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct HashKvRequest {
    /// Revision up to which keys are hashed. 0 means the latest.
    pub revision: Int,
}

/// Checksum of the keys.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
pub struct HashKvResponse {
    /// Response header.
    pub header: Header,
    /// The checksum. It is comparable between coordinators, but not with etcd's.
    #[serde(skip_serializing_if = "is_default")]
    pub hash: u32,
    /// Revision of the last compaction.
    #[serde(skip_serializing_if = "is_default")]
    pub compact_revision: Int,
    /// Revision up to which keys were hashed.
    #[serde(skip_serializing_if = "is_default")]
    pub hash_revision: Int,
}

/// One chunk of a backup. The last chunk is the SHA-256 of all preceding bytes.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct SnapshotResponse {
    /// Bytes that follow this chunk, not counting the checksum.
    #[serde(skip_serializing_if = "is_default")]
    pub remaining_bytes: Uint,
    /// The bytes of this chunk.
    #[serde(skip_serializing_if = "Blob::is_empty")]
    pub blob: Blob,
}

/// Request to transfer leadership.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct MoveLeaderRequest {
    /// Member ID of the voter that should become the leader.
    #[serde(rename = "targetID")]
    pub target_id: Uint,
}

/// Request to downgrade the cluster, which is not supported.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct DowngradeRequest {
    /// Downgrade step. Default: `VALIDATE`.
    #[schema(value_type = DowngradeAction)]
    pub action: Enum<DowngradeAction>,
    /// Target etcd version, such as `3.4`.
    #[serde(deserialize_with = "nullable")]
    pub version: String,
}

proto_enum! {
    /// Step of a downgrade.
    DowngradeAction {
        Validate = "VALIDATE",
        Enable = "ENABLE",
        Cancel = "CANCEL",
    }
}
