//! Charges a payload once for all buffers that hold the same memory.
//!
//! A buffer that holds a payload several times pays for each, so a backlog of equal messages is not free.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::{Budget, Tier};

/// The address and the length of a payload.
pub(super) type Location = (usize, usize);

/// The payloads that one charge shares with others, oldest first.
#[derive(Debug, Default)]
pub(super) struct SharedPayloads {
    /// The references keep the addresses from being reused.
    payloads: VecDeque<Bytes>,
    /// The number of occurrences of each payload.
    counts: HashMap<Location, usize>,
    bytes: u64,
}

impl SharedPayloads {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn count(&self) -> usize {
        self.payloads.len()
    }

    /// Adds a payload, unless it is new to the budget and does not fit.
    pub(super) fn add(&mut self, budget: &Budget, payload: &Bytes, tier: Tier) {
        let nth = self.counts.get(&key(payload)).copied().unwrap_or(0);
        if budget.acquire_shared(payload, nth, tier) {
            self.counts.insert(key(payload), nth + 1);
            self.bytes += payload.len() as u64;
            self.payloads.push_back(payload.clone());
        }
    }

    pub(super) fn remove(&mut self, budget: &Budget, payload: &Bytes) {
        if self.counts.contains_key(&key(payload))
            && let Some(position) = self.payloads.iter().position(|held| key(held) == key(payload))
        {
            self.release(budget, payload);
            self.payloads.remove(position);
        }
    }

    /// Keeps the oldest `count` payloads.
    pub(super) fn truncate(&mut self, budget: &Budget, count: usize) {
        for payload in self.payloads.split_off(count) {
            self.release(budget, &payload);
        }
    }

    fn release(&mut self, budget: &Budget, payload: &Bytes) {
        let nth = self.counts.remove(&key(payload)).expect("each held payload is counted") - 1;
        if nth > 0 {
            self.counts.insert(key(payload), nth);
        }
        budget.release_shared(payload, nth);
        self.bytes -= payload.len() as u64;
    }
}

fn key(payload: &Bytes) -> Location {
    (payload.as_ptr().addr(), payload.len())
}

impl Budget {
    /// Returns the part of [`Self::used`] that large outgoing payloads take. This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn used_by_payloads(&self) -> u64 {
        self.0.frame_bytes.load(Relaxed)
    }

    /// Charges the `nth` occurrence of a payload in a buffer. Returns false if that is new and does not fit.
    pub(super) fn acquire_shared(&self, payload: &Bytes, nth: usize, tier: Tier) -> bool {
        match self.0.frames.lock().entry((key(payload), nth)) {
            Entry::Occupied(mut holders) => *holders.get_mut() += 1,
            Entry::Vacant(slot) => {
                if !self.acquire(0, payload.len() as u64, tier) {
                    return false;
                }
                self.0.frame_bytes.fetch_add(payload.len() as u64, Relaxed);
                slot.insert(1);
            }
        }
        true
    }

    pub(super) fn release_shared(&self, payload: &Bytes, nth: usize) {
        let mut frames = self.0.frames.lock();
        let Entry::Occupied(mut holders) = frames.entry((key(payload), nth)) else { return };
        *holders.get_mut() -= 1;
        if *holders.get() == 0 {
            holders.remove();
            self.0.frame_bytes.fetch_sub(payload.len() as u64, Relaxed);
            self.release(payload.len() as u64);
        }
    }
}
