//! Wire types of the replica service: keys, batches, positions, replication status and digests.
//!
//! Values travel as raw bodies under `/v1/kv/{key}`. Where a value stands inside JSON it is a
//! string if it is UTF-8, else base64 in the field ending in `_base64`; keys likewise.

mod replication;
mod slots;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, Type};

pub use replication::{
    DemoteRequest, DigestResponse, DiscardedWrites, FollowerStatus, LeaseStatus, PrimaryStatus,
    PromoteRequest, Promoted, ReplicaStatus, ReplicationStatus, Resyncs, Verification,
    VerifiedNode,
};
pub use slots::{
    MOVE_SLOTS, MoveSlots, MovingSlots, SLOTS, SlotGroup, SlotMove, SlotRange, SlotTable,
};

/// All keys, in pages.
pub const KEYS: &str = "/v1/kv";
/// One key. A slash belongs to the key; other bytes are percent-encoded.
pub const KEY: &str = "/v1/kv/{*key}";
/// Puts, deletes and compares that happen all or not at all.
pub const BATCH: &str = "/v1/batch";
/// The change stream.
pub const CHANGES: &str = "/v1/changes";
/// Role, position and lag.
pub const REPLICATION: &str = "/v1/replication";
/// Makes a replica the primary.
pub const PROMOTE: &str = "/v1/replication/promote";
/// Makes another node the primary.
pub const DEMOTE: &str = "/v1/replication/demote";
/// Writes of an old primary that were not carried over.
pub const DISCARDED: &str = "/v1/replication/discarded";
/// The digests of all members at one position.
pub const VERIFY: &str = "/v1/replication/verify";
/// The state digest.
pub const DIGEST: &str = "/v1/digest";
/// The whole state as NDJSON.
pub const SNAPSHOT: &str = "/v1/snapshot";

/// Longest key: 1 KiB.
pub const MAX_KEY_BYTES: usize = 1024;
/// Most operations of one batch.
pub const MAX_BATCH_OPERATIONS: usize = 1024;
/// Largest sum of keys and values in one batch: 4 MiB. It is one entry of the log, which members take whole.
pub const MAX_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Largest value: what a batch may have.
pub const MAX_VALUE_BYTES: usize = MAX_BATCH_BYTES;
/// Longest `Content-Type` and `Idempotency-Key`.
pub const MAX_NAME_BYTES: usize = 255;
/// Longest time to live: ten years.
pub const MAX_TTL_SECONDS: u64 = 10 * 366 * 24 * 3600;
/// Most keys on one page.
pub const MAX_PAGE: usize = 1000;
/// Keys on one page if `limit` is absent.
pub const DEFAULT_PAGE: usize = 100;

/// A place in a history, written `<epoch>:<index>`. Also the version of a key, hence its ETag,
/// and the session token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// Who wrote: at most one primary has an epoch.
    pub epoch: u64,
    /// Where in the log. The first entry is 1.
    pub index: u64,
}

/// Not `<epoch>:<index>`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a position is written <epoch>:<index>, such as 7:18342")]
pub struct InvalidPosition;

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl Position {
    /// What is displayed, without the machinery of formatting: every answer has a few.
    #[must_use]
    pub fn text(self) -> String {
        let (mut epoch, mut index) = (itoa::Buffer::new(), itoa::Buffer::new());
        [epoch.format(self.epoch), ":", index.format(self.index)].concat()
    }
}

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // `u64::from_str` takes a leading `+`, which no position has.
        let number = |part: &str| match part.bytes().all(|c| c.is_ascii_digit()) {
            true => part.parse().map_err(|_| InvalidPosition),
            false => Err(InvalidPosition),
        };
        let (epoch, index) = text.split_once(':').ok_or(InvalidPosition)?;
        Ok(Self { epoch: number(epoch)?, index: number(index)? })
    }
}

impl utoipa::PartialSchema for Position {
    fn schema() -> RefOr<Schema> {
        let text = ObjectBuilder::new().schema_type(Type::String).examples(["7:18342"]);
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

/// What has to be true before a write is answered.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum AckLevel {
    /// The primary has it on disk.
    Async,
    /// Besides, one replica has received it.
    Semi,
    /// A majority, the primary included, has it on disk.
    #[default]
    Quorum,
    /// Every member has it on disk.
    All,
}

impl AckLevel {
    /// As the wire spells it.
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

/// How current a read has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// Whatever the asked node has on disk.
    Eventual,
    /// At most `max_lag_ms` behind the primary, else the read is refused.
    Bounded,
    /// At least as new as the token in `x-session`.
    Session,
    /// The newest committed state: nothing that it shows can be lost.
    Strong,
}

impl Consistency {
    /// As the wire spells it.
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

/// What a node is in its replication group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Takes the writes.
    Primary,
    /// Follows the primary and serves reads.
    Replica,
}

impl Role {
    /// As the wire spells it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
        }
    }
}

/// The answer to a put, a delete or a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Written {
    /// Where the write stands in the history: the new version, also in `ETag` and `x-session`.
    pub version: Position,
    /// How many members confirmed it, the primary included; also in `x-acked-by`.
    pub acked_by: u32,
    /// The level that was asked for and reached.
    pub ack: AckLevel,
    /// Whether this repeats the answer to an earlier request with the same `Idempotency-Key`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replayed: bool,
}

/// `GET /v1/kv`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Page {
    /// In key order.
    pub items: Vec<Item>,
    /// Give this as `start` to read on; absent on the last page. A URL holds it as it is, encoded or not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The state the page was read from: all of it, at one position.
    pub position: Position,
}

/// One key as listed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Item {
    /// The key, percent-encoded as in its URL: put it behind `/v1/kv/` to read it.
    pub key: String,
    /// The version, also its ETag.
    pub version: Position,
    /// The value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value, if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The `Content-Type` it was written with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// When it goes, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
}

/// `POST /v1/batch`: if all of `if` holds, all of `operations` happens, as one entry of the log.
///
/// Keys are percent-encoded as in their URL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchRequest {
    /// Every one must hold, else 412 and nothing happens.
    #[serde(default, rename = "if", skip_serializing_if = "Vec::is_empty")]
    pub compares: Vec<Compare>,
    /// In order; of several on one key the last one stays. At most 1,024.
    pub operations: Vec<Operation>,
}

/// A condition on one key: it has either `version` or `exists`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "GivenCompare")]
pub struct Compare {
    /// Percent-encoded.
    pub key: String,
    /// What must be true of it.
    #[serde(flatten)]
    pub is: Condition,
}

/// A condition as it comes. A flattened enum would take the first that it finds and pass over the rest.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GivenCompare {
    key: String,
    #[serde(default, deserialize_with = "version_or_etag")]
    version: Option<Position>,
    exists: Option<bool>,
}

impl TryFrom<GivenCompare> for Compare {
    type Error = &'static str;

    fn try_from(given: GivenCompare) -> Result<Self, Self::Error> {
        let is = match (given.version, given.exists) {
            (Some(version), None) => Condition::Version(version),
            (None, Some(exists)) => Condition::Exists(exists),
            (Some(_), Some(_)) => {
                return Err(
                    "a condition has either `version`, which says that the key exists, or `exists`",
                );
            }
            (None, None) => return Err("a condition needs `version` or `exists`"),
        };
        Ok(Self { key: given.key, is })
    }
}

/// What must be true of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// It has exactly this version. An ETag will do, with its quotes.
    Version(Position),
    /// It exists (`true`) or does not (`false`).
    Exists(bool),
}

fn version_or_etag<'de, D: serde::Deserializer<'de>>(
    text: D,
) -> Result<Option<Position>, D::Error> {
    let text = std::borrow::Cow::<str>::deserialize(text)?;
    let version = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(&text);
    version.parse().map(Some).map_err(serde::de::Error::custom)
}

/// One change of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
pub enum Operation {
    /// Sets a key. One of `value` and `value_base64` is given.
    Put {
        /// Percent-encoded.
        key: String,
        /// The value as text.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        value: Option<String>,
        /// The value as base64.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        value_base64: Option<String>,
        /// What a read answers as `Content-Type`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        content_type: Option<String>,
        /// How long it stays; for ever if absent.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl_seconds: Option<u64>,
    },
    /// Removes a key. Removing what is not there is no error.
    Delete {
        /// Percent-encoded.
        key: String,
    },
}

/// One event of the change stream: one committed entry of the log, `id:` is its position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeEvent {
    /// Where it stands.
    pub position: Position,
    /// What it changed, all at once.
    pub changes: Vec<Change>,
}

/// What happened to one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Change {
    /// `put`, `delete` or `expire`.
    pub op: ChangeKind,
    /// Percent-encoded.
    pub key: String,
    /// A put's value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// A put's value, if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// A put's `Content-Type`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// When it will expire, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
}

/// The kinds of change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    /// A key was set.
    Put,
    /// A key was removed.
    Delete,
    /// A key's time was over.
    Expire,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_reads_what_it_writes_and_nothing_else() {
        let position = Position { epoch: 7, index: 18342 };
        assert_eq!(position.to_string().parse(), Ok(position));
        for bad in ["", ":", "7", "7:", ":7", "+7:1", "7:1:1", " 7:1", "7:-1", "7:1e3"] {
            assert_eq!(bad.parse::<Position>(), Err(InvalidPosition), "{bad}");
        }
    }

    #[test]
    fn a_batch_reads_as_documented() {
        let text = r#"{"if":[{"key":"a","version":"1:4"},{"key":"b","exists":false},{"key":"c","version":"\"1:4\""}],
            "operations":[{"op":"put","key":"a","value":"1","ttl_seconds":5},{"op":"delete","key":"b"}]}"#;
        let batch: BatchRequest = serde_json::from_str(text).unwrap();
        assert_eq!(batch.compares[0].is, Condition::Version(Position { epoch: 1, index: 4 }));
        assert_eq!(batch.compares[1].is, Condition::Exists(false));
        assert_eq!(batch.compares[2].is, batch.compares[0].is, "an ETag is a version");
        assert_eq!(batch.operations.len(), 2);
        let typo = r#"{"operations":[{"op":"put","key":"a","valeu":"1"}]}"#;
        assert!(serde_json::from_str::<BatchRequest>(typo).is_err());
        let again = serde_json::to_string(&batch).unwrap();
        assert_eq!(serde_json::from_str::<BatchRequest>(&again).unwrap(), batch);
    }

    #[test]
    fn a_condition_says_one_thing_and_nothing_that_is_passed_over() {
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
