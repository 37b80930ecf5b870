//! Key-value messages: `/v3/kv/{range,put,deleterange,compaction}`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Header;
use super::codec::{Blob, Enum, Int, is_default, nullable, proto_enum};

/// Request to read a key or a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RangeRequest {
    /// The key, or the first key of the range.
    pub key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd", skip_serializing_if = "Blob::is_empty")]
    pub range_end: Blob,
    /// Maximum number of keys to return. 0 means no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub limit: Int,
    /// Revision to read at. 0 means the latest.
    #[serde(skip_serializing_if = "is_default")]
    pub revision: Int,
    /// Sort order. Default: `NONE`.
    #[serde(alias = "sortOrder", skip_serializing_if = "is_default")]
    #[schema(value_type = SortOrder)]
    pub sort_order: Enum<SortOrder>,
    /// Field to sort by. Default: `KEY`.
    #[serde(alias = "sortTarget", skip_serializing_if = "is_default")]
    #[schema(value_type = SortTarget)]
    pub sort_target: Enum<SortTarget>,
    /// If true, read this node's local state, which may be stale. By default the read is
    /// linearizable.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub serializable: bool,
    /// If true, omit the values.
    #[serde(alias = "keysOnly", deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub keys_only: bool,
    /// If true, return only the count.
    #[serde(
        alias = "countOnly",
        deserialize_with = "nullable",
        skip_serializing_if = "is_default"
    )]
    pub count_only: bool,
    /// Omit keys with a lower mod revision. 0 means no bound.
    #[serde(alias = "minModRevision", skip_serializing_if = "is_default")]
    pub min_mod_revision: Int,
    /// Omit keys with a higher mod revision. 0 means no bound.
    #[serde(alias = "maxModRevision", skip_serializing_if = "is_default")]
    pub max_mod_revision: Int,
    /// Omit keys with a lower create revision. 0 means no bound.
    #[serde(alias = "minCreateRevision", skip_serializing_if = "is_default")]
    pub min_create_revision: Int,
    /// Omit keys with a higher create revision. 0 means no bound.
    #[serde(alias = "maxCreateRevision", skip_serializing_if = "is_default")]
    pub max_create_revision: Int,
}

proto_enum! {
    /// Sort order of a range.
    SortOrder {
        None = "NONE",
        Ascend = "ASCEND",
        Descend = "DESCEND",
    }
}

proto_enum! {
    /// Field that a range is sorted by.
    SortTarget {
        Key = "KEY",
        Version = "VERSION",
        Create = "CREATE",
        Mod = "MOD",
        Value = "VALUE",
    }
}

/// Request to write a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct PutRequest {
    /// Key to write. Required.
    pub key: Blob,
    /// Value to store.
    pub value: Blob,
    /// ID of the lease to attach the key to. 0 means none.
    #[serde(skip_serializing_if = "is_default")]
    pub lease: Int,
    /// If true, return the previous key-value pair.
    #[serde(alias = "prevKv", deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub prev_kv: bool,
    /// If true, keep the current value. The key must exist.
    #[serde(
        alias = "ignoreValue",
        deserialize_with = "nullable",
        skip_serializing_if = "is_default"
    )]
    pub ignore_value: bool,
    /// If true, keep the current lease. The key must exist.
    #[serde(
        alias = "ignoreLease",
        deserialize_with = "nullable",
        skip_serializing_if = "is_default"
    )]
    pub ignore_lease: bool,
}

/// Request to delete a key or a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DeleteRangeRequest {
    /// The key, or the first key of the range.
    pub key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd", skip_serializing_if = "Blob::is_empty")]
    pub range_end: Blob,
    /// If true, return the deleted key-value pairs.
    #[serde(alias = "prevKv", deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub prev_kv: bool,
}

/// Request to discard old history.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct CompactionRequest {
    /// History before this revision is discarded.
    pub revision: Int,
}

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct KeyValue {
    /// The key.
    #[serde(default, skip_serializing_if = "Blob::is_empty")]
    pub key: Blob,
    /// Revision at which the key was last created.
    #[serde(default, skip_serializing_if = "is_default")]
    pub create_revision: Int,
    /// Revision of the last change.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mod_revision: Int,
    /// Number of writes since the key was created, starting at 1.
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: Int,
    /// The value.
    #[serde(default, skip_serializing_if = "Blob::is_empty")]
    pub value: Blob,
    /// ID of the lease that the key is attached to, if any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lease: Int,
}

/// Result of a range read.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RangeResponse {
    /// Response header.
    #[serde(default)]
    #[schema(required = true)]
    pub header: Header,
    /// The matching keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kvs: Vec<KeyValue>,
    /// True if `limit` cut the result short.
    #[serde(default, skip_serializing_if = "is_default")]
    pub more: bool,
    /// Number of keys in the range, regardless of `limit`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub count: Int,
}

/// Result of a put.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PutResponse {
    /// Response header.
    #[serde(default)]
    #[schema(required = true)]
    pub header: Header,
    /// Previous key-value pair, if `prev_kv` was requested and the key existed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev_kv: Option<KeyValue>,
}

/// Result of a delete.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeleteRangeResponse {
    /// Response header.
    #[serde(default)]
    #[schema(required = true)]
    pub header: Header,
    /// Number of keys deleted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deleted: Int,
    /// The deleted key-value pairs, if `prev_kv` was requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prev_kvs: Vec<KeyValue>,
}
