//! Writes that wait while the last of a slot's records are copied.

use super::{Refused, Slot, SlotSet};
use crate::Epoch;
use crate::mutants::{self, Mutant};

/// Groups that may be given slots at the same time.
const FENCES_MAX: usize = 64;

/// Slots that are about to be given to a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Known to who asked for it: with this they may be given.
    pub token: u64,
    /// The group.
    pub to: String,
    /// What it gets.
    pub slots: SlotSet,
    /// By the primary's clock. Then writes go on, and nothing is given.
    pub until_ms: u64,
    /// The epoch it was raised in. A later one, though of the same node, knows nothing of what was
    /// written in between.
    pub epoch: Epoch,
}

/// A primary's fences. They are in memory only: without them nothing is given away.
#[derive(Clone, Debug, Default)]
pub struct Fences(Vec<Fence>);

impl Fences {
    /// Whether writes of `slot` have to wait.
    #[must_use]
    pub fn holds(&self, slot: Slot, epoch: Epoch, now_ms: u64) -> bool {
        !mutants::is(Mutant::FencedWritesGoOn)
            && self.0.iter().any(|it| it.is_up(epoch, now_ms) && it.slots.contains(slot))
    }

    /// Raises a fence, in place of the one that there may be for the same group.
    pub fn raise(&mut self, fence: Fence, now_ms: u64) -> Result<(), Refused> {
        self.expire(fence.epoch, now_ms);
        self.lift(&fence.to);
        let is_taken = |other: &Fence| !other.slots.common(&fence.slots).is_empty();
        if self.0.iter().any(is_taken) || self.0.len() >= FENCES_MAX {
            return Err(Refused::Busy);
        }
        self.0.push(fence);
        Ok(())
    }

    /// Nothing is given to this group any more.
    pub fn lift(&mut self, to: &str) {
        if !mutants::is(Mutant::SettlingLeavesFences) {
            self.0.retain(|fence| fence.to != to);
        }
    }

    /// Those whose time is over are gone. Whether there were any.
    pub fn expire(&mut self, epoch: Epoch, now_ms: u64) -> bool {
        let before = self.0.len();
        self.0.retain(|fence| fence.is_up(epoch, now_ms));
        self.0.len() < before
    }

    /// Takes a fence away in order to give what is behind it.
    pub fn take(&mut self, token: u64, epoch: Epoch, now_ms: u64) -> Result<Fence, Refused> {
        let found = self.0.iter().position(|fence| fence.token == token);
        let found = found.filter(|at| self.0[*at].is_up(epoch, now_ms));
        found.map(|at| self.0.remove(at)).ok_or(Refused::NotFenced)
    }
}

impl Fence {
    fn is_up(&self, epoch: Epoch, now_ms: u64) -> bool {
        let same = self.epoch == epoch || mutants::is(Mutant::FencesOutliveTheirEpoch);
        same && now_ms < self.until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(token: u64, to: &str, slots: &str) -> Fence {
        let (to, slots) = (to.to_owned(), slots.parse().unwrap());
        Fence { token, to, slots, until_ms: 100, epoch: Epoch(1) }
    }

    #[test]
    fn a_fence_is_worth_something_for_its_time_in_its_epoch_to_who_raised_it() {
        let mut fences = Fences::default();
        fences.raise(fence(1, "b", "0-9"), 0).unwrap();
        assert_eq!(fences.raise(fence(2, "c", "9-10"), 99), Err(Refused::Busy));
        let slot = Slot::new(3).unwrap();
        assert!(fences.holds(slot, Epoch(1), 99));
        assert!(!fences.holds(slot, Epoch(1), 100) && !fences.holds(slot, Epoch(2), 99));
        assert_eq!(fences.take(2, Epoch(1), 99), Err(Refused::NotFenced));
        assert_eq!(fences.take(1, Epoch(2), 99), Err(Refused::NotFenced));
        fences.raise(fence(3, "b", "0-9"), 0).unwrap();
        assert_eq!(fences.take(1, Epoch(1), 99), Err(Refused::NotFenced), "replaced");
        assert!(fences.take(3, Epoch(1), 99).is_ok() && !fences.holds(slot, Epoch(1), 0));
        fences.raise(fence(4, "b", "0-9"), 0).unwrap();
        assert_eq!(fences.raise(fence(5, "c", "0-9"), 100), Ok(()), "its time was over");
    }
}
