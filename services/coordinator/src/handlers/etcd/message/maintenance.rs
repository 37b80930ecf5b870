//! `/v3/maintenance/*`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Header;
use super::codec::{Blob, Enum, Int, Named, Uint, described, nullable, zero};
use crate::store::AlarmKind;

/// Status of the member that handled the request.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StatusResponse {
    /// Response header.
    pub(crate) header: Header,
    /// The etcd release whose behavior `/v3` follows.
    pub(crate) version: &'static str,
    /// Size of all keys, values and history, in bytes.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) db_size: Int,
    /// Member ID of the leader. Absent while there is no leader.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) leader: Uint,
    /// Index of the last committed log entry.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) raft_index: Uint,
    /// Current Raft term.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) raft_term: Uint,
    /// Index of the last applied log entry.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) raft_applied_index: Uint,
    /// Active alarms.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) errors: Vec<String>,
    /// Same as `dbSize`.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) db_size_in_use: Int,
    /// True if this member is a learner.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) is_learner: bool,
}

/// Request to list, activate or deactivate alarms.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct AlarmRequest {
    /// Action to perform. Default: `GET`.
    #[schema(value_type = AlarmAction)]
    pub(crate) action: Enum<AlarmAction>,
    /// ID of the member whose alarm is activated or deactivated.
    #[serde(rename = "memberID")]
    pub(crate) member_id: Uint,
    /// Alarm type. With `GET`, `NONE` lists all types.
    #[schema(value_type = Alarm)]
    pub(crate) alarm: Enum<Alarm>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AlarmAction {
    #[default]
    Get,
    Activate,
    Deactivate,
}

described!(
    AlarmAction = "Action of an alarm request.",
    Alarm = "Alarm type. `NOSPACE`: the quota is exhausted. `CORRUPT`: members have diverged.",
    DowngradeAction = "Step of a downgrade.",
);

impl Named for AlarmAction {
    const VALUES: &[(&'static str, Self)] =
        &[("GET", Self::Get), ("ACTIVATE", Self::Activate), ("DEACTIVATE", Self::Deactivate)];
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Alarm {
    #[default]
    None,
    NoSpace,
    Corrupt,
}

impl Named for Alarm {
    const VALUES: &[(&'static str, Self)] =
        &[("NONE", Self::None), ("NOSPACE", Self::NoSpace), ("CORRUPT", Self::Corrupt)];
}

impl From<AlarmKind> for Alarm {
    fn from(kind: AlarmKind) -> Self {
        match kind {
            AlarmKind::NoSpace => Self::NoSpace,
            AlarmKind::Corrupt => Self::Corrupt,
        }
    }
}

impl Alarm {
    /// `NONE` is no alarm.
    pub(crate) const fn kind(self) -> Option<AlarmKind> {
        match self {
            Self::None => None,
            Self::NoSpace => Some(AlarmKind::NoSpace),
            Self::Corrupt => Some(AlarmKind::Corrupt),
        }
    }
}

/// Result of an alarm request.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct AlarmResponse {
    /// Response header.
    pub(crate) header: Header,
    /// The active alarms for `GET`, otherwise the alarms that were activated or deactivated.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) alarms: Vec<AlarmMember>,
}

/// An alarm of one member.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(crate) struct AlarmMember {
    /// Member ID.
    #[serde(rename = "memberID", skip_serializing_if = "zero")]
    pub(crate) member_id: Uint,
    /// Alarm type.
    #[serde(skip_serializing_if = "zero")]
    #[schema(value_type = Alarm)]
    pub(crate) alarm: Enum<Alarm>,
}

/// As etcd lists it among the errors of a status, blank at the end included.
impl std::fmt::Display for AlarmMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.member_id.0 != 0 {
            write!(f, "memberID:{} ", self.member_id.0)?;
        }
        let named = Alarm::VALUES.iter().find(|(_, alarm)| *alarm == self.alarm.0);
        write!(f, "alarm:{} ", named.map_or("NONE", |(name, _)| name))
    }
}

/// A message without fields.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(crate) struct Empty {}

/// Checksum of the whole store.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(crate) struct HashResponse {
    /// Response header.
    pub(crate) header: Header,
    /// The checksum. It is comparable between coordinators, but not with etcd's.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) hash: u32,
}

/// Request for a checksum of the keys.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct HashKvRequest {
    /// Revision up to which keys are hashed. 0 means the latest.
    pub(crate) revision: Int,
}

/// Checksum of the keys.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(crate) struct HashKvResponse {
    /// Response header.
    pub(crate) header: Header,
    /// The checksum. It is comparable between coordinators, but not with etcd's.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) hash: u32,
    /// Revision of the last compaction.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) compact_revision: Int,
    /// Revision up to which keys were hashed.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) hash_revision: Int,
}

/// One chunk of a backup. The last chunk is the SHA-256 of all preceding bytes.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct SnapshotResponse {
    /// Bytes that follow this chunk, not counting the checksum.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) remaining_bytes: Uint,
    /// The bytes of this chunk.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) blob: Blob,
}

/// Request to transfer leadership.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct MoveLeaderRequest {
    /// Member ID of the voter that should become the leader.
    #[serde(rename = "targetID")]
    pub(crate) target_id: Uint,
}

/// Request to downgrade the cluster, which is not supported.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct DowngradeRequest {
    /// Downgrade step. Default: `VALIDATE`.
    #[schema(value_type = DowngradeAction)]
    pub(crate) action: Enum<DowngradeAction>,
    /// Target etcd version, such as `3.4`.
    #[serde(deserialize_with = "nullable")]
    pub(crate) version: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DowngradeAction {
    #[default]
    Validate,
    Enable,
    Cancel,
}

impl Named for DowngradeAction {
    const VALUES: &[(&'static str, Self)] =
        &[("VALIDATE", Self::Validate), ("ENABLE", Self::Enable), ("CANCEL", Self::Cancel)];
}
