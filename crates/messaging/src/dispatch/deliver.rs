//! Selects the messages to deliver, with the group semantics of SQS FIFO queues.
//!
//! A message of a group is delivered only after all its predecessors are settled, or in the same
//! batch with them. While the first message of a group is leased, no other batch contains that
//! group. If the message is released, delivery restarts with it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Dispatcher, State};
use crate::ids::{Epoch, Millis};

/// A message that was leased to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedMessage {
    /// The message id or offset.
    pub id: u64,
    /// The delivery number, starting at 1.
    pub delivery: u32,
    /// The lease deadline.
    pub until: Millis,
}

/// The number of messages of one group that a batch may contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PerGroup {
    /// Any number, for a consumer that processes a batch in order.
    #[default]
    Many,
    /// One, for a consumer that processes a batch concurrently.
    One,
}

/// A deliverable message. Candidates sort in delivery order: highest priority first, then by id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    priority: Reverse<usize>,
    id: u64,
}

impl Dispatcher {
    /// Leases up to `max` messages with the deadline `until`. Call [`Self::advance`] first.
    pub fn take(
        &mut self,
        max: usize,
        per_group: PerGroup,
        until: Millis,
        epoch: Epoch,
    ) -> Vec<LeasedMessage> {
        let mut taken = Vec::new();
        // Messages that are unblocked only because their predecessor is in this batch.
        let mut successors = Vec::new();
        let mut successor = None;
        while taken.len() < max
            && let Some(id) = self.next_after(successor)
        {
            taken.push(self.deliver(id, until, epoch));
            successor = match per_group {
                PerGroup::Many => self.unblock_successor(id),
                PerGroup::One => None,
            };
            if let Some(id) = successor {
                successors.push(id);
            }
        }
        // The successors that did not fit into the batch must wait for their predecessors again.
        for id in successors {
            if self.tracked[&id].state == State::Ready {
                self.enter(id, State::Blocked);
            }
        }
        taken
    }

    /// Iterates over the messages in the order in which a single unlimited batch would contain
    /// them.
    pub fn upcoming(&self) -> impl Iterator<Item = u64> + '_ {
        let ready = self
            .ready_in_order()
            .map(|(priority, id)| Candidate { priority: Reverse(priority), id });
        let mut ready = ready.peekable();
        // Messages that are unblocked by a predecessor in that batch.
        let mut successors = BTreeSet::new();
        // The successor of the message that was returned last.
        let mut successor: Option<Candidate> = None;
        std::iter::from_fn(move || {
            let first = ready.peek().into_iter().chain(successors.first()).min().copied()?;
            // As in `next_after`, the batch continues a group unless a higher priority is ready.
            let next = match successor {
                Some(successor) if successor.priority == first.priority => successor,
                _ => first,
            };
            let was_successor = successors.remove(&next);
            if !was_successor {
                ready.next();
            }
            successor = self.due_successor(next.id).map(|id| {
                let priority = usize::from(self.tracked[&id].spec.priority);
                Candidate { priority: Reverse(priority), id }
            });
            if let Some(successor) = successor {
                successors.insert(successor);
            }
            Some(next.id)
        })
    }

    /// Leases one ready message.
    pub(crate) fn deliver(&mut self, id: u64, until: Millis, epoch: Epoch) -> LeasedMessage {
        self.enter(id, State::Leased { until, epoch, since: self.now });
        let message = self.tracked.get_mut(&id).expect("the message was just leased");
        message.attempts = message.attempts.saturating_add(1);
        message.reported = false;
        if message.first_ms == 0 {
            message.first_ms = self.now;
        }
        let delivery = message.attempts;
        self.report(id);
        LeasedMessage { id, delivery, until }
    }

    /// Returns the next message of a batch. It continues the current group, which leaves other
    /// groups to other consumers, unless a message with a higher priority is ready.
    fn next_after(&self, successor: Option<u64>) -> Option<u64> {
        let first = self.next_ready()?;
        let has_top_priority = |id: &u64| self.ready.priority(*id) == self.ready.priority(first);
        successor.filter(has_top_priority).or(Some(first))
    }

    /// Unblocks the successor of a message that was just leased, if it is due.
    fn unblock_successor(&mut self, id: u64) -> Option<u64> {
        let next = self.due_successor(id)?;
        self.enter(next, State::Ready);
        Some(next)
    }

    /// Returns the successor of `id` in its group, if it is blocked and due.
    fn due_successor(&self, id: u64) -> Option<u64> {
        let group = self.tracked.get(&id)?.spec.group?;
        let next = self.groups.after(group, id)?;
        let message = &self.tracked[&next];
        (message.state == State::Blocked && message.spec.due <= self.now).then_some(next)
    }
}
