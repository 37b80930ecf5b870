//! Wire types of the replica service: keys, batches, positions, replication status and digests.
//!
//! Under `/v1/kv/{key}`, a value is the raw request or response body. In JSON, a value is a string
//! if it is UTF-8, and is otherwise in `value_base64`. Keys in JSON are percent-encoded.

mod copy_limit;
mod elements;
mod members;
mod operations;
mod replication;
mod slots;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, Type};

pub use copy_limit::{COPY_LIMIT, CopyLimitRequest, CopyLimitResponse, MAX_COPY_MIB_PER_SECOND};
pub use elements::{
    CollectionChange, CollectionKind, ELEMENTS, ELEMENTS_CONTENT_TYPE, Element, ElementsResponse,
    EntryField, KeyChange, KeyChangeEvent, StreamGroup, StreamStatus,
};
pub use members::{
    MEMBER, MEMBER_URLS_HEADER, MEMBERS, MemberAddRequest, MemberAddResponse, MemberListResponse,
    MemberRole, MemberStatus,
};
pub use operations::{
    BATCH_GET, BatchGetRequest, BatchGetResponse, INCREMENT, IncrementRequest, IncrementResponse,
    TTL, TTL_HEADER, TtlRequest,
};
pub use replication::{
    DemoteRequest, DigestResponse, DiscardedWrites, FollowerStatus, LeaseStatus, PrimaryStatus,
    PromoteRequest, Promoted, ReplicaStatus, ReplicationStatus, Resyncs, Verification,
    VerifiedNode,
};
pub use slots::{
    MOVE_SLOTS, MoveSlots, MovingSlots, SLOTS, SlotGroup, SlotMove, SlotRange, SlotTable,
};

/// Lists keys, in pages.
pub const KEYS: &str = "/v1/kv";
/// One key. Slashes are part of the key; other special bytes are percent-encoded.
pub const KEY: &str = "/v1/kv/{*key}";
/// Applies conditional puts and deletes atomically.
pub const BATCH: &str = "/v1/batch";
/// The change feed (SSE).
pub const CHANGES: &str = "/v1/changes";
/// Reports the role, position and lag of a node.
pub const REPLICATION: &str = "/v1/replication";
/// Makes a replica the primary.
pub const PROMOTE: &str = "/v1/replication/promote";
/// Makes the primary step down in favor of another member (switchover).
pub const DEMOTE: &str = "/v1/replication/demote";
/// Lists the writes that a former primary discarded after a failover.
pub const DISCARDED: &str = "/v1/replication/discarded";
/// Compares the digests of all members at one position.
pub const VERIFY: &str = "/v1/replication/verify";
/// The state digest.
pub const DIGEST: &str = "/v1/digest";
/// Downloads the whole state as NDJSON.
pub const SNAPSHOT: &str = "/v1/snapshot";

/// Maximum length of a key, in bytes.
pub const MAX_KEY_BYTES: usize = 1024;
/// Maximum number of operations in one batch.
pub const MAX_BATCH_OPERATIONS: usize = 1024;
/// Maximum total size of the keys and values in one batch. A batch is one log entry, and entries
/// are replicated whole.
pub const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Maximum size of a value, which equals that of a batch.
pub const MAX_VALUE_BYTES: usize = MAX_BATCH_BYTES;
/// Maximum length of a `Content-Type` or an `Idempotency-Key`, in bytes.
pub const MAX_NAME_BYTES: usize = 255;
/// Maximum time to live: 10 years.
pub const MAX_TTL_SECONDS: u64 = 10 * 366 * 24 * 3600;
/// Maximum number of keys on one page.
pub const MAX_PAGE: usize = 1000;
/// Default `limit` of a page.
pub const DEFAULT_PAGE: usize = 100;

/// A log position, written as `<epoch>:<index>`. It also serves as the version and ETag of a key,
/// and as a session token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// Epoch of the primary that wrote the entry. An epoch has at most one primary.
    pub epoch: u64,
    /// Log index, starting at 1.
    pub index: u64,
}

/// Error for text that is not of the form `<epoch>:<index>`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a position must have the form <epoch>:<index>, such as 7:18342")]
pub struct InvalidPosition;

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl Position {
    /// Returns `<epoch>:<index>`. It bypasses `std::fmt`, because every response contains several
    /// positions.
    #[must_use]
    pub fn text(self) -> String {
        let mut epoch = itoa::Buffer::new();
        let mut index = itoa::Buffer::new();
        let epoch = epoch.format(self.epoch);
        let index = index.format(self.index);
        String::with_capacity(epoch.len() + 1 + index.len()) + epoch + ":" + index
    }
}

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // `u64::from_str` accepts a leading `+`, which is invalid here.
        let number = |part: &str| {
            if part.bytes().all(|c| c.is_ascii_digit()) {
                part.parse().map_err(|_| InvalidPosition)
            } else {
                Err(InvalidPosition)
            }
        };
        let (epoch, index) = text.split_once(':').ok_or(InvalidPosition)?;
        Ok(Self { epoch: number(epoch)?, index: number(index)? })
    }
}

impl utoipa::PartialSchema for Position {
    fn schema() -> RefOr<Schema> {
        let text = ObjectBuilder::new().schema_type(Type::String).examples(["7:18342"]);
        let text = text.description(Some(
            "A log position, `<epoch>:<index>`. Also used as a key's version and as a session token.",
        ));
        text.pattern(Some("^[0-9]+:[0-9]+$")).into()
    }
}

impl ToSchema for Position {}

impl Serialize for Position {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text())
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Acknowledgement level of a write. `async`: on the primary's disk. `semi`: also received by one
/// replica. `quorum` (default): on the disks of a majority, including the primary. `all`: on every
/// member's disk.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum AckLevel {
    /// The write is on the primary's disk.
    Async,
    /// The write is on the primary's disk, and one replica has received it.
    Semi,
    /// The write is on the disks of a majority, including the primary.
    #[default]
    Quorum,
    /// The write is on every member's disk.
    All,
}

impl AckLevel {
    /// Returns the name that is used on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Async => "async",
            Self::Semi => "semi",
            Self::Quorum => "quorum",
            Self::All => "all",
        }
    }
}

/// Consistency level of a read. `eventual`: the node's local state. `bounded`: at most `max_lag_ms`
/// behind the primary. `session`: at least as new as the `x-session` token. `strong`, or its synonym
/// `linearizable`: the latest committed state, which is the default. Every node serves all levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// The local state of the node that receives the request.
    Eventual,
    /// At most `max_lag_ms` behind the primary; otherwise the read is rejected.
    Bounded,
    /// At least as new as the token in `x-session`.
    Session,
    /// Linearizable: the latest committed state. This is the default.
    #[serde(alias = "linearizable")]
    Strong,
}

impl Consistency {
    /// Returns the name that is used on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Eventual => "eventual",
            Self::Bounded => "bounded",
            Self::Session => "session",
            Self::Strong => "strong",
        }
    }
}

/// Role of a node in its replication group: the `primary` accepts writes, and a `replica` follows
/// the primary and serves reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Accepts writes.
    Primary,
    /// Follows the primary and serves reads.
    Replica,
}

impl Role {
    /// Returns the name that is used on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
        }
    }
}

/// Result of a put, delete or batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Written {
    /// Log position of the write, which is the new version of its keys. Also sent as `ETag`.
    pub version: Position,
    /// Number of members that acknowledged the write, including the primary. Also sent as
    /// `x-acked-by`.
    pub acked_by: u32,
    /// Acknowledgement level that was requested and reached.
    pub ack: AckLevel,
    /// True if this is the stored result of an earlier request with the same `Idempotency-Key`;
    /// otherwise omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replayed: bool,
}

/// The result of a prefix delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PrefixDeleted {
    /// Number of keys that were deleted.
    pub deleted: u64,
    /// Acknowledgement level that was requested and reached.
    pub ack: AckLevel,
}

/// One page of a key listing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Page {
    /// Keys and their values, in byte order of the keys.
    pub items: Vec<Item>,
    /// Start of the next page, to pass as `start`; omitted on the last page. It needs no URL
    /// encoding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Log position of the state that the whole page was read from.
    pub position: Position,
}

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Item {
    /// The key, percent-encoded. Append it to `/v1/kv/` to get its URL.
    pub key: String,
    /// Version of the key, also used as its `ETag`.
    pub version: Position,
    /// The value, if it is valid UTF-8. Omitted with `keys_only`, and for a Redis stream or a
    /// collection of more than 1 MiB, which `GET /v1/elements/{key}` reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The `Content-Type` that the value was written with, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Expiry time in milliseconds since the Unix epoch; omitted if the key has no TTL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
}

/// An atomic batch. If every condition in `if` holds, all `operations` are applied as one log
/// entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchRequest {
    /// Conditions that must all hold. If one fails, the response is 412 and nothing is written.
    #[serde(default, rename = "if", skip_serializing_if = "Vec::is_empty")]
    pub compares: Vec<Compare>,
    /// Puts and deletes, applied in order: 1 to 1,024 operations with at most 4 MiB of keys and
    /// values.
    pub operations: Vec<Operation>,
}

/// A condition on one key. Set exactly one of `version` and `exists`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "FlatCompare")]
pub struct Compare {
    /// The key, percent-encoded as in a URL.
    pub key: String,
    /// The condition that the key must meet.
    #[serde(flatten)]
    pub is: Condition,
}

/// Deserialization form of [`Compare`]. A flattened enum would accept the first condition and
/// silently ignore other fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FlatCompare {
    key: String,
    #[serde(default, deserialize_with = "version_or_etag")]
    version: Option<Position>,
    exists: Option<bool>,
}

impl TryFrom<FlatCompare> for Compare {
    type Error = &'static str;

    fn try_from(flat: FlatCompare) -> Result<Self, Self::Error> {
        let is = match (flat.version, flat.exists) {
            (Some(version), None) => Condition::Version(version),
            (None, Some(exists)) => Condition::Exists(exists),
            (Some(_), Some(_)) => {
                return Err(
                    "a condition must have either `version` or `exists`, not both; `version` \
                     implies that the key exists",
                );
            }
            (None, None) => return Err("a condition must have `version` or `exists`"),
        };
        Ok(Self { key: flat.key, is })
    }
}

/// The test that a batch condition applies to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// The key must have exactly this version. An `ETag` with its quotes is also accepted.
    Version(Position),
    /// The key must exist (`true`) or must not exist (`false`).
    Exists(bool),
}

fn version_or_etag<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Position>, D::Error> {
    let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
    let version = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(&text);
    version.parse().map(Some).map_err(serde::de::Error::custom)
}

/// One operation of a batch. `op` selects `put` or `delete`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields, try_from = "FlatOperation")]
pub enum Operation {
    /// Sets a key. Requires exactly one of `value` and `value_base64`.
    Put {
        /// The key, percent-encoded as in a URL.
        key: String,
        /// The value as UTF-8 text.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        value: Option<String>,
        /// The value in base64, for binary data.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        value_base64: Option<String>,
        /// The `Content-Type` that reads return, at most 255 bytes. Default:
        /// `application/octet-stream`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        content_type: Option<String>,
        /// Time to live in seconds, 1 to 316,224,000. Default: the key does not expire.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl_seconds: Option<u64>,
    },
    /// Deletes a key. Deleting a missing key succeeds.
    Delete {
        /// The key, percent-encoded as in a URL.
        key: String,
    },
}

/// Deserialization form of [`Operation`]. Serde buffers an internally tagged enum, which drops the
/// field name from type errors.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an operation with `op` and `key`")]
struct FlatOperation {
    op: OperationKind,
    key: String,
    value: Option<String>,
    value_base64: Option<String>,
    content_type: Option<String>,
    ttl_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(variant_identifier, rename_all = "lowercase", expecting = "`put` or `delete`")]
enum OperationKind {
    Put,
    Delete,
}

impl TryFrom<FlatOperation> for Operation {
    type Error = String;

    fn try_from(flat: FlatOperation) -> Result<Self, Self::Error> {
        let FlatOperation { op, key, value, value_base64, content_type, ttl_seconds } = flat;
        if matches!(op, OperationKind::Put) {
            return Ok(Self::Put { key, value, value_base64, content_type, ttl_seconds });
        }
        let put_fields = [
            ("value", value.is_some()),
            ("value_base64", value_base64.is_some()),
            ("content_type", content_type.is_some()),
            ("ttl_seconds", ttl_seconds.is_some()),
        ];
        match put_fields.into_iter().find(|(_, is_set)| *is_set) {
            Some((field, _)) => Err(format!("`{field}` applies only to a put, not to a delete")),
            None => Ok(Self::Delete { key }),
        }
    }
}

/// The key changes of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeEvent {
    /// Log position of the entry. The change feed also uses it as the SSE event ID.
    pub position: Position,
    /// The changes, which were applied atomically in this order.
    pub changes: Vec<Change>,
}

/// A change to one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Change {
    /// Kind of change: `put`, `delete` or `expire`.
    pub op: ChangeKind,
    /// The key, percent-encoded as in a URL.
    pub key: String,
    /// The value of a put, if it is valid UTF-8. Omitted for a large Redis collection or a stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value of a put in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The `Content-Type` of a put, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Expiry time of a put with a TTL, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
}

/// Kind of change: a key was set (`put`), was deleted (`delete`), or reached its TTL (`expire`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    /// A key was set.
    Put,
    /// A key was deleted.
    Delete,
    /// A key reached its TTL.
    Expire,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_round_trips_and_rejects_other_text() {
        let position = Position { epoch: 7, index: 18342 };
        assert_eq!(position.to_string().parse(), Ok(position));
        for bad in ["", ":", "7", "7:", ":7", "+7:1", "7:1:1", " 7:1", "7:-1", "7:1e3"] {
            assert_eq!(bad.parse::<Position>(), Err(InvalidPosition), "{bad}");
        }
    }

    #[test]
    fn documented_batch_parses() {
        let text = r#"{"if":[{"key":"a","version":"1:4"},{"key":"b","exists":false},{"key":"c","version":"\"1:4\""}],
            "operations":[{"op":"put","key":"a","value":"1","ttl_seconds":5},{"op":"delete","key":"b"}]}"#;
        let batch: BatchRequest = serde_json::from_str(text).unwrap();
        assert_eq!(batch.compares[0].is, Condition::Version(Position { epoch: 1, index: 4 }));
        assert_eq!(batch.compares[1].is, Condition::Exists(false));
        assert_eq!(batch.compares[2].is, batch.compares[0].is, "an ETag is a version");
        assert_eq!(batch.operations.len(), 2);
        let typo = r#"{"operations":[{"op":"put","key":"a","valeu":"1"}]}"#;
        assert!(serde_json::from_str::<BatchRequest>(typo).is_err());
        let serialized = serde_json::to_string(&batch).unwrap();
        assert_eq!(serde_json::from_str::<BatchRequest>(&serialized).unwrap(), batch);
    }

    #[test]
    fn condition_with_missing_extra_or_unknown_field_is_rejected() {
        for condition in [
            r#"{"key":"a"}"#,
            r#"{"key":"a","exists":true,"version":"1:2"}"#,
            r#"{"key":"a","exists":true,"vresion":"1:2"}"#,
            r#"{"key":"a","exists":null}"#,
        ] {
            assert!(serde_json::from_str::<Compare>(condition).is_err(), "{condition}");
        }
    }
}
