//! Two counts for each of the last few slots of time, changed without a lock.
//!
//! A slot is one word that packs (epoch, calls, marked), changed by compare and swap. What is
//! marked is up to the owner: failures, accepted calls, extra ones. A slot whose epoch is over is
//! worth nothing, so nobody has to clear it.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// The counts of one slot, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub calls: u64,
    pub marked: u64,
}

/// The last `SLOTS` slots of time.
#[derive(Debug)]
pub(crate) struct Window<const SLOTS: usize> {
    start: Instant,
    slot_nanos: u64,
    slots: [Slot; SLOTS],
}

impl<const SLOTS: usize> Window<SLOTS> {
    /// An empty one; its first slot begins at `start` and takes `slot`, a microsecond at least.
    pub(crate) fn new(slot: Duration, start: Instant) -> Self {
        let slot_nanos = u64::try_from(slot.as_nanos()).unwrap_or(u64::MAX).max(1_000);
        Self { start, slot_nanos, slots: [const { Slot(AtomicU64::new(0)) }; SLOTS] }
    }

    /// The number of the slot that `now` is in.
    pub(crate) fn number(&self, now: Instant) -> u64 {
        // A clock that is read on another core may lag behind `start` by a little.
        let passed = now.saturating_duration_since(self.start).as_nanos();
        u64::try_from(passed).unwrap_or(u64::MAX) / self.slot_nanos
    }

    /// Changes the counts of a slot and returns them; `None` if the slot belongs to a newer time:
    /// this caller was suspended, and nothing changes.
    pub(crate) fn update(&self, number: u64, change: impl Fn(&mut Counts)) -> Option<Counts> {
        let (slot, epoch) = self.slot(number);
        slot.update(epoch, change)
    }

    /// Counts one call.
    pub(crate) fn count(&self, marked: bool, now: Instant) {
        self.update(self.number(now), |counts| {
            counts.calls += 1;
            counts.marked += u64::from(marked);
        });
    }

    /// All that counts in the slot `number` and those before it.
    pub(crate) fn sum(&self, number: u64) -> Counts {
        let mut total = Counts::default();
        for past in 0..(SLOTS as u64).min(number + 1) {
            let (slot, epoch) = self.slot(number - past);
            let counts = unpack(slot.0.load(SeqCst), epoch);
            total.calls += counts.calls;
            total.marked += counts.marked;
        }
        total
    }

    /// Forgets everything.
    pub(crate) fn clear(&self) {
        self.slots.iter().for_each(|slot| slot.0.store(0, SeqCst));
    }

    /// Numbers of one slot differ by `SLOTS`. The epoch is stored plus one, so that a word of zeros
    /// is no epoch at all.
    fn slot(&self, number: u64) -> (&Slot, u64) {
        let slots = SLOTS as u64;
        (&self.slots[(number % slots) as usize], (number / slots + 1) & EPOCH_MASK)
    }
}

/// 20 bits of epoch, 22 bits of calls, 22 of marked ones.
#[derive(Debug)]
struct Slot(AtomicU64);

const COUNT_BITS: u32 = 22;
/// The largest count of one slot; more than four million are counted as that many.
const COUNT_MAX: u64 = (1 << COUNT_BITS) - 1;
const EPOCH_MASK: u64 = (1 << (64 - 2 * COUNT_BITS)) - 1;

impl Slot {
    fn update(&self, epoch: u64, change: impl Fn(&mut Counts)) -> Option<Counts> {
        let mut word = self.0.load(SeqCst);
        loop {
            if is_newer(word, epoch) {
                return None;
            }
            let mut counts = unpack(word, epoch);
            change(&mut counts);
            counts.calls = counts.calls.min(COUNT_MAX);
            counts.marked = counts.marked.min(COUNT_MAX);
            match self.0.compare_exchange_weak(word, pack(epoch, counts), SeqCst, SeqCst) {
                Ok(_) => return Some(counts),
                Err(current) => word = current,
            }
        }
    }
}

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
    fn a_slot_holds_no_more_than_its_bits() {
        let window = Window::<10>::new(SECOND, sim::start());
        window.update(7, |counts| *counts = Counts { calls: u64::MAX, marked: u64::MAX });
        assert_eq!(window.sum(7), Counts { calls: COUNT_MAX, marked: COUNT_MAX });
        assert_eq!(window.sum(17), Counts::default());
    }

    #[test]
    fn who_overslept_changes_nothing() {
        let window = Window::<10>::new(SECOND, sim::start());
        window.update(10, |counts| counts.calls += 1);
        assert_eq!(window.update(0, |counts| counts.calls += 1), None);
        assert_eq!(window.sum(10), Counts { calls: 1, marked: 0 });
    }

    proptest! {
        #[test]
        fn it_equals_one_that_remembers_everything(
            steps in proptest::collection::vec((0_u64..4_000, any::<bool>()), 1..200),
        ) {
            let start = sim::start();
            let window = Window::<10>::new(SECOND, start);
            let (mut all, mut ms) = (Vec::new(), 0);
            for (gap, mark) in steps {
                ms += gap;
                let number = window.number(start + Duration::from_millis(ms));
                window.update(number, |counts| {
                    counts.calls += 1;
                    counts.marked += u64::from(mark);
                });
                all.push((ms / 1000, mark));
                let recent = all.iter().filter(|(at, _)| ms / 1000 < at + 10);
                let expected = recent.fold(Counts::default(), |sum, (_, mark)| Counts {
                    calls: sum.calls + 1,
                    marked: sum.marked + u64::from(*mark),
                });
                prop_assert_eq!(window.sum(number), expected);
            }
        }
    }
}
