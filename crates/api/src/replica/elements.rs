//! The elements of Redis hashes, lists, sets, sorted sets and streams.
//!
//! Like a value, each part of an element is a string if it is UTF-8, and is otherwise in the field
//! whose name ends in `_base64`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Change, Position};

/// Lists the elements of a collection or a stream, in pages.
pub const ELEMENTS: &str = "/v1/elements/{*key}";

/// The content type of an item or a change that omits the value of a collection or a stream. It has
/// the parameter `type`. No write accepts it, so a program that copies keys cannot lose the elements
/// without an error.
pub const ELEMENTS_CONTENT_TYPE: &str = "application/vnd.quartet.redis-elements";

/// The type of a key that has elements, by the name that Redis's `TYPE` reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum CollectionKind {
    /// Fields with values.
    #[default]
    Hash,
    /// Values in order.
    List,
    /// Distinct members.
    Set,
    /// Distinct members with scores.
    #[serde(rename = "zset")]
    SortedSet,
    /// Entries in the order of their IDs.
    Stream,
}

impl CollectionKind {
    const ALL: [Self; 5] = [Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    /// Returns the name that is used on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
        }
    }

    /// Returns the [`ELEMENTS_CONTENT_TYPE`] of this type.
    #[must_use]
    pub fn omitted_content_type(self) -> String {
        format!("{ELEMENTS_CONTENT_TYPE}; type={}", self.as_str())
    }

    /// Returns the type of a key whose value is omitted, or `None` for any other content type.
    #[must_use]
    pub fn of_omitted(content_type: &str) -> Option<Self> {
        let name = content_type.strip_prefix(ELEMENTS_CONTENT_TYPE)?.strip_prefix("; type=")?;
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }
}

/// One element. A hash has `field` and `value`, a list `index` and `value`, a set `member`, a sorted
/// set `member` and `score`, and a stream `id` and `fields`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Element {
    /// Position in a list, starting at 0. The change feed has it only if the change is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// ID of a stream entry, such as `1700000000000-0`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Field of a hash, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The field in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field_base64: Option<String>,
    /// Member of a set or a sorted set, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The member in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_base64: Option<String>,
    /// Value in a hash or a list, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// Score in a sorted set. It is a string because it can be `inf` or `-inf`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub score: Option<String>,
    /// Fields of a stream entry, in their order. A name can repeat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<EntryField>,
}

/// A field of a stream entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct EntryField {
    /// The name, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The name in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field_base64: Option<String>,
    /// The value, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
}

/// One page of the elements of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ElementsResponse {
    /// Type of the key.
    #[serde(rename = "type")]
    pub kind: CollectionKind,
    /// Number of elements in the whole collection.
    pub length: u64,
    /// Version of the key. Pages with the same version show the same state.
    pub version: Position,
    /// Expiry time in milliseconds since the Unix epoch; omitted if the key has no TTL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// The state of a stream; omitted for other types.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<StreamStatus>,
    /// The elements: those of a list by index, of a sorted set by score, of a stream by ID, and of a
    /// hash or a set in no particular order.
    pub elements: Vec<Element>,
    /// Present if more elements follow. Pass it as the query parameter `cursor` for the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The state of a stream besides its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StreamStatus {
    /// The highest ID that the stream has had.
    pub last_id: String,
    /// Number of consumer groups.
    pub group_count: u64,
    /// The first 100 consumer groups, by name. Only the first page lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<StreamGroup>,
}

/// A consumer group of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StreamGroup {
    /// The name, if it is valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The name in base64, if it is not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_base64: Option<String>,
    /// ID of the last entry that was delivered to the group.
    pub last_delivered_id: String,
    /// Number of consumers.
    pub consumers: u64,
    /// Number of entries that were delivered and are not acknowledged.
    pub pending: u64,
    /// Number of entries that were not delivered yet.
    pub lag: u64,
}

/// The key changes of one log entry: a `ChangeEvent` with the elements of large collections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct KeyChangeEvent {
    /// Log position of the entry. The change feed also uses it as the SSE event ID.
    pub position: Position,
    /// The changes, which were applied atomically in this order.
    pub changes: Vec<KeyChange>,
}

impl KeyChangeEvent {
    /// Creates an event.
    #[must_use]
    pub const fn new(position: Position, changes: Vec<KeyChange>) -> Self {
        Self { position, changes }
    }
}

/// A change to one key, with its changed elements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct KeyChange {
    /// The kind of change and the key.
    #[serde(flatten)]
    pub change: Change,
    /// Present if the change is a put of a large collection or a stream, which may then have no value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<CollectionChange>,
}

impl KeyChange {
    /// Creates a change.
    #[must_use]
    pub const fn new(change: Change, collection: Option<CollectionChange>) -> Self {
        Self { change, collection }
    }
}

/// The net effect of one log entry on the elements of a large collection or a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CollectionChange {
    /// Type of the key.
    #[serde(rename = "type")]
    pub kind: CollectionKind,
    /// Number of elements after the change.
    pub length: u64,
    /// True if the earlier content of the key no longer counts; otherwise omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
    /// True if `replaced`, `written` and `removed` describe the whole change. If it is false, read the
    /// elements again. For a list or a stream, it is true only together with `replaced`.
    pub complete: bool,
    /// True if elements were left out to limit the size of the event; otherwise omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// The elements that were added or overwritten.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub written: Vec<Element>,
    /// The elements that no longer exist, each with only its field or member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<Element>,
}

#[cfg(test)]
mod tests {
    use super::super::{ChangeEvent, ChangeKind};
    use super::*;

    #[test]
    fn omitted_content_type_names_its_kind() {
        for kind in CollectionKind::ALL {
            assert_eq!(CollectionKind::of_omitted(&kind.omitted_content_type()), Some(kind));
            assert_eq!(serde_json::to_value(kind).unwrap(), kind.as_str());
        }
        assert_eq!(CollectionKind::of_omitted("application/vnd.quartet.redis-list"), None);
    }

    #[test]
    fn event_with_elements_parses_as_released_event() {
        let text = r#"{"position":"1:7","changes":[{"op":"put","key":"tags","collection":
            {"type":"set","length":200,"complete":true,"written":[{"member":"red"}]}}]}"#;
        let event: KeyChangeEvent = serde_json::from_str(text).unwrap();
        let collection = event.changes[0].collection.as_ref().unwrap();
        assert_eq!(collection.written[0].member.as_deref(), Some("red"));

        let released: ChangeEvent = serde_json::from_str(text).unwrap();
        assert_eq!(released.changes[0].op, ChangeKind::Put);
        assert_eq!(released.changes[0], event.changes[0].change);
    }
}
