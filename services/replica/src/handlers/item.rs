//! The JSON form of records, shared by listings, snapshots and the change feed.

use api::replica::Item;
use chassis::clock_file::Skew;
use replication::command::Record;
use replication::slots::GroupTag;

use super::input;
use crate::encoding::to_wire;
use crate::replica::collections::is_omitted;

/// Converts a record to a list item.
pub(super) fn item(key: &[u8], record: &Record, tag: Option<GroupTag>) -> Item {
    let (value, value_base64) = text_or_base64(&record.value);
    Item {
        key: input::encode(key.get(1..).unwrap_or_default()),
        version: to_wire(tag.map_or(record.version, |tag| tag.put(record.version))),
        value,
        value_base64,
        content_type: record.content_type.clone(),
        expires_at_ms: record.expires_at_ms,
    }
}

/// Converts a record that a listing or a read of several keys has returned.
pub(super) fn listed_item(key: &[u8], record: &Record, tag: Option<GroupTag>) -> Item {
    let item = item(key, record, tag);
    if is_omitted(record) { Item { value: None, ..item } } else { item }
}

/// Converts a record's expiry from group time to wall-clock time.
pub(super) fn in_wall_time(record: Record, skew: Skew) -> Record {
    Record { expires_at_ms: record.expires_at_ms.map(|at| skew.to_wall(at)), ..record }
}

/// Encodes a value for JSON: as text if it is UTF-8 of up to 4 MiB, and otherwise as base64.
pub(super) fn text_or_base64(value: &[u8]) -> (Option<String>, Option<String>) {
    use base64::Engine as _;
    match crate::encoding::json_text(value) {
        Some(text) => (Some(text.to_owned()), None),
        None => (None, Some(base64::engine::general_purpose::STANDARD.encode(value))),
    }
}
