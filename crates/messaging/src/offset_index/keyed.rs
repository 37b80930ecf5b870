//! The messages of a compacted partition: of every key, the newest one stays for good.
//!
//! Every message has a place of its own here, so that any of them may go, and the offsets of the
//! others stay what they are. One that has a newer one of its key goes [`SUPERSEDED_MS`] later:
//! readers that are not further behind see every change. A tombstone, which is a message without a
//! body, takes the place of all before it, stays for [`TOMBSTONE_MS`], and then its key is gone.
//!
//! A message takes some 200 bytes of memory, however long its key: `tests/keys.rs` measures it.
//!
//! **Invariant:** what goes, and when, follows from the messages that are there and from the time of
//! the log. So a copy that began with a snapshot drops the same messages as all others.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use consensus::Index;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::bits::Bits;
use crate::config::Retention;
use crate::frame::RecordSize;
use crate::ids::{Millis, Offset};
use crate::partition::Published;

/// How long a message stays after a newer one of its key has come.
pub const SUPERSEDED_MS: u64 = 60_000;
/// Most messages that stay although there are newer ones of their keys; then the oldest go early.
pub const MAX_SUPERSEDED: usize = 1 << 16;
/// How long a tombstone stays: whoever reads a topic from its beginning has so long to get there.
pub const TOMBSTONE_MS: u64 = 86_400_000;
/// Most keys of one partition.
pub const MAX_KEYS: usize = 1_000_000;

/// Most messages that go with one log entry: others wait for it.
const MAX_AT_ONCE: usize = 10_000;
/// While nobody publishes, what is due goes so much later: then much of it goes at once.
const SLACK_MS: u64 = 10_000;

/// What stands for a message's key: 16 bytes of a cryptographic hash of it, the same ones on every
/// broker for ever. Two keys that share them would be one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key(pub [u8; 16]);

/// A message on its way into a compacted partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedRecord {
    /// Of its key.
    pub key: Key,
    /// Its record's lengths. One without a body is a tombstone.
    pub size: RecordSize,
}

/// A message that is there, and where to read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The log entry that holds it.
    pub index: Index,
    /// When it was published.
    pub at_ms: Millis,
    /// Of its key.
    pub key: Key,
    /// Where in the entry its record begins, in bytes.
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

/// What a snapshot holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Messages {
    next: u64,
    /// By offset.
    there: OrdMap<u64, Kept>,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Keyed {
    messages: Messages,
    // All of the following follows from the messages.
    bytes: u64,
    newest: BTreeMap<Key, u64>,
    /// Offsets of messages with a newer one of their key, and since when. Some are gone already.
    superseded: VecDeque<(Millis, u64)>,
    /// Since when, and where. Some are gone already.
    tombstones: VecDeque<(Millis, u64)>,
    /// The log entries that hold a message.
    live: Bits,
}

impl From<Messages> for Keyed {
    fn from(messages: Messages) -> Self {
        let mut keyed = Self { messages, ..Self::default() };
        let there = keyed.messages.there.clone();
        there.iter().for_each(|(offset, kept)| keyed.note(*offset, kept));
        keyed
    }
}

impl Keyed {
    /// How many messages there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.messages.there.len()
    }

    /// Whether there is no message.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.there.is_empty()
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
    pub fn from(&self, offset: Offset) -> impl Iterator<Item = (Offset, &Kept)> + '_ {
        self.messages.there.range(offset.0..).map(|(offset, kept)| (Offset(*offset), kept))
    }

    /// The message at this offset.
    #[must_use]
    pub fn get(&self, offset: Offset) -> Option<&Kept> {
        self.messages.there.get(&offset.0)
    }

    /// Offset of the first message of this time or later.
    #[must_use]
    pub fn since(&self, time: Millis) -> Offset {
        let (mut low, mut high) = (0, self.messages.next);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.messages.there.get_next(&middle) {
                Some((offset, kept)) if kept.at_ms < time => low = offset + 1,
                _ => high = middle,
            }
        }
        Offset(self.at_or_after(low))
    }

    /// The first message at this offset or behind it; the end, if there is none.
    pub(crate) fn at_or_after(&self, offset: u64) -> u64 {
        self.messages.there.get_next(&offset).map_or(self.messages.next, |(offset, _)| *offset)
    }

    /// The last message before this offset.
    pub(crate) fn before(&self, offset: u64) -> Option<u64> {
        self.messages.there.get_prev(&offset.checked_sub(1)?).map(|(offset, _)| *offset)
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

    /// Whether these bring no more keys than there may be.
    pub(crate) fn has_room(&self, records: &[KeyedRecord]) -> bool {
        let is_new = |record: &&KeyedRecord| !self.newest.contains_key(&record.key);
        self.newest.len() + records.iter().filter(is_new).count() <= MAX_KEYS
    }

    /// Takes in the messages of one log entry whose records begin `at` this byte of it.
    pub(crate) fn append(
        &mut self,
        (index, mut at): (Index, usize),
        records: &[KeyedRecord],
        now: Millis,
    ) -> Published {
        let first = self.next();
        for KeyedRecord { key, size } in records {
            let place = u32::try_from(at).expect("entries are far below 4 GiB");
            let kept = Kept { index, at_ms: now, key: *key, at: place, size: *size };
            self.note(self.messages.next, &kept);
            self.messages.there.insert(self.messages.next, kept);
            self.messages.next += 1;
            at += usize::try_from(size.total()).expect("a record fits into an entry");
        }
        Published { first, count: records.len() as u64 }
    }

    /// Lets messages go that are due, not too many at once. Returns their offsets and reasons.
    pub(crate) fn take_due(&mut self, now: Millis, retention: Retention) -> Vec<(u64, Removal)> {
        std::iter::from_fn(|| self.take_one(now, retention)).take(MAX_AT_ONCE).collect()
    }

    /// When something is to go although nobody publishes.
    pub(crate) fn next_due(&self, retention: Retention) -> Option<Millis> {
        if retention.bytes.is_some_and(|max| self.bytes > max) {
            return Some(0);
        }
        let is_there = |(_, offset): &&(Millis, u64)| self.get(Offset(*offset)).is_some();
        let superseded = self.superseded.iter().find(is_there);
        let superseded = superseded.map(|(since, _)| since + SUPERSEDED_MS);
        let tombstone = self.tombstones.iter().find(is_there);
        let tombstone = tombstone.map(|(since, _)| since + TOMBSTONE_MS);
        let oldest = self.messages.there.get_min().map(|(_, kept)| kept.at_ms);
        let expires = oldest.zip(retention.age_ms).map(|(at, age)| at.saturating_add(age));
        let due = [superseded, tombstone, expires].into_iter().flatten().min()?;
        Some(due.saturating_add(SLACK_MS))
    }

    /// Keeps what follows from a message.
    fn note(&mut self, offset: u64, kept: &Kept) {
        if let Some(older) = self.newest.insert(kept.key, offset) {
            self.superseded.push_back((kept.at_ms, older));
        }
        if kept.size.body == 0 {
            self.tombstones.push_back((kept.at_ms, offset));
        }
        self.bytes += kept.size.total();
        self.live.insert(kept.index.0);
    }

    fn take_one(&mut self, now: Millis, retention: Retention) -> Option<(u64, Removal)> {
        while let Some(&(since, offset)) = self.superseded.front() {
            // Each message is the newest of its key or waits here.
            let is_full = self.len() - self.newest.len() > MAX_SUPERSEDED;
            if self.get(Offset(offset)).is_some() && !is_full && now < since + SUPERSEDED_MS {
                break;
            }
            self.superseded.pop_front();
            if self.remove(offset) {
                return Some((offset, Removal::Compaction));
            }
        }
        // What it took the place of went long ago, so nothing comes back with its end.
        while let Some(&(since, offset)) = self.tombstones.front() {
            if self.get(Offset(offset)).is_some() && now < since + TOMBSTONE_MS {
                break;
            }
            self.tombstones.pop_front();
            if self.remove(offset) {
                return Some((offset, Removal::Compaction));
            }
        }
        let &(oldest, kept) = self.messages.there.get_min()?;
        let is_old = retention.age_ms.is_some_and(|age| kept.at_ms < now.saturating_sub(age));
        let is_much = retention.bytes.is_some_and(|max| self.bytes > max);
        let is_newest = self.newest.get(&kept.key) == Some(&oldest);
        let reason = if is_newest { Removal::Retention } else { Removal::Compaction };
        ((is_old || is_much) && self.remove(oldest)).then_some((oldest, reason))
    }

    /// False if it was gone.
    fn remove(&mut self, offset: u64) -> bool {
        let there = &mut self.messages.there;
        let Some(kept) = there.remove(&offset) else { return false };
        // An entry may hold several messages, and then they are neighbours.
        let (before, after) = (there.get_prev(&offset), there.get_next(&offset));
        if ![before, after].into_iter().flatten().any(|(_, other)| other.index == kept.index) {
            self.live.remove(kept.index.0);
        }
        if self.newest.get(&kept.key) == Some(&offset) {
            self.newest.remove(&kept.key);
        }
        self.bytes -= kept.size.total();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_takes_no_more_keys_than_it_may_have_and_goes_on_with_those() {
        let key = |number: usize| Key((number as u128).to_be_bytes());
        let newest = (0..MAX_KEYS - 1).map(|number| (key(number), 0)).collect();
        let keyed = Keyed { newest, ..Keyed::default() };
        let records = |numbers: &[usize]| -> Vec<KeyedRecord> {
            let record = |number: &usize| KeyedRecord { key: key(*number), ..BLANK };
            numbers.iter().map(record).collect()
        };
        assert!(keyed.has_room(&records(&[1, MAX_KEYS, 2])));
        assert!(!keyed.has_room(&records(&[MAX_KEYS, MAX_KEYS + 1])));
    }

    #[test]
    fn a_time_leads_to_the_first_message_of_it_or_later() {
        let mut keyed = Keyed::default();
        for number in 0..20_u8 {
            let record = KeyedRecord { key: Key([number % 10; 16]), ..BLANK };
            keyed.append((Index(u64::from(number) + 1), 0), &[record], u64::from(number) * 10);
        }
        keyed.take_due(SUPERSEDED_MS + 150, Retention::default());
        // 0 to 5 are gone: their next ones came at 100 to 150.
        for (time, offset) in [(0, 6), (60, 6), (61, 7), (190, 19), (191, 20)] {
            assert_eq!(keyed.since(time), Offset(offset), "{time}");
        }
    }

    const BLANK: KeyedRecord =
        KeyedRecord { key: Key([0; 16]), size: RecordSize { envelope: 1, body: 1 } };
}
