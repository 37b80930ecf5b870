//! Log compaction: the message index of a partition that keeps the latest message of each key.
//!
//! Every message has its own index entry, so any of them can be removed without changing other
//! offsets. A superseded message is removed after [`SUPERSEDED_MS`], so readers that lag less see
//! every change. A tombstone (a message with an empty body) supersedes the key's earlier messages
//! and is itself removed after [`TOMBSTONE_MS`].
//!
//! A message takes about 200 bytes of memory regardless of its key length, as `tests/keys.rs`
//! measures.
//!
//! **Invariant:** removals depend only on the retained messages and the log's time, so a replica
//! that started from a snapshot removes the same messages as the others.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};

use consensus::Index;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::blocks::Blocks;
use crate::bits::Bits;
use crate::config::Retention;
use crate::frame::RecordSize;
use crate::ids::{Millis, Offset};
use crate::sparse::{DeadBytes, Details, Location, MessageLocations, MovedMessage};

/// The time for which a superseded message is retained.
pub const SUPERSEDED_MS: u64 = 60_000;
/// Maximum number of superseded messages. Beyond it, the oldest are removed early.
pub const MAX_SUPERSEDED: usize = 1 << 16;
/// The time for which a tombstone is retained. A reader that starts at the earliest offset must
/// reach it within this time.
pub const TOMBSTONE_MS: u64 = 86_400_000;
/// Maximum number of keys per partition.
pub const MAX_KEYS: usize = 1_000_000;

/// Maximum number of removals per log entry, which bounds the delay of later entries.
const MAX_REMOVALS_PER_ENTRY: usize = 10_000;
/// Extra delay of removals in an idle partition, so that one trim removes many messages.
const IDLE_TRIM_DELAY_MS: u64 = 10_000;

/// 16 bytes of a cryptographic hash of a message key. The hash function must never change. Keys
/// with the same hash are treated as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key(pub [u8; 16]);

/// A message in a publish to a compacted partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedRecord {
    /// The hash of its key.
    pub key: Key,
    /// The lengths of its record. An empty body marks a tombstone.
    pub size: RecordSize,
}

/// A retained message and its location in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedRecord {
    /// The log entry that holds it.
    pub index: Index,
    /// The publish time.
    pub at_ms: Millis,
    /// The hash of its key.
    pub key: Key,
    /// The byte offset of its record in the entry.
    pub at: u32,
    /// The record's lengths.
    pub size: RecordSize,
}

/// The reason for which a message leaves a compacted partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// It is superseded, or it is an old tombstone.
    Compaction,
    /// The topic's age or size limit.
    Retention,
}

/// The part of the index that a snapshot stores.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Messages {
    next: u64,
    by_offset: OrdMap<u64, RetainedRecord>,
    /// The removed messages in the entries that hold live ones. The snapshot's trailer stores them.
    #[serde(skip)]
    pub(crate) dead_bytes: DeadBytes,
}

impl Messages {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_offset.is_empty()
    }
}

/// The message index of a compacted partition.
#[derive(Clone, Debug, Default)]
pub struct Keyed {
    messages: Messages,
    // The remaining fields are derived from `messages`.
    bytes: u64,
    /// The offset of the latest message of each key.
    newest: BTreeMap<Key, u64>,
    /// The superseded messages, oldest first. May include removed ones.
    superseded: VecDeque<PendingRemoval>,
    /// The tombstones, oldest first. May include removed ones.
    tombstones: VecDeque<PendingRemoval>,
    /// The log entries that hold a message.
    live: Bits,
    blocks: Blocks,
}

/// A message that compaction removes after a delay.
#[derive(Clone, Copy, Debug)]
struct PendingRemoval {
    /// The time at which the message was superseded, or at which the tombstone was published.
    since: Millis,
    offset: u64,
}

impl From<Messages> for Keyed {
    fn from(messages: Messages) -> Self {
        let mut keyed = Self { messages, ..Self::default() };
        let by_offset = keyed.messages.by_offset.clone();
        for (offset, record) in &by_offset {
            keyed.track(*offset, record);
        }
        keyed
    }
}

impl Keyed {
    /// Returns the number of retained messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.messages.by_offset.len()
    }

    /// Returns true if there are no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.by_offset.is_empty()
    }

    /// Bytes of all messages.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Offset of the oldest message.
    #[must_use]
    pub fn earliest(&self) -> Offset {
        Offset(self.at_or_after(0))
    }

    /// Offset of the next message.
    #[must_use]
    pub fn next(&self) -> Offset {
        Offset(self.messages.next)
    }

    /// The messages from this offset on.
    pub fn from(&self, offset: Offset) -> impl Iterator<Item = (Offset, &RetainedRecord)> + '_ {
        self.messages.by_offset.range(offset.0..).map(|(offset, record)| (Offset(*offset), record))
    }

    /// The message at this offset.
    #[must_use]
    pub fn get(&self, offset: Offset) -> Option<&RetainedRecord> {
        self.messages.by_offset.get(&offset.0)
    }

    /// Returns the publish time of the last message, if that is a tombstone.
    #[must_use]
    pub fn last_tombstone_ms(&self) -> Option<Millis> {
        let (_, last) = self.messages.by_offset.get_max()?;
        (last.size.body == 0).then_some(last.at_ms)
    }

    /// Returns the offset of the first message published at or after `time`.
    #[must_use]
    pub fn since(&self, time: Millis) -> Offset {
        let mut low = 0;
        let mut high = self.messages.next;
        while low < high {
            let middle = low + (high - low) / 2;
            match self.messages.by_offset.get_next(&middle) {
                Some((offset, record)) if record.at_ms < time => low = offset + 1,
                _ => high = middle,
            }
        }
        Offset(self.at_or_after(low))
    }

    /// Returns the first retained offset at or after `offset`, or the end offset.
    pub(crate) fn at_or_after(&self, offset: u64) -> u64 {
        self.messages.by_offset.get_next(&offset).map_or(self.messages.next, |(offset, _)| *offset)
    }

    /// Returns the last retained offset below `offset`.
    pub(crate) fn before(&self, offset: u64) -> Option<u64> {
        self.messages.by_offset.get_prev(&offset.checked_sub(1)?).map(|(offset, _)| *offset)
    }

    /// Counts the messages in a range of offsets.
    pub(crate) fn count(&self, offsets: Range<u64>) -> u64 {
        self.blocks.count(offsets, |part| {
            let messages = self.from(Offset(part.start));
            messages.take_while(|(offset, _)| offset.0 < part.end).count() as u64
        })
    }

    pub(crate) fn dead_bytes(&self) -> &DeadBytes {
        &self.messages.dead_bytes
    }

    /// Sets the dead bytes after a restore, or estimates them if the snapshot has none.
    pub(crate) fn restore_dead_bytes(&mut self, stored: Option<DeadBytes>) {
        let estimate = || self.estimate_dead_bytes(self.messages.next);
        self.messages.dead_bytes = stored.unwrap_or_else(estimate);
    }

    /// Moves messages to the records that start at byte `at` of the entry `index`.
    pub(crate) fn relocate(&mut self, messages: &[MovedMessage], index: Index, at: usize) {
        let destinations = self.destinations(messages, index, at);
        destinations.account(&mut self.messages.dead_bytes);
        for released in &destinations.released {
            self.live.remove(released.0);
        }
        for location in &destinations.moved {
            let record = self.messages.by_offset.get_mut(&location.id);
            let record = record.expect("only live messages move");
            record.index = location.index;
            record.at = location.at;
            self.live.insert(location.index.0);
        }
    }

    pub(crate) fn retained(&self) -> Vec<RangeInclusive<Index>> {
        let ranges = self.live.ranges().into_iter();
        ranges.map(|range| Index(*range.start())..=Index(*range.end())).collect()
    }

    pub(crate) fn messages(&self) -> Messages {
        self.messages.clone()
    }

    /// Continues at `next`, which is not below the current one.
    pub(crate) fn skip_to(&mut self, next: Offset) {
        self.messages.next = next.0;
    }

    /// Returns true if appending `records` stays within [`MAX_KEYS`].
    pub(crate) fn is_within_key_limit(&self, records: &[KeyedRecord]) -> bool {
        let is_new = |record: &&KeyedRecord| !self.newest.contains_key(&record.key);
        self.newest.len() + records.iter().filter(is_new).count() <= MAX_KEYS
    }

    /// Indexes the records that start at byte `at` of entry `index`. Returns the first offset.
    pub(crate) fn append(
        &mut self,
        index: Index,
        mut at: usize,
        records: &[KeyedRecord],
        now: Millis,
    ) -> Offset {
        let first = self.next();
        for KeyedRecord { key, size } in records {
            let position = u32::try_from(at).expect("entries are far below 4 GiB");
            let record = RetainedRecord { index, at_ms: now, key: *key, at: position, size: *size };
            self.track(self.messages.next, &record);
            self.messages.by_offset.insert(self.messages.next, record);
            self.messages.next += 1;
            at += usize::try_from(size.total()).expect("a record fits into an entry");
        }
        first
    }

    /// Removes a bounded number of due messages. Returns their offsets and reasons.
    pub(crate) fn take_due(&mut self, now: Millis, retention: Retention) -> Vec<(u64, Removal)> {
        std::iter::from_fn(|| self.take_one(now, retention)).take(MAX_REMOVALS_PER_ENTRY).collect()
    }

    /// Removes a bounded number of the messages below `offset`, oldest first. Returns their offsets.
    pub(crate) fn take_before(&mut self, offset: Offset) -> Vec<u64> {
        let below = self.messages.by_offset.range(..offset.0).map(|(offset, _)| *offset);
        let removed: Vec<_> = below.take(MAX_REMOVALS_PER_ENTRY).collect();
        for offset in &removed {
            self.remove(*offset);
        }
        removed
    }

    /// Returns the time at which an idle partition needs a trim.
    pub(crate) fn next_due(&self, retention: Retention) -> Option<Millis> {
        if retention.bytes.is_some_and(|max| self.bytes > max) {
            return Some(0);
        }
        let is_retained = |removal: &&PendingRemoval| self.get(Offset(removal.offset)).is_some();
        let superseded = self.superseded.iter().find(is_retained);
        let superseded = superseded.map(|removal| removal.since + SUPERSEDED_MS);
        let tombstone = self.tombstones.iter().find(is_retained);
        let tombstone = tombstone.map(|removal| removal.since + TOMBSTONE_MS);
        let oldest = self.messages.by_offset.get_min().map(|(_, record)| record.at_ms);
        let expires = oldest.zip(retention.age_ms).map(|(at, age)| at.saturating_add(age));
        let due = [superseded, tombstone, expires].into_iter().flatten().min()?;
        Some(due.saturating_add(IDLE_TRIM_DELAY_MS))
    }

    /// Adds a message to the derived fields.
    fn track(&mut self, offset: u64, record: &RetainedRecord) {
        if let Some(older) = self.newest.insert(record.key, offset) {
            self.superseded.push_back(PendingRemoval { since: record.at_ms, offset: older });
        }
        if record.size.body == 0 {
            self.tombstones.push_back(PendingRemoval { since: record.at_ms, offset });
        }
        self.bytes += record.size.total();
        self.live.insert(record.index.0);
        self.blocks.push(offset);
    }

    /// Removes the next due message: a superseded one, an old tombstone, or else the oldest one if
    /// it exceeds the retention limits.
    fn take_one(&mut self, now: Millis, retention: Retention) -> Option<(u64, Removal)> {
        while let Some(&PendingRemoval { since, offset }) = self.superseded.front() {
            // Every message is either the latest of its key or in `superseded`.
            let is_full = self.len() - self.newest.len() > MAX_SUPERSEDED;
            if self.get(Offset(offset)).is_some() && !is_full && now < since + SUPERSEDED_MS {
                break;
            }
            self.superseded.pop_front();
            if self.remove(offset) {
                return Some((offset, Removal::Compaction));
            }
        }
        // The messages that a tombstone superseded are already removed, so none reappears.
        while let Some(&PendingRemoval { since, offset }) = self.tombstones.front() {
            if self.get(Offset(offset)).is_some() && now < since + TOMBSTONE_MS {
                break;
            }
            self.tombstones.pop_front();
            if self.remove(offset) {
                return Some((offset, Removal::Compaction));
            }
        }
        let &(oldest, record) = self.messages.by_offset.get_min()?;
        let is_old = retention.age_ms.is_some_and(|age| record.at_ms < now.saturating_sub(age));
        let is_over_limit = retention.bytes.is_some_and(|max| self.bytes > max);
        let is_newest = self.newest.get(&record.key) == Some(&oldest);
        let reason = if is_newest { Removal::Retention } else { Removal::Compaction };
        if !is_old && !is_over_limit {
            return None;
        }
        let was_retained = self.remove(oldest);
        was_retained.then_some((oldest, reason))
    }

    /// Removes a message. Returns false if it was already removed.
    pub(crate) fn remove(&mut self, offset: u64) -> bool {
        let by_offset = &mut self.messages.by_offset;
        let Some(record) = by_offset.remove(&offset) else { return false };
        // Messages of the same entry have neighboring offsets.
        let before = by_offset.get_prev(&offset);
        let after = by_offset.get_next(&offset);
        let mut neighbors = [before, after].into_iter().flatten();
        let is_entry_in_use = neighbors.any(|(_, neighbor)| neighbor.index == record.index);
        if is_entry_in_use {
            self.messages.dead_bytes.add(record.index, offset, record.size.total());
        } else {
            self.live.remove(record.index.0);
            self.messages.dead_bytes.release(record.index);
        }
        self.blocks.remove(offset);
        if self.newest.get(&record.key) == Some(&offset) {
            self.newest.remove(&record.key);
        }
        self.bytes -= record.size.total();
        true
    }
}

impl MessageLocations for Keyed {
    const MIN_COMMAND_BYTES: u64 = 18;

    fn locations_from(&self, id: u64) -> impl Iterator<Item = Location> {
        self.messages.by_offset.range(id..).map(location)
    }

    fn locations_before(&self, id: u64) -> impl Iterator<Item = Location> {
        let before = |id: u64| self.messages.by_offset.get_prev(&id.checked_sub(1)?).map(location);
        std::iter::successors(before(id), move |later| before(later.id))
    }

    fn details(&self, id: u64) -> Details {
        let record = self.get(Offset(id));
        record.map_or(Details::None, |record| Details::Keyed {
            at_ms: record.at_ms,
            key: record.key.0,
        })
    }
}

fn location((offset, record): (&u64, &RetainedRecord)) -> Location {
    Location { id: *offset, index: record.index, at: record.at, size: record.size }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::Kept;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_limit_rejects_only_new_keys() {
        let key = |number: usize| Key((number as u128).to_be_bytes());
        let newest = (0..MAX_KEYS - 1).map(|number| (key(number), 0)).collect();
        let keyed = Keyed { newest, ..Keyed::default() };
        let records = |numbers: &[usize]| -> Vec<KeyedRecord> {
            let record = |number: &usize| KeyedRecord { key: key(*number), ..BLANK };
            numbers.iter().map(record).collect()
        };
        assert!(keyed.is_within_key_limit(&records(&[1, MAX_KEYS, 2])));
        assert!(!keyed.is_within_key_limit(&records(&[MAX_KEYS, MAX_KEYS + 1])));
    }

    #[test]
    fn since_finds_first_message_at_or_after_time() {
        let mut keyed = Keyed::default();
        for number in 0..20_u8 {
            let record = KeyedRecord { key: Key([number % 10; 16]), ..BLANK };
            keyed.append(Index(u64::from(number) + 1), 0, &[record], u64::from(number) * 10);
        }
        keyed.take_due(SUPERSEDED_MS + 150, Retention::default());
        // Offsets 0 to 5 are removed: they were superseded at times 100 to 150.
        for (time, offset) in [(0, 6), (60, 6), (61, 7), (190, 19), (191, 20)] {
            assert_eq!(keyed.since(time), Offset(offset), "{time}");
        }
    }

    const BLANK: KeyedRecord =
        KeyedRecord { key: Key([0; 16]), size: RecordSize { envelope: 1, body: 1 } };
}
