//! A node's simulated disk: its durable state, and the pending writes that a crash loses.

use std::collections::VecDeque;
use std::sync::Arc;

use consensus::{
    Entry, HardState, Index, Membership, NodeId, Persist, Restored, SnapshotMeta, Term, Ticket,
};
use sim::raft_log;

use super::state_machine::Machine;

/// One atomic write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Write {
    HardState(HardState),
    Truncate(Index),
    Entries(Vec<Entry>),
    Install(Snapshot),
}

/// A snapshot of the state machine, with its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Snapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) machine: Machine,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    /// The last compacted entry. `base_membership` is the membership in effect there.
    pub(crate) base: Index,
    /// The term of the entry at `base`.
    base_term: Term,
    base_membership: Option<(Index, Arc<Membership>)>,
    log: Vec<Entry>,
    pub(crate) snapshot: Option<Snapshot>,
    /// Writes that are submitted but not durable.
    pub(crate) pending: VecDeque<(Ticket, Vec<Write>)>,
    /// The entries that the node had before it left the group.
    former: Vec<(Index, Term)>,
}

impl Disk {
    /// Creates the disk of an initial member, or with `None` the empty disk of a joining node.
    pub(crate) fn new(initial_members: Option<&Membership>) -> Self {
        let Some(initial_members) = initial_members else { return Self::default() };
        let (hard_state, first) = Restored::bootstrap_records(initial_members);
        Self { hard_state, log: vec![first], ..Self::default() }
    }

    pub(crate) fn submit(&mut self, persist: Persist) {
        let Persist { ticket, hard_state, truncate_from, entries, .. } = persist;
        let mut writes: Vec<Write> = hard_state.map(Write::HardState).into_iter().collect();
        writes.extend(truncate_from.map(Write::Truncate));
        if !entries.is_empty() {
            writes.push(Write::Entries(entries));
        }
        self.pending.push_back((ticket, writes));
    }

    pub(crate) fn submit_install(&mut self, ticket: Ticket, snapshot: Snapshot) {
        self.pending.push_back((ticket, vec![Write::Install(snapshot)]));
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.pending
            .iter()
            .any(|(_, writes)| writes.iter().any(|write| matches!(write, Write::Install(_))))
    }

    /// Makes the oldest pending write durable.
    pub(crate) fn sync_one(&mut self) -> Option<Ticket> {
        let (ticket, writes) = self.pending.pop_front()?;
        for write in writes {
            self.write(write);
        }
        Some(ticket)
    }

    fn write(&mut self, write: Write) {
        match write {
            Write::HardState(hard_state) => self.hard_state = hard_state,
            Write::Truncate(from) => self.log.truncate((from.0 - self.base.0 - 1) as usize),
            Write::Entries(entries) => {
                for entry in entries {
                    assert_eq!(entry.index, self.last().next(), "a log on disk has no gaps");
                    self.log.push(entry);
                }
            }
            Write::Install(snapshot) => {
                let SnapshotMeta { index, term, membership } = snapshot.meta.clone();
                self.log.clear();
                self.base = index;
                self.base_term = term;
                self.base_membership = Some((index, membership));
                self.snapshot = Some(snapshot);
            }
        }
    }

    /// Simulates a power failure, which loses all pending writes.
    pub(crate) fn crash(&mut self) {
        self.pending.clear();
    }

    pub(crate) fn last(&self) -> Index {
        Index(self.base.0 + self.log.len() as u64)
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let at = index.0.checked_sub(self.base.0 + 1)?;
        self.log.get(at as usize)
    }

    /// Returns the term of a durable entry.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base {
            return Some(self.base_term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// Returns true if the entry is in the durable log or covered by its snapshot.
    pub(crate) fn has(&self, index: Index, term: Term) -> bool {
        index < self.base || self.term(index) == Some(term)
    }

    /// Like [`Self::has`], but includes the entries discarded on leaving the group.
    pub(crate) fn had(&self, index: Index, term: Term) -> bool {
        self.has(index, term) || self.former.contains(&(index, term))
    }

    /// Discards the log after the node's removal, but keeps its hard state.
    pub(crate) fn leave(&mut self) {
        let last = self.last();
        let last_term = self.term(last).unwrap_or_default();
        let mut former = std::mem::take(&mut self.former);
        former.extend(self.log.iter().map(|entry| (entry.index, entry.term)));
        *self =
            Self { hard_state: self.hard_state.left(last_term, last), former, ..Self::default() };
    }

    /// Discards a corrupt disk, including the hard state, after the entry at `by` renewed the node.
    pub(crate) fn rebuild(&mut self, by: (Term, Index), node: NodeId) {
        self.leave();
        self.hard_state = HardState::default().renewed(by, node);
    }

    /// Discards the entries up to `through`, which a snapshot covers.
    pub(crate) fn compact(&mut self, through: Index) {
        let Some(count) = through.0.checked_sub(self.base.0) else { return };
        let term = self.term(through).expect("only durable entries are compacted");
        let compacted: Vec<Entry> = self.log.drain(..count as usize).collect();
        self.base_membership =
            raft_log::memberships(&compacted).pop().or(self.base_membership.take());
        self.base = through;
        self.base_term = term;
    }

    /// Returns the membership at the base and every later durable one, with their indexes.
    pub(crate) fn memberships(&self) -> Vec<(Index, Arc<Membership>)> {
        self.base_membership.iter().cloned().chain(raft_log::memberships(&self.log)).collect()
    }

    /// Returns the state from which the core restarts.
    pub(crate) fn restored(&self) -> Restored {
        Restored {
            hard_state: self.hard_state,
            snapshot: self.snapshot.as_ref().map(|snapshot| snapshot.meta.clone()),
            base: (self.base, self.base_term),
            runs: raft_log::term_runs(&self.log),
            last: self.last(),
            memberships: self.memberships(),
        }
    }

    /// Reads up to `max_bytes` of entries. The first entry may exceed the limit.
    pub(crate) fn read(&self, from: Index, through: Index, max_bytes: usize) -> Vec<Entry> {
        raft_log::read(from, through, max_bytes, |index| self.entry(index))
    }
}
