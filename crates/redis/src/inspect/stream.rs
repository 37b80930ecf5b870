//! The entries and the consumer groups of a stream.

use bytes::Bytes;

use super::Element;
use super::changes::RecordChange;
use super::page::{Cursor, PageBuilder, PageError};
use crate::collections::corrupt;
use crate::collections::stream::{Direction, Stream, StreamEntry, StreamId};
use crate::error::Result;
use crate::keyspace::Keyspace;

/// The number of consumer groups that the first page of a stream lists.
const MAX_LISTED_GROUPS: usize = 100;

/// The state of a stream besides its entries.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamSummary {
    pub last_id: String,
    pub group_count: usize,
    /// The first groups by name. It is empty on all pages but the first.
    pub groups: Vec<GroupSummary>,
}

/// A consumer group.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupSummary {
    pub name: Bytes,
    pub last_delivered_id: String,
    pub consumers: usize,
    pub pending: usize,
    /// The number of entries after the last delivered one. Unlike the lag in `XINFO GROUPS`, it is also
    /// known after a deletion.
    pub lag: usize,
}

fn element(entry: &StreamEntry) -> Element {
    let (pairs, _) = entry.fields.as_chunks();
    let fields = pairs.iter().map(|[field, value]| (field.clone(), value.clone())).collect();
    Element { id: Some(entry.id.to_string()), fields, ..Element::default() }
}

pub(super) fn read_entries(
    keyspace: &mut Keyspace<'_>,
    name: &Bytes,
    cursor: Option<&Cursor>,
    builder: &mut PageBuilder,
) -> Result<(), PageError> {
    let mut stream = Stream::open(keyspace, name)?.ok_or(PageError::NotCollection)?;
    let start = match cursor {
        None => 0,
        Some(&Cursor::StreamId(ms, sequence)) => {
            stream.entries.rank_after(keyspace, StreamId { ms, sequence })?
        }
        Some(_) => return Err(PageError::InvalidCursor),
    };
    let length = stream.entries.len();
    let positions = start..length.min(start + builder.limits.elements);
    let entries =
        stream.entries.read(keyspace, positions, Direction::OldestFirst, builder.limits.bytes)?;
    if let Some(last) = entries.last().filter(|_| start + entries.len() < length) {
        builder.continue_at(&Cursor::StreamId(last.id.ms, last.id.sequence));
    }
    for entry in &entries {
        builder.push(element(entry));
    }
    builder.page.length = length;
    builder.page.stream = Some(StreamSummary {
        last_id: stream.counters.last_id.to_string(),
        group_count: stream.group_count()?,
        groups: if cursor.is_none() { read_groups(keyspace, &mut stream)? } else { Vec::new() },
    });
    Ok(())
}

fn read_groups(keyspace: &mut Keyspace<'_>, stream: &mut Stream) -> Result<Vec<GroupSummary>> {
    let mut groups = Vec::new();
    for name in stream.first_group_names(keyspace, MAX_LISTED_GROUPS)? {
        let group = stream.group(keyspace, &name)?.ok_or_else(corrupt)?;
        let last_delivered_id = group.offset.last_delivered_id;
        let delivered = stream.entries.rank_after(keyspace, last_delivered_id)?;
        groups.push(GroupSummary {
            name,
            last_delivered_id: last_delivered_id.to_string(),
            consumers: group.consumer_count(),
            pending: group.pending.len(),
            lag: stream.entries.len() - delivered,
        });
    }
    Ok(groups)
}

pub(super) fn decode_change(subkey: &[u8], value: Option<Bytes>) -> Result<RecordChange> {
    Ok(match value {
        _ if !StreamEntry::is_subkey(subkey) => RecordChange::Other,
        Some(stored) => RecordChange::Written(element(&StreamEntry::decode(&stored)?)),
        None => RecordChange::RemovedUnnamed,
    })
}
