//! The durable state of one replica, and the writes that change it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::{Entry, HardState, Index, Membership, Persist, Restored, SnapshotMeta, Term};
use sim::raft_log;

use super::Bug;

pub(super) type Ranges = Vec<RangeInclusive<Index>>;

/// A snapshot of the state machine, with its metadata.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) meta: SnapshotMeta,
    pub(super) machine: Vec<u8>,
}

/// One write, which is atomic across a crash.
#[derive(Clone, Debug)]
pub(super) enum Write {
    Persist(Persist),
    /// Saves a snapshot file.
    Save(Snapshot),
    /// Restarts the log after the saved snapshot, whose state machine retains the `wanted` entries.
    /// Local entries up to `trusted` are known to be committed, and are kept.
    Reset {
        wanted: Ranges,
        trusted: Index,
    },
    Refill(Vec<Entry>),
    Filled,
    Compact {
        through: Index,
        keep: Ranges,
    },
}

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) hard_state: HardState,
    /// The last compacted entry.
    pub(super) base: Index,
    /// The term of the entry at `base`.
    pub(super) base_term: Term,
    pub(super) base_membership: Option<(Index, Arc<Membership>)>,
    /// The entries after the base, and the earlier ones that the state machine retains.
    pub(super) log: BTreeMap<Index, Entry>,
    pub(super) snapshot: Option<Snapshot>,
    /// True while retained entries are missing and must be backfilled.
    pub(super) filling: bool,
}

impl Disk {
    pub(super) fn bootstrapped(members: &Membership) -> Self {
        let (hard_state, first) = Restored::bootstrap_records(members);
        Self { hard_state, log: BTreeMap::from([(first.index, first)]), ..Self::default() }
    }

    pub(super) fn last(&self) -> Index {
        self.log.last_key_value().map_or(self.base, |(last, _)| self.base.max(*last))
    }

    pub(super) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base {
            Some(self.base_term)
        } else {
            self.log.get(&index).map(|entry| entry.term)
        }
    }

    pub(super) fn missing(&self, wanted: &Ranges) -> Vec<Index> {
        let all = wanted.iter().flat_map(|range| range.start().0..=range.end().0).map(Index);
        all.filter(|index| !self.log.contains_key(index)).collect()
    }

    pub(super) fn write(&mut self, write: Write, bug: Bug) {
        match write {
            Write::Persist(persist) => {
                self.hard_state = persist.hard_state.unwrap_or(self.hard_state);
                if let Some(from) = persist.truncate_from {
                    self.log.split_off(&from);
                }
                for entry in persist.entries {
                    assert_eq!(entry.index, self.last().next(), "a log on disk has no gaps");
                    self.log.insert(entry.index, entry);
                }
            }
            Write::Save(snapshot) => self.snapshot = Some(snapshot),
            Write::Reset { wanted, trusted } => self.reset(&wanted, trusted, bug),
            Write::Refill(entries) => {
                self.log.extend(entries.into_iter().map(|entry| (entry.index, entry)));
            }
            Write::Filled => self.filling = false,
            Write::Compact { through, keep } => self.compact(through, &keep),
        }
    }

    fn reset(&mut self, wanted: &Ranges, trusted: Index, bug: Bug) {
        let SnapshotMeta { index, term, membership } =
            self.snapshot.as_ref().expect("the snapshot is saved before the reset").meta.clone();
        let keeps = bug != Bug::ResetDropsKept;
        self.log.retain(|at, _| keeps && *at <= trusted && is_in(wanted, *at));
        self.base = index;
        self.base_term = term;
        self.base_membership = Some((index, membership));
        self.filling = keeps && !self.missing(wanted).is_empty();
    }

    fn compact(&mut self, through: Index, keep: &Ranges) {
        if through <= self.base {
            return;
        }
        let term = self.term(through).expect("only durable entries are compacted");
        let compacted = self.log.range(self.base.next()..=through).map(|(_, entry)| entry);
        self.base_membership =
            raft_log::memberships(compacted).pop().or(self.base_membership.take());
        self.log.retain(|index, _| through < *index || is_in(keep, *index));
        self.base = through;
        self.base_term = term;
    }

    /// Returns the state from which the core restarts. If a snapshot installation is incomplete,
    /// also returns the last index that is known to be committed.
    pub(super) fn restored(&self) -> (Restored, Option<Index>) {
        let hard_state = self.hard_state;
        if let Some(Snapshot { meta, .. }) = &self.snapshot {
            let is_in_log = self.base <= meta.index && self.term(meta.index) == Some(meta.term);
            if self.filling || !is_in_log {
                let trusted = self.base.max(hard_state.commit.min(self.last())).min(meta.index);
                let restored = Restored {
                    hard_state,
                    base: (meta.index, meta.term),
                    runs: VecDeque::new(),
                    last: meta.index,
                    memberships: vec![(meta.index, meta.membership.clone())],
                    snapshot: Some(meta.clone()),
                };
                return (restored, Some(trusted));
            }
        }
        let entries = self.log.range(self.base.next()..).map(|(_, entry)| entry);
        let runs = raft_log::term_runs(entries.clone());
        let memberships =
            self.base_membership.iter().cloned().chain(raft_log::memberships(entries)).collect();
        let snapshot = self.snapshot.as_ref().map(|snapshot| snapshot.meta.clone());
        let base = (self.base, self.base_term);
        let last = self.last();
        (Restored { hard_state, snapshot, base, runs, last, memberships }, None)
    }

    /// Reads up to `max_bytes` of entries. The first entry may exceed the limit.
    pub(super) fn read(&self, from: Index, through: Index, max_bytes: usize) -> Vec<Entry> {
        raft_log::read(from, through, max_bytes, |index| self.log.get(&index))
    }

    /// Returns the hard state to keep when the replica is removed.
    pub(super) fn left(&self) -> HardState {
        let last = self.last();
        self.hard_state.left(self.term(last).unwrap_or_default(), last)
    }
}

fn is_in(ranges: &Ranges, index: Index) -> bool {
    ranges.iter().any(|range| range.contains(&index))
}
