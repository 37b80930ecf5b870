//! Asynchronous persistence: tracks writes in progress and delays the messages that depend on them.

use std::collections::VecDeque;

use super::Raft;

use crate::effect::{Effect, Persist, Ticket};
use crate::ids::{HardState, Index, NodeId, Term};
use crate::log::Slice;
use crate::message::Message;
use crate::mutants::{self, Mutant};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingWrites {
    /// The newest issued ticket, and the newest durable one.
    issued: Ticket,
    durable: Ticket,
    /// Writes in progress, oldest first.
    writes: VecDeque<PendingWrite>,
    /// Messages that wait for a ticket to become durable, in order.
    delayed: VecDeque<DelayedMessage>,
    /// The next write must include the hard state.
    hard_state_dirty: bool,
    truncate_from: Option<Index>,
    /// The last index submitted to the disk.
    submitted: Index,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingWrite {
    ticket: Ticket,
    /// The last index that the write makes durable.
    last: Index,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct DelayedMessage {
    /// The write that must be durable before the message is sent.
    ticket: Ticket,
    to: NodeId,
    message: Message,
}

impl PendingWrites {
    pub(super) fn new(last: Index) -> Self {
        Self {
            issued: Ticket(0),
            durable: Ticket(0),
            writes: VecDeque::new(),
            delayed: VecDeque::new(),
            hard_state_dirty: false,
            truncate_from: None,
            submitted: last,
        }
    }

    fn issue(&mut self, last: Index) -> Ticket {
        self.issued = Ticket(self.issued.0 + 1);
        self.writes.push_back(PendingWrite { ticket: self.issued, last });
        self.issued
    }

    /// Frees empty queues, to keep idle groups small.
    fn free_empty_queues(&mut self) {
        if self.writes.is_empty() {
            self.writes = VecDeque::new();
        }
        if self.delayed.is_empty() {
            self.delayed = VecDeque::new();
        }
    }

    /// Renumbers tickets and deduplicates delayed messages for [`Raft::forget_time`].
    pub(super) fn renumber_tickets(&mut self) -> u64 {
        let offset = self.durable.0;
        self.issued.0 -= offset;
        self.durable.0 -= offset;
        for write in &mut self.writes {
            write.ticket.0 -= offset;
        }
        for mut delayed in std::mem::take(&mut self.delayed) {
            delayed.ticket.0 -= offset;
            let is_same = |earlier: &DelayedMessage| {
                earlier.to == delayed.to && earlier.message == delayed.message
            };
            if !self.delayed.iter().any(is_same) {
                self.delayed.push_back(delayed);
            }
        }
        offset
    }

    /// Returns the ticket whose completion makes the current hard state durable.
    fn next_durable(&self) -> Ticket {
        if self.hard_state_dirty { Ticket(self.issued.0 + 1) } else { self.issued }
    }

    /// Records a truncation at `from`. Writes in progress no longer make any entry from there on
    /// durable.
    fn truncate(&mut self, from: Index) {
        if !mutants::is(Mutant::OldWritesCount) {
            for write in &mut self.writes {
                write.last = write.last.min(Index(from.0 - 1));
            }
        }
        if from <= self.submitted {
            let earliest = self.truncate_from.map_or(from, |earlier| earlier.min(from));
            self.truncate_from = Some(earliest);
            self.submitted = Index(from.0 - 1);
        }
    }
}

impl Raft {
    /// Reports that all writes up to `ticket` are durable. Tickets may arrive late or out of order.
    pub fn handle_persisted(&mut self, ticket: Ticket) {
        if self.poisoned || ticket <= self.pending.durable {
            return;
        }
        self.pending.durable = ticket;
        while let Some(write) = self.pending.writes.pop_front_if(|write| write.ticket <= ticket) {
            self.log.set_durable(write.last);
        }
        while let Some(delayed) =
            self.pending.delayed.pop_front_if(|delayed| delayed.ticket <= ticket)
        {
            self.release(delayed.to, delayed.message);
        }
        self.pending.free_empty_queues();
        if self.is_leader() {
            self.advance_commit();
        }
    }

    fn release(&mut self, to: NodeId, message: Message) {
        if to == self.node() {
            self.receive(to, message);
        } else {
            self.send(to, message);
        }
    }

    /// Sends a message once the current term and vote are durable.
    pub(super) fn send_durably(&mut self, to: NodeId, message: Message) {
        let ticket = self.pending.next_durable();
        if ticket <= self.pending.durable {
            self.release(to, message);
        } else {
            self.pending.delayed.push_back(DelayedMessage { ticket, to, message });
        }
    }

    /// Sends a message immediately, unless a term or vote change has yet to be submitted to the
    /// disk. In that case the message waits until the change is durable.
    pub(super) fn send_after_term_change(&mut self, to: NodeId, message: Message) {
        if self.pending.hard_state_dirty {
            self.send_durably(to, message)
        } else {
            self.send(to, message)
        }
    }

    /// Updates the term and the vote. They are persisted as one record, so that a crash cannot
    /// preserve one without the other (§5.1, §5.2).
    pub(super) fn set_term_and_vote(&mut self, term: Term, voted_for: Option<NodeId>) {
        if (self.hard_state.term, self.hard_state.voted_for) != (term, voted_for) {
            self.hard_state.term = term;
            self.hard_state.voted_for = voted_for;
            self.pending.hard_state_dirty = true;
        }
    }

    /// Truncates the entries from `from` on, which conflict with the leader's log.
    pub(super) fn truncate(&mut self, from: Index) {
        self.log.truncate(from);
        self.pending.truncate(from);
        self.truncate_memberships(from);
    }

    pub(super) fn flush_persist(&mut self) {
        let pending = &mut self.pending;
        let has_entries = pending.submitted < self.log.last();
        if !has_entries && !pending.hard_state_dirty && pending.truncate_from.is_none() {
            return;
        }
        let entries = match self.log.slice(pending.submitted.next(), usize::MAX) {
            Slice::Entries(entries) => entries,
            Slice::OnDisk | Slice::Compacted => unreachable!("unpersisted entries are in memory"),
        };
        if mutants::is(Mutant::TwoRecords) {
            self.inject_torn_hard_state();
        }
        let pending = &mut self.pending;
        let hard_state = pending.hard_state_dirty.then_some(self.hard_state);
        let truncate_from = pending.truncate_from.take();
        pending.hard_state_dirty = false;
        pending.submitted = self.log.last();
        let ticket = pending.issue(self.log.last());
        self.effects.push(Effect::Persist(Persist { ticket, hard_state, truncate_from, entries }));
    }

    /// [`Mutant::TwoRecords`]: writes the new term with a wrong vote ahead of the real record.
    fn inject_torn_hard_state(&mut self) {
        if self.pending.hard_state_dirty {
            let ticket = self.pending.issue(Index::ZERO);
            let hard_state = Some(HardState { voted_for: Some(self.node()), ..self.hard_state });
            let persist = Persist { ticket, hard_state, truncate_from: None, entries: Vec::new() };
            self.effects.push(Effect::Persist(persist));
        }
    }

    /// Issues the ticket for a snapshot that replaces the log. Earlier writes no longer advance the
    /// durable index.
    pub(super) fn persist_reset(&mut self, index: Index) -> Ticket {
        for write in &mut self.pending.writes {
            write.last = Index::ZERO;
        }
        self.pending.truncate_from = None;
        self.pending.submitted = index;
        self.pending.issue(index)
    }
}
