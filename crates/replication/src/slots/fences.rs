//! Write fences, which block writes to migrating slots while their last records are copied.

use super::{Refused, Slot, SlotSet};
use crate::Epoch;
use crate::mutants::{self, Mutant};

/// Maximum number of concurrent fences. Each destination group has at most one.
const FENCES_MAX: usize = 64;

/// A write fence on slots that are about to be handed over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The token that the destination must present to get the slots.
    pub token: u64,
    /// The destination group.
    pub to: String,
    /// The fenced slots.
    pub slots: SlotSet,
    /// Expiry on the primary's clock. Afterwards writes resume and the handover is rejected.
    pub until_ms: u64,
    /// The epoch in which the fence was raised. It is invalid in later epochs, even on the same
    /// node, because another primary may have accepted writes in between.
    pub epoch: Epoch,
}

/// A primary's fences. They are not persisted: losing one only prevents its handover.
#[derive(Clone, Debug, Default)]
pub struct Fences(Vec<Fence>);

impl Fences {
    /// Returns true if writes to `slot` are blocked.
    #[must_use]
    pub fn holds(&self, slot: Slot, epoch: Epoch, now_ms: u64) -> bool {
        if mutants::is(Mutant::FencedWritesGoOn) {
            return false;
        }
        self.0.iter().any(|fence| fence.is_valid(epoch, now_ms) && fence.slots.contains(slot))
    }

    /// Raises a fence, replacing any fence for the same destination.
    pub fn raise(&mut self, fence: Fence, now_ms: u64) -> Result<(), Refused> {
        self.expire(fence.epoch, now_ms);
        self.lift(&fence.to);
        let overlaps = |other: &Fence| !other.slots.intersection(&fence.slots).is_empty();
        if self.0.iter().any(overlaps) || self.0.len() >= FENCES_MAX {
            return Err(Refused::Busy);
        }
        self.0.push(fence);
        Ok(())
    }

    /// Removes the fence for the destination `to`, which prevents its handover.
    pub fn lift(&mut self, to: &str) {
        if !mutants::is(Mutant::SettlingLeavesFences) {
            self.0.retain(|fence| fence.to != to);
        }
    }

    /// Removes expired fences. Returns true if there were any.
    pub fn expire(&mut self, epoch: Epoch, now_ms: u64) -> bool {
        let before = self.0.len();
        self.0.retain(|fence| fence.is_valid(epoch, now_ms));
        self.0.len() < before
    }

    /// Removes and returns a valid fence, in order to hand its slots over.
    pub fn take(&mut self, token: u64, epoch: Epoch, now_ms: u64) -> Result<Fence, Refused> {
        let found = self.0.iter().position(|fence| fence.token == token);
        let position = found.ok_or(Refused::NotFenced)?;
        if !self.0[position].is_valid(epoch, now_ms) {
            return Err(Refused::NotFenced);
        }
        Ok(self.0.remove(position))
    }
}

impl Fence {
    fn is_valid(&self, epoch: Epoch, now_ms: u64) -> bool {
        if mutants::is(Mutant::FencesOutliveTheirEpoch) {
            return now_ms < self.until_ms;
        }
        self.epoch == epoch && now_ms < self.until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(token: u64, to: &str, slots: &str) -> Fence {
        let to = to.to_owned();
        let slots = slots.parse().unwrap();
        Fence { token, to, slots, until_ms: 100, epoch: Epoch(1) }
    }

    #[test]
    fn fence_is_valid_only_for_its_token_epoch_and_duration() {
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
        assert_eq!(fences.raise(fence(5, "c", "0-9"), 100), Ok(()), "the old fence expired");
    }
}
