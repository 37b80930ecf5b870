//! Pipelined groups, whose next message may go to the consumer that holds the earlier ones.
//!
//! A registered consumer gets one message of an ordinary group at a time. A JMS session processes its
//! messages in order, and can need several of them before it commits or acknowledges any. The hash of
//! a JMS group therefore has a tag, which an earlier release takes for part of an ordinary hash.
//!
//! **Invariant:** `followers` has exactly the blocked messages of pipelined groups whose predecessor
//! is leased.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Dispatcher, State, Tracked};

/// The upper bits of the hash of a pipelined group.
const TAG: u64 = 0x4a_4d53 << HASH_BITS;
/// The number of bits that tell pipelined groups apart. Groups with the same bits share one order.
const HASH_BITS: u32 = 40;

/// Returns the pipelined group for the hash of a name.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[must_use]
pub const fn pipelined_group(hash: u64) -> u64 {
    TAG | (hash >> (u64::BITS - HASH_BITS))
}

/// The position of a message in the delivery order: highest priority first, then by ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    priority: Reverse<u8>,
    pub(crate) id: u64,
}

/// The messages that a consumer must hold to receive a follower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Predecessors {
    /// The first message of the group. `None` if its ack is being committed, or it awaits a claim.
    pub(crate) head: Option<u64>,
    pub(crate) previous: u64,
}

impl Tracked {
    pub(super) const fn rank(&self, id: u64) -> Rank {
        Rank { priority: Reverse(self.spec.priority), id }
    }

    /// Returns the group if it is pipelined.
    pub(super) fn pipeline(&self) -> Option<u64> {
        self.spec.group.filter(|group| group >> HASH_BITS == TAG >> HASH_BITS)
    }

    const fn is_leased(&self) -> bool {
        matches!(self.state, State::Leased { .. })
    }
}

impl Dispatcher {
    /// Updates `followers` after a message has changed, or was added or removed.
    pub(super) fn review_followers(&mut self, id: u64, message: &Tracked) {
        let Some(group) = message.pipeline() else { return };
        for id in [Some(id), self.groups.after(group, id)].into_iter().flatten() {
            let Some(message) = self.tracked.get(&id) else { continue };
            let previous = self.groups.before(group, id);
            let follows = previous.is_some_and(|previous| self.tracked[&previous].is_leased());
            if follows && message.state == State::Blocked {
                self.followers.insert(message.rank(id));
            } else {
                self.followers.remove(&message.rank(id));
            }
        }
    }

    /// Returns the blocked messages of pipelined groups whose predecessor is leased.
    pub(crate) const fn followers(&self) -> &BTreeSet<Rank> {
        &self.followers
    }

    /// Returns the next message of a pipelined group.
    pub(crate) fn pipelined_successor(&self, id: u64) -> Option<Rank> {
        let next = self.groups.after(self.tracked.get(&id)?.pipeline()?, id)?;
        Some(self.tracked[&next].rank(next))
    }

    /// Returns `None` unless the message is a follower and is due.
    pub(crate) fn predecessors(&self, follower: Rank) -> Option<Predecessors> {
        let message = self.tracked.get(&follower.id)?;
        if !self.followers.contains(&follower) || message.spec.due > self.now {
            return None;
        }
        let group = message.pipeline()?;
        let head = self.groups.first(group).filter(|head| !self.ownership.is_awaited(*head));
        Some(Predecessors { head, previous: self.groups.before(group, follower.id)? })
    }

    /// Returns the next ready message.
    pub(crate) fn first_ready(&self) -> Option<Rank> {
        let id = self.next_ready()?;
        Some(Rank { priority: Reverse(self.ready.priority(id)?), id })
    }
}
