//! The index of the messages that wait for an earlier message of their group.
//!
//! **Invariant:** a blocked message of a group is in `due` if its due time has passed, and otherwise
//! in `timers`.

use std::collections::BTreeSet;

use super::{Dispatcher, Spec};
use crate::bits::Bits;
use crate::ids::Millis;

#[derive(Clone, Debug, Default)]
pub(super) struct BlockedIndex {
    due: Bits,
    /// The due time and ID of each message that is not due yet.
    timers: BTreeSet<(Millis, u64)>,
}

impl BlockedIndex {
    pub(super) fn insert(&mut self, id: u64, spec: &Spec, now: Millis) {
        if spec.group.is_none() {
            return;
        }
        if spec.due > now {
            self.timers.insert((spec.due, id));
        } else {
            self.due.insert(id);
        }
    }

    pub(super) fn remove(&mut self, id: u64, spec: &Spec) {
        if spec.group.is_some() && !self.due.remove(id) {
            self.timers.remove(&(spec.due, id));
        }
    }

    pub(super) fn advance(&mut self, now: Millis) {
        while let Some(&(at, id)) = self.timers.first()
            && at <= now
        {
            self.timers.pop_first();
            self.due.insert(id);
        }
    }

    pub(super) fn next_due(&self) -> Option<Millis> {
        self.timers.first().map(|(at, _)| *at)
    }
}

impl Dispatcher {
    /// Iterates over the blocked messages that are not due. [`Self::depth`] counts them as ready.
    pub(crate) fn blocked_delays(&self) -> impl ExactSizeIterator<Item = u64> + '_ {
        self.blocked.timers.iter().map(|(_, id)| *id)
    }

    /// Returns the head of the queue: the next ready message, unless the oldest blocked message that
    /// is due precedes it.
    pub(crate) fn head(&self) -> Option<u64> {
        let blocked = self.blocked.due.first().map(|id| self.tracked[&id].rank(id));
        self.first_ready().into_iter().chain(blocked).min().map(|rank| rank.id)
    }
}
