//! The message table: copy-on-write chunks, which snapshots share.
//!
//! A plain message takes 40 bytes. Optional fields (group, delay, expiry, deliveries) are boxed.
//! This table dominates the memory of a queue with a large backlog.

use std::sync::Arc;

use consensus::Index;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{QueuedMessage, Source};
use crate::dispatch::{Progress, Spec};
use crate::frame::RecordSize;
use crate::ids::Millis;

/// Ids per chunk, as a power of two: a write after a snapshot copies at most 64 messages.
const CHUNK_BITS: u32 = 6;

/// Messages by id. Cloning is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Table {
    chunks: OrdMap<u64, Arc<Vec<Slot>>>,
    /// The key of the newest chunk, the only one that may be empty.
    last: u64,
    len: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Slot {
    pub(super) index: Index,
    pub(super) sent_ms: Millis,
    extras: Option<Box<Extras>>,
    pub(super) at: u32,
    pub(super) size: RecordSize,
    /// The low bits of the id.
    low: u8,
    pub(super) priority: u8,
}

const _: () = assert!(size_of::<Slot>() == 40, "a slot must stay at 40 bytes per message");

/// The fields that most messages do not need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Extras {
    due_ms: Millis,
    expires_ms: Millis,
    group: Option<u64>,
    source: Option<Source>,
    progress: Option<Box<Progress>>,
}

impl Slot {
    pub(super) fn source(&self) -> Option<Source> {
        self.extras.as_ref()?.source
    }

    /// Returns the replicated delivery progress.
    pub(super) fn progress(&self) -> Option<&Progress> {
        self.extras.as_ref()?.progress.as_deref()
    }

    /// Returns true if the replicated progress shows a lease.
    pub(super) fn is_reported_leased(&self) -> bool {
        self.progress().is_some_and(|progress| progress.held)
    }

    pub(super) fn set_progress(&mut self, progress: Progress) {
        self.extras.get_or_insert_default().progress = Some(Box::new(progress));
    }

    /// Sets the time at which it expires; 0 means never.
    pub(super) fn set_expiry(&mut self, expires_ms: Millis) {
        if self.spec().expires != expires_ms {
            self.extras.get_or_insert_default().expires_ms = expires_ms;
            if self.extras.as_deref() == Some(&Extras::default()) {
                self.extras = None;
            }
        }
    }

    /// Returns the replicated delivery count.
    pub(super) fn attempts(&self) -> u32 {
        self.progress().map_or(0, |progress| progress.attempts)
    }

    pub(super) fn spec(&self) -> Spec {
        let plain = Spec { priority: self.priority, ..Spec::default() };
        self.extras.as_ref().map_or(plain, |extras| Spec {
            group: extras.group,
            due: extras.due_ms,
            expires: extras.expires_ms,
            ..plain
        })
    }

    pub(super) fn stored(&self) -> QueuedMessage {
        let Self { index, at, size, priority, sent_ms, .. } = *self;
        let Spec { group, due: due_ms, expires: expires_ms, .. } = self.spec();
        let source = self.source();
        QueuedMessage { index, at, size, priority, sent_ms, due_ms, expires_ms, group, source }
    }

    fn new(id: u64, stored: &QueuedMessage) -> Self {
        let QueuedMessage { index, at, size, priority, sent_ms, due_ms, expires_ms, group, source } =
            *stored;
        let extras = Extras { due_ms, expires_ms, group, source, progress: None };
        let extras = (extras != Extras::default()).then(|| Box::new(extras));
        Self { index, sent_ms, extras, at, size, low: low(id), priority }
    }
}

#[derive(Debug)]
pub(super) struct Removed {
    pub(super) slot: Slot,
    /// No other message is in the same log entry.
    pub(super) alone: bool,
}

impl Table {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn get(&self, id: u64) -> Option<&Slot> {
        let chunk = self.chunks.get(&(id >> CHUNK_BITS))?;
        position(chunk, id).map(|at| &chunk[at])
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Slot> {
        let chunk = self.chunks.get_mut(&(id >> CHUNK_BITS))?;
        let at = position(chunk, id)?;
        Some(&mut Arc::make_mut(chunk)[at])
    }

    /// Adds a message with a higher id than any before it.
    pub(super) fn push(&mut self, id: u64, stored: &QueuedMessage) {
        let key = id >> CHUNK_BITS;
        if self.last != key {
            if self.chunks.get(&self.last).is_some_and(|chunk| chunk.is_empty()) {
                self.chunks.remove(&self.last);
            }
            self.last = key;
        }
        let chunk = Arc::make_mut(self.chunks.entry(key).or_default());
        debug_assert!(
            chunk.last().is_none_or(|last| last.low < low(id)),
            "message ids must increase"
        );
        chunk.push(Slot::new(id, stored));
        self.len += 1;
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Removed> {
        let key = id >> CHUNK_BITS;
        let chunk = self.chunks.get_mut(&key)?;
        let at = position(chunk, id)?;
        let chunk = Arc::make_mut(chunk);
        let slot = chunk.remove(at);
        self.len -= 1;
        // Messages of the same entry are neighbors, also after a relocation.
        let before = at.checked_sub(1).map(|before| chunk[before].index);
        let after = chunk.get(at).map(|after| after.index);
        if key == self.last {
            // Keep the newest chunk, so that a nearly empty queue does not reallocate it.
        } else if chunk.is_empty() {
            self.chunks.remove(&key);
        } else if chunk.len() * 4 < chunk.capacity() {
            // A few long-lived messages must not pin the memory of a full chunk.
            chunk.shrink_to(chunk.len() * 2);
        }
        // At either end of a chunk, the neighbor is in the adjacent chunk.
        let shares_entry = Some(slot.index) == before.or_else(|| self.last_before(key))
            || Some(slot.index) == after.or_else(|| self.first_after(key));
        Some(Removed { slot, alone: !shares_entry })
    }

    /// All messages, by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Slot)> + '_ {
        self.chunks.iter().flat_map(with_ids)
    }

    /// Calls `update` for every message, by id.
    pub(super) fn for_each_mut(&mut self, mut update: impl FnMut(u64, &mut Slot)) {
        let keys: Vec<u64> = self.chunks.keys().copied().collect();
        for key in keys {
            let Some(chunk) = self.chunks.get_mut(&key) else { continue };
            for slot in Arc::make_mut(chunk) {
                update((key << CHUNK_BITS) + u64::from(slot.low), slot);
            }
        }
    }

    /// Messages from this id on.
    pub(super) fn from(&self, id: u64) -> impl Iterator<Item = (u64, &Slot)> + '_ {
        self.chunks.range(id >> CHUNK_BITS..).flat_map(with_ids).skip_while(move |(at, _)| *at < id)
    }

    /// Messages below this id, descending.
    pub(super) fn before(&self, id: u64) -> impl Iterator<Item = (u64, &Slot)> + '_ {
        let last = self.chunks.get_prev(&(id >> CHUNK_BITS));
        let chunks =
            std::iter::successors(last, |(key, _)| self.chunks.get_prev(&key.checked_sub(1)?));
        chunks.flat_map(|chunk| with_ids(chunk).rev()).skip_while(move |(other, _)| *other >= id)
    }

    fn last_before(&self, key: u64) -> Option<Index> {
        let (_, chunk) = self.chunks.get_prev(&key.checked_sub(1)?)?;
        chunk.last().map(|slot| slot.index)
    }

    fn first_after(&self, key: u64) -> Option<Index> {
        let (_, chunk) = self.chunks.get_next(&(key + 1))?;
        chunk.first().map(|slot| slot.index)
    }
}

fn with_ids<'a>(
    (key, chunk): (&'a u64, &'a Arc<Vec<Slot>>),
) -> impl DoubleEndedIterator<Item = (u64, &'a Slot)> + use<'a> {
    chunk.iter().map(move |slot| ((key << CHUNK_BITS) + u64::from(slot.low), slot))
}

const fn low(id: u64) -> u8 {
    (id & ((1 << CHUNK_BITS) - 1)) as u8
}

fn position(chunk: &[Slot], id: u64) -> Option<usize> {
    chunk.binary_search_by_key(&low(id), |slot| slot.low).ok()
}
