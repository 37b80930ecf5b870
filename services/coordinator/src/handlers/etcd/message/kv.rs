//! `/v3/kv/{range,put,deleterange,compaction}`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::super::error::{self, EtcdError};
use super::Header;
use super::codec::{Blob, Enum, Int, Named, described, nullable, zero};
use crate::store::{
    Delete, KeyRange, LeaseId, Put, RangeQuery, RangeResult, Record, Revision, RevisionFilter,
    SortOrder, SortTarget,
};

described!(SortOrder = "Sort order of a range.", SortTarget = "Field that a range is sorted by.");

impl Named for SortOrder {
    const VALUES: &[(&'static str, Self)] =
        &[("NONE", Self::None), ("ASCEND", Self::Ascend), ("DESCEND", Self::Descend)];
}

impl Named for SortTarget {
    const VALUES: &[(&'static str, Self)] = &[
        ("KEY", Self::Key),
        ("VERSION", Self::Version),
        ("CREATE", Self::Create),
        ("MOD", Self::Mod),
        ("VALUE", Self::Value),
    ];
}

/// Request to read a key or a range of keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct RangeRequest {
    /// The key, or the first key of the range.
    key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd")]
    range_end: Blob,
    /// Maximum number of keys to return. 0 means no limit.
    limit: Int,
    /// Revision to read at. 0 means the latest.
    revision: Int,
    /// Sort order. Default: `NONE`.
    #[serde(alias = "sortOrder")]
    #[schema(value_type = SortOrder)]
    sort_order: Enum<SortOrder>,
    /// Field to sort by. Default: `KEY`.
    #[serde(alias = "sortTarget")]
    #[schema(value_type = SortTarget)]
    sort_target: Enum<SortTarget>,
    /// If true, read this node's local state, which may be stale. By default the read is
    /// linearizable.
    #[serde(deserialize_with = "nullable")]
    pub(crate) serializable: bool,
    /// If true, omit the values.
    #[serde(alias = "keysOnly", deserialize_with = "nullable")]
    keys_only: bool,
    /// If true, return only the count.
    #[serde(alias = "countOnly", deserialize_with = "nullable")]
    count_only: bool,
    /// Omit keys with a lower mod revision. 0 means no bound.
    #[serde(alias = "minModRevision")]
    min_mod_revision: Int,
    /// Omit keys with a higher mod revision. 0 means no bound.
    #[serde(alias = "maxModRevision")]
    max_mod_revision: Int,
    /// Omit keys with a lower create revision. 0 means no bound.
    #[serde(alias = "minCreateRevision")]
    min_create_revision: Int,
    /// Omit keys with a higher create revision. 0 means no bound.
    #[serde(alias = "maxCreateRevision")]
    max_create_revision: Int,
}

impl RangeRequest {
    pub(crate) fn query(self) -> Result<RangeQuery, EtcdError> {
        Ok(RangeQuery {
            range: required_range(self.key, self.range_end)?,
            revision: positive(self.revision),
            limit: u64::try_from(self.limit.0).unwrap_or(0),
            order: self.sort_order.0,
            target: self.sort_target.0,
            keys_only: self.keys_only,
            count_only: self.count_only,
            filter: RevisionFilter {
                min_mod: positive(self.min_mod_revision),
                max_mod: positive(self.max_mod_revision),
                min_create: positive(self.min_create_revision),
                max_create: positive(self.max_create_revision),
            },
        })
    }
}

/// Zero and below is "not given".
pub(super) fn positive(revision: Int) -> Option<Revision> {
    u64::try_from(revision.0).ok().filter(|revision| *revision > 0).map(Revision)
}

/// A range end of one zero byte is "from the key on", none is the key itself.
pub(crate) fn key_range(key: Bytes, range_end: Bytes) -> KeyRange {
    match &range_end[..] {
        [] => KeyRange::One(key),
        [0] => KeyRange::From(key),
        _ => KeyRange::Between { start: key, end: range_end },
    }
}

pub(super) fn required_range(key: Blob, range_end: Blob) -> Result<KeyRange, EtcdError> {
    if key.0.is_empty() {
        return Err(error::EMPTY_KEY);
    }
    Ok(key_range(key.0, range_end.0))
}

/// Request to write a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct PutRequest {
    /// Key to write. Required.
    key: Blob,
    /// Value to store.
    value: Blob,
    /// ID of the lease to attach the key to. 0 means none.
    lease: Int,
    /// If true, return the previous key-value pair.
    #[serde(alias = "prevKv", deserialize_with = "nullable")]
    prev_kv: bool,
    /// If true, keep the current value. The key must exist.
    #[serde(alias = "ignoreValue", deserialize_with = "nullable")]
    ignore_value: bool,
    /// If true, keep the current lease. The key must exist.
    #[serde(alias = "ignoreLease", deserialize_with = "nullable")]
    ignore_lease: bool,
}

impl PutRequest {
    pub(crate) fn put(self) -> Result<Put, EtcdError> {
        if self.key.0.is_empty() {
            return Err(error::EMPTY_KEY);
        }
        if self.ignore_value && !self.value.0.is_empty() {
            return Err(error::VALUE_PROVIDED);
        }
        if self.ignore_lease && self.lease.0 != 0 {
            return Err(error::LEASE_PROVIDED);
        }
        Ok(Put {
            key: self.key.0,
            value: (!self.ignore_value).then_some(self.value.0),
            lease: (!self.ignore_lease).then_some(LeaseId(self.lease.0)),
            previous: self.prev_kv,
        })
    }
}

/// Request to delete a key or a range of keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct DeleteRangeRequest {
    /// The key, or the first key of the range.
    key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd")]
    range_end: Blob,
    /// If true, return the deleted key-value pairs.
    #[serde(alias = "prevKv", deserialize_with = "nullable")]
    prev_kv: bool,
}

impl DeleteRangeRequest {
    pub(crate) fn delete(self) -> Result<Delete, EtcdError> {
        let range = required_range(self.key, self.range_end)?;
        Ok(Delete { range, previous: self.prev_kv })
    }
}

/// Request to discard old history.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct CompactionRequest {
    /// History before this revision is discarded.
    revision: Int,
}

impl CompactionRequest {
    pub(crate) fn revision(self) -> Revision {
        positive(self.revision).unwrap_or_default()
    }
}

/// A key with its value and metadata.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct KeyValue {
    /// The key.
    #[serde(skip_serializing_if = "zero")]
    key: Blob,
    /// Revision at which the key was last created.
    #[serde(skip_serializing_if = "zero")]
    create_revision: Int,
    /// Revision of the last change.
    #[serde(skip_serializing_if = "zero")]
    mod_revision: Int,
    /// Number of writes since the key was created, starting at 1.
    #[serde(skip_serializing_if = "zero")]
    version: Int,
    /// The value.
    #[serde(skip_serializing_if = "zero")]
    value: Blob,
    /// ID of the lease that the key is attached to, if any.
    #[serde(skip_serializing_if = "zero")]
    lease: Int,
}

impl KeyValue {
    pub(crate) fn of(record: &Record, keys_only: bool) -> Self {
        let full = Self::from(record);
        if keys_only { Self { value: Blob::default(), ..full } } else { full }
    }
}

impl From<&Record> for KeyValue {
    fn from(record: &Record) -> Self {
        Self {
            key: Blob(record.key.to_bytes()),
            create_revision: int(record.create_revision),
            mod_revision: int(record.mod_revision),
            version: Int(record.version.cast_signed()),
            value: Blob(record.value.clone()),
            lease: Int(record.lease.0),
        }
    }
}

pub(crate) const fn int(revision: Revision) -> Int {
    Int(revision.0.cast_signed())
}

/// Result of a range read.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct RangeResponse {
    /// Response header.
    header: Header,
    /// The matching keys.
    #[serde(skip_serializing_if = "zero")]
    kvs: Vec<KeyValue>,
    /// True if `limit` cut the result short.
    #[serde(skip_serializing_if = "zero")]
    more: bool,
    /// Number of keys in the range, regardless of `limit`.
    #[serde(skip_serializing_if = "zero")]
    count: Int,
}

impl RangeResponse {
    pub(crate) fn new(header: Header, result: &RangeResult) -> Self {
        let kvs = result.records.iter().map(|it| KeyValue::of(it, result.keys_only)).collect();
        Self { header, kvs, more: result.more, count: Int(result.count.cast_signed()) }
    }
}

/// Result of a put.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct PutResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Previous key-value pair, if `prev_kv` was requested and the key existed.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) prev_kv: Option<KeyValue>,
}

/// Result of a delete.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct DeleteRangeResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Number of keys deleted.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) deleted: Int,
    /// The deleted key-value pairs, if `prev_kv` was requested.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) prev_kvs: Vec<KeyValue>,
}
