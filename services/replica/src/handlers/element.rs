//! The JSON form of the elements of Redis collections and streams.

use api::replica::{
    CollectionChange, CollectionKind, Element, EntryField, StreamGroup, StreamStatus,
};
use bytes::Bytes;
use redis::inspect;

use super::item::text_or_base64;

/// Returns the type whose name `TYPE` reports.
pub(super) fn collection_kind(type_name: &str) -> Option<CollectionKind> {
    match type_name {
        "hash" => Some(CollectionKind::Hash),
        "list" => Some(CollectionKind::List),
        "set" => Some(CollectionKind::Set),
        "zset" => Some(CollectionKind::SortedSet),
        "stream" => Some(CollectionKind::Stream),
        _ => None,
    }
}

pub(super) fn elements(elements: Vec<inspect::Element>) -> Vec<Element> {
    elements.into_iter().map(element).collect()
}

fn element(stored: inspect::Element) -> Element {
    let encode = |part: Option<Bytes>| part.as_deref().map(text_or_base64).unwrap_or_default();
    let mut element = Element::default();
    element.index = stored.index.map(|index| index as u64);
    element.id = stored.id;
    (element.field, element.field_base64) = encode(stored.field);
    (element.member, element.member_base64) = encode(stored.member);
    (element.value, element.value_base64) = encode(stored.value);
    element.score = stored.score;
    for (name, value) in stored.fields {
        let mut field = EntryField::default();
        (field.field, field.field_base64) = text_or_base64(&name);
        (field.value, field.value_base64) = text_or_base64(&value);
        element.fields.push(field);
    }
    element
}

pub(super) fn stream_status(summary: inspect::StreamSummary) -> StreamStatus {
    let mut status = StreamStatus::default();
    status.last_id = summary.last_id;
    status.group_count = summary.group_count as u64;
    for stored in summary.groups {
        let mut group = StreamGroup::default();
        (group.name, group.name_base64) = text_or_base64(&stored.name);
        group.last_delivered_id = stored.last_delivered_id;
        group.consumers = stored.consumers as u64;
        group.pending = stored.pending as u64;
        group.lag = stored.lag as u64;
        status.groups.push(group);
    }
    status
}

/// Returns the changes of the collection whose header an entry puts, unless this version cannot read it.
pub(super) fn collection_change(
    entry: &mut inspect::EntryChanges,
    header_type: &str,
    header: &Bytes,
) -> Option<CollectionChange> {
    let changes = entry.of_header(header_type, header).ok()?;
    let mut change = CollectionChange::default();
    change.kind = collection_kind(inspect::header_type_name(header_type)?)?;
    change.length = changes.length as u64;
    change.replaced = changes.is_replaced;
    change.complete = changes.is_complete;
    change.truncated = changes.is_truncated;
    change.written = elements(changes.written);
    change.removed = elements(changes.removed);
    Some(change)
}
