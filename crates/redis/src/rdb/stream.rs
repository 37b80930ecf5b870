//! A stream in the RDB format.
//!
//! The entries are in nodes, each of which is a base id and a listpack. The listpack starts with the
//! numbers of its live and deleted entries and with field names that its entries may share.

use std::collections::BTreeMap;

use bytes::{BufMut as _, Bytes};

use super::listpack::{self, Listpack};
use super::reader::Reader;
use super::{are_distinct, malformed, write_number, write_string};
use crate::collections::stream::{Counters, GroupOffset, StreamEntry, StreamId};
use crate::error::Result;
use crate::number::parse_integer;

/// The default of Redis.
const NODE_ENTRIES: usize = 100;
/// The flags of an entry.
const DELETED: i64 = 1;
const SHARES_NAMES: i64 = 2;
/// The items of an entry besides its fields: the flags, two for the id, and the number of fields.
const ENTRY_HEADER_ITEMS: usize = 4;
const UNKNOWN_ENTRIES_READ: u64 = u64::MAX;
const NEVER_ACTIVE: i64 = -1;

/// The versions of the format, oldest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Format {
    First,
    /// Redis 7.0 added the counters from which it computes the lag of a group.
    WithCounters,
    /// Redis 7.2 added the time of each consumer's last delivery.
    WithActiveTimes,
}

/// A whole stream. Its times are by the wall clock.
pub(crate) struct StreamValue {
    pub(crate) entries: Vec<StreamEntry>,
    pub(crate) counters: Counters,
    pub(crate) groups: Vec<GroupValue>,
}

pub(crate) struct GroupValue {
    pub(crate) name: Bytes,
    pub(crate) offset: GroupOffset,
    pub(crate) consumers: Vec<ConsumerValue>,
}

pub(crate) struct ConsumerValue {
    pub(crate) name: Bytes,
    pub(crate) seen_ms: i64,
    pub(crate) active_ms: Option<i64>,
    pub(crate) pending: Vec<PendingValue>,
}

#[derive(Clone, Copy)]
pub(crate) struct PendingValue {
    pub(crate) id: StreamId,
    pub(crate) delivered_ms: i64,
    pub(crate) deliveries: u64,
}

impl StreamValue {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        write_number(self.entries.len().div_ceil(NODE_ENTRIES) as u64, out);
        for entries in self.entries.chunks(NODE_ENTRIES) {
            write_string(&<[u8; 16]>::from(entries[0].id), out);
            write_string(&encode_node(entries), out);
        }
        write_number(self.entries.len() as u64, out);
        write_id(self.counters.last_id, out);
        write_id(self.entries.first().map_or(StreamId::ZERO, |entry| entry.id), out);
        write_id(self.counters.max_deleted_id, out);
        write_number(self.counters.entries_added, out);
        write_number(self.groups.len() as u64, out);
        for group in &self.groups {
            group.encode(out);
        }
    }

    pub(super) fn read(reader: &mut Reader, format: Format) -> Result<Self> {
        let entries: Vec<StreamEntry> = reader.repeat(read_node)?.into_iter().flatten().collect();
        let len = reader.number()?;
        if len != entries.len() as u64 {
            return Err(malformed());
        }
        let last_id = read_id(reader)?;
        let mut counters = Counters { last_id, max_deleted_id: StreamId::ZERO, entries_added: len };
        if format >= Format::WithCounters {
            let _first_id = read_id(reader)?;
            counters.max_deleted_id = read_id(reader)?;
            counters.entries_added = reader.number()?;
        }
        let groups = reader.repeat(|reader| GroupValue::read(reader, format))?;
        Ok(Self { entries, counters, groups })
    }

    pub(super) fn is_valid(&self) -> bool {
        let ids = std::iter::once(StreamId::ZERO).chain(self.entries.iter().map(|entry| entry.id));
        let has_distinct_consumers = |group: &GroupValue| {
            are_distinct(group.consumers.iter().map(|consumer| &consumer.name))
        };
        ids.is_sorted_by(|earlier, later| earlier < later)
            && self.entries.last().is_none_or(|entry| entry.id <= self.counters.last_id)
            && self.counters.entries_added >= self.entries.len() as u64
            && i64::try_from(self.counters.entries_added).is_ok()
            && are_distinct(self.groups.iter().map(|group| &group.name))
            && self.groups.iter().all(has_distinct_consumers)
    }
}

impl GroupValue {
    fn encode(&self, out: &mut Vec<u8>) {
        write_string(&self.name, out);
        write_id(self.offset.last_delivered_id, out);
        write_number(self.offset.entries_read.unwrap_or(UNKNOWN_ENTRIES_READ), out);
        let all_pending = self.consumers.iter().flat_map(|consumer| &consumer.pending);
        write_number(all_pending.clone().count() as u64, out);
        for pending in all_pending {
            out.put_slice(&<[u8; 16]>::from(pending.id));
            out.put_i64_le(pending.delivered_ms);
            write_number(pending.deliveries, out);
        }
        write_number(self.consumers.len() as u64, out);
        for consumer in &self.consumers {
            write_string(&consumer.name, out);
            out.put_i64_le(consumer.seen_ms);
            out.put_i64_le(consumer.active_ms.unwrap_or(NEVER_ACTIVE));
            write_number(consumer.pending.len() as u64, out);
            for pending in &consumer.pending {
                out.put_slice(&<[u8; 16]>::from(pending.id));
            }
        }
    }

    fn read(reader: &mut Reader, format: Format) -> Result<Self> {
        let name = reader.element()?;
        let mut offset = GroupOffset { last_delivered_id: read_id(reader)?, entries_read: None };
        if format >= Format::WithCounters {
            offset.entries_read =
                Some(reader.number()?).filter(|count| i64::try_from(*count).is_ok());
        }
        let all_pending = reader.repeat(read_pending)?;
        let mut unassigned = all_pending.into_iter().map(|pending| (pending.id, pending)).collect();
        let consumers =
            reader.repeat(|reader| ConsumerValue::read(reader, format, &mut unassigned))?;
        if unassigned.is_empty() { Ok(Self { name, offset, consumers }) } else { Err(malformed()) }
    }
}

impl ConsumerValue {
    /// Takes the consumer's entries from the pending entries of its group.
    fn read(
        reader: &mut Reader,
        format: Format,
        unassigned: &mut BTreeMap<StreamId, PendingValue>,
    ) -> Result<Self> {
        let name = reader.element()?;
        let seen_ms = i64::from_le_bytes(reader.array()?);
        let active_ms = if format >= Format::WithActiveTimes {
            i64::from_le_bytes(reader.array()?)
        } else {
            seen_ms
        };
        let pending = reader.repeat(|reader| {
            unassigned.remove(&StreamId::from(reader.array()?)).ok_or_else(malformed)
        })?;
        let active_ms = (active_ms != NEVER_ACTIVE).then_some(active_ms);
        Ok(Self { name, seen_ms, active_ms, pending })
    }
}

fn read_pending(reader: &mut Reader) -> Result<PendingValue> {
    let id = StreamId::from(reader.array()?);
    let delivered_ms = i64::from_le_bytes(reader.array()?);
    Ok(PendingValue { id, delivered_ms, deliveries: reader.number()? })
}

fn write_id(id: StreamId, out: &mut Vec<u8>) {
    write_number(id.ms, out);
    write_number(id.sequence, out);
}

fn read_id(reader: &mut Reader) -> Result<StreamId> {
    let ms = reader.number()?;
    Ok(StreamId { ms, sequence: reader.number()? })
}

/// Encodes a node without deleted entries and without shared names.
fn encode_node(entries: &[StreamEntry]) -> Vec<u8> {
    let base = entries[0].id;
    let mut node = Listpack::default();
    let deleted_entries = 0;
    let shared_names = 0;
    let end_of_names = 0;
    for number in [entries.len() as i64, deleted_entries, shared_names, end_of_names] {
        node.push_integer(number);
    }
    for entry in entries {
        let flags = 0;
        node.push_integer(flags);
        node.push_integer(entry.id.ms.wrapping_sub(base.ms).cast_signed());
        node.push_integer(entry.id.sequence.wrapping_sub(base.sequence).cast_signed());
        node.push_integer((entry.fields.len() / 2) as i64);
        for field in &entry.fields {
            node.push_string(field);
        }
        node.push_integer((ENTRY_HEADER_ITEMS + entry.fields.len()) as i64);
    }
    node.finish()
}

/// The unread items of a node.
struct NodeItems<'a>(&'a [Bytes]);

impl<'a> NodeItems<'a> {
    fn integer(&mut self) -> Result<i64> {
        self.0.split_off_first().and_then(|item| parse_integer(item)).ok_or_else(malformed)
    }

    fn take(&mut self, count: usize) -> Result<&'a [Bytes]> {
        self.0.split_off(..count).ok_or_else(malformed)
    }

    /// Reads a count, and then that many groups of `width` items.
    fn counted(&mut self, width: usize) -> Result<&'a [Bytes]> {
        let count = usize::try_from(self.integer()?).map_err(|_| malformed())?;
        self.take(count.saturating_mul(width))
    }
}

/// Returns the live entries of a node.
fn read_node(reader: &mut Reader) -> Result<Vec<StreamEntry>> {
    let base: [u8; 16] = reader.string()?[..].try_into().map_err(|_| malformed())?;
    let base = StreamId::from(base);
    let node = listpack::read(reader)?;
    let mut items = NodeItems(&node);
    let _entry_counts = items.take(2)?;
    let shared_names = items.counted(1)?;
    let _end_of_names = items.integer()?;

    let mut entries = Vec::new();
    while !items.0.is_empty() {
        let flags = items.integer()?;
        let ms = base.ms.wrapping_add_signed(items.integer()?);
        let sequence = base.sequence.wrapping_add_signed(items.integer()?);
        let mut fields = Vec::new();
        if flags & SHARES_NAMES == 0 {
            fields.extend_from_slice(items.counted(2)?);
        } else {
            for (name, value) in shared_names.iter().zip(items.take(shared_names.len())?) {
                reader.count(name)?;
                fields.extend([name.clone(), value.clone()]);
            }
        }
        let _item_count = items.integer()?;
        if fields.is_empty() {
            return Err(malformed());
        }
        if flags & DELETED == 0 {
            entries.push(StreamEntry { id: StreamId { ms, sequence }, fields });
        }
    }
    Ok(entries)
}
