//! Lock-free sliding window of two counters.
//!
//! Each time slot is one atomic word that packs (epoch, calls, marked) and is updated by
//! compare-and-swap. The user of the window decides what "marked" means: failed, slow, accepted or
//! retried calls. A slot from an earlier epoch reads as zero, so slots never need to be cleared.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// The counters of one slot, or their sum over several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub calls: u64,
    pub marked: u64,
}

/// A ring of the last `SLOTS` time slots.
#[derive(Debug)]
pub(crate) struct Window<const SLOTS: usize> {
    start: Instant,
    slot_nanos: u64,
    slots: [Slot; SLOTS],
}

impl<const SLOTS: usize> Window<SLOTS> {
    /// Creates an empty window that starts at `start`. `slot` is the slot length, at least 1 µs.
    pub(crate) fn new(slot: Duration, start: Instant) -> Self {
        let slot_nanos = u64::try_from(slot.as_nanos()).unwrap_or(u64::MAX).max(1_000);
        Self { start, slot_nanos, slots: [const { Slot::new(0) }; SLOTS] }
    }

    /// Returns the number of the slot that contains `now`.
    pub(crate) fn number(&self, now: Instant) -> u64 {
        // A time that was read on another core may be slightly before `start`.
        let elapsed = now.saturating_duration_since(self.start).as_nanos();
        u64::try_from(elapsed).unwrap_or(u64::MAX) / self.slot_nanos
    }

    /// Updates the counters of slot `number` and returns them. Returns `None` and changes nothing
    /// if the slot has been reused for a later time, which happens if the calling thread was
    /// suspended.
    pub(crate) fn update(&self, number: u64, change: impl Fn(&mut Counts)) -> Option<Counts> {
        let (slot, epoch) = self.slot(number);
        let mut word = slot.load(SeqCst);
        while !is_newer(word, epoch) {
            let mut counts = unpack(word, epoch);
            change(&mut counts);
            counts.calls = counts.calls.min(COUNT_MAX);
            counts.marked = counts.marked.min(COUNT_MAX);
            match slot.compare_exchange_weak(word, pack(epoch, counts), SeqCst, SeqCst) {
                Ok(_) => return Some(counts),
                Err(current) => word = current,
            }
        }
        None
    }

    pub(crate) fn count(&self, marked: bool, now: Instant) {
        self.update(self.number(now), |counts| {
            counts.calls += 1;
            counts.marked += u64::from(marked);
        });
    }

    /// Returns the sum over the window that ends with slot `number`.
    pub(crate) fn sum(&self, number: u64) -> Counts {
        let mut total = Counts::default();
        for age in 0..(SLOTS as u64).min(number + 1) {
            let (slot, epoch) = self.slot(number - age);
            let counts = unpack(slot.load(SeqCst), epoch);
            total.calls += counts.calls;
            total.marked += counts.marked;
        }
        total
    }

    pub(crate) fn clear(&self) {
        for slot in self.slots.iter() {
            slot.store(0, SeqCst);
        }
    }

    /// Returns the ring entry and the epoch of slot `number`. Epochs start at 1, so that a zero
    /// word belongs to no epoch.
    fn slot(&self, number: u64) -> (&Slot, u64) {
        let slots = SLOTS as u64;
        (&self.slots[(number % slots) as usize], (number / slots + 1) & EPOCH_MASK)
    }
}

/// One word: 20 bits of epoch, 22 bits of calls and 22 bits of marked calls.
type Slot = AtomicU64;

const COUNT_BITS: u32 = 22;
/// The value at which a slot's counters saturate, about 4 million.
const COUNT_MAX: u64 = (1 << COUNT_BITS) - 1;
const EPOCH_MASK: u64 = (1 << (64 - 2 * COUNT_BITS)) - 1;

const fn is_newer(word: u64, epoch: u64) -> bool {
    let ahead = (word >> (2 * COUNT_BITS)).wrapping_sub(epoch) & EPOCH_MASK;
    word != 0 && ahead > 0 && ahead < EPOCH_MASK / 2
}

const fn pack(epoch: u64, counts: Counts) -> u64 {
    epoch << (2 * COUNT_BITS) | counts.calls << COUNT_BITS | counts.marked
}

fn unpack(word: u64, epoch: u64) -> Counts {
    if word >> (2 * COUNT_BITS) == epoch {
        Counts { calls: word >> COUNT_BITS & COUNT_MAX, marked: word & COUNT_MAX }
    } else {
        Counts::default()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn slot_counters_saturate() {
        let window = Window::<10>::new(SECOND, sim::start());
        window.update(7, |counts| *counts = Counts { calls: u64::MAX, marked: u64::MAX });
        assert_eq!(window.sum(7), Counts { calls: COUNT_MAX, marked: COUNT_MAX });
        assert_eq!(window.sum(17), Counts::default());
    }

    #[test]
    fn update_with_stale_time_changes_nothing() {
        let window = Window::<10>::new(SECOND, sim::start());
        window.update(10, |counts| counts.calls += 1);
        assert_eq!(window.update(0, |counts| counts.calls += 1), None);
        assert_eq!(window.sum(10), Counts { calls: 1, marked: 0 });
    }

    proptest! {
        #[test]
        fn window_matches_naive_model(
            steps in proptest::collection::vec((0_u64..4_000, any::<bool>()), 1..200),
        ) {
            let start = sim::start();
            let window = Window::<10>::new(SECOND, start);
            let mut history = Vec::new();
            let mut ms = 0;
            for (gap, mark) in steps {
                ms += gap;
                let number = window.number(start + Duration::from_millis(ms));
                window.update(number, |counts| {
                    counts.calls += 1;
                    counts.marked += u64::from(mark);
                });
                history.push((ms / 1000, mark));
                let recent = history.iter().filter(|(at, _)| ms / 1000 < at + 10);
                let expected = recent.fold(Counts::default(), |sum, (_, mark)| Counts {
                    calls: sum.calls + 1,
                    marked: sum.marked + u64::from(*mark),
                });
                prop_assert_eq!(window.sum(number), expected);
            }
        }
    }
}
