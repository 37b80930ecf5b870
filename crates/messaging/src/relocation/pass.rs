//! Selects the entries to relocate, in steps of bounded size.

use consensus::Index;

use super::{MessageStore, Relocation};
use crate::ids::Offset;
use crate::partition::Partition;
use crate::sparse::{DeadBytes, MessageLocations, Owner};

/// A step ends with the entry or span that brings its copied bytes to this size.
pub const MAX_STEP_BYTES: u64 = 1 << 20;
/// A step ends with the entry or span that brings the bytes that it reads to this size.
const MAX_STEP_READ_BYTES: u64 = 16 << 20;
/// A step ends when it has examined this many messages and entries.
const MAX_STEP_EXAMINED: usize = 10_000;
/// Maximum number of log entries that one step proposes.
const MAX_STEP_RELOCATIONS: usize = 64;

/// The state of the leader's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskSpace {
    /// An entry is relocated if at least 20% of it is dead.
    Available,
    /// The copy takes space that acks may need. An entry is relocated only if at least 75% of it is
    /// dead, and the rest does not exceed [`MAX_STEP_BYTES`].
    Full,
}

impl DiskSpace {
    fn is_worthwhile(self, live_bytes: u64, dead_bytes: u64) -> bool {
        match self {
            Self::Available => dead_bytes > 0 && 4 * dead_bytes >= live_bytes,
            Self::Full => dead_bytes >= 3 * live_bytes && live_bytes <= MAX_STEP_BYTES,
        }
    }
}

/// The entries of a group that had dead bytes at one moment.
#[derive(Debug)]
pub struct Candidates {
    /// The owner is `None` for the spans of a regular partition.
    by_owner: Vec<(Option<Owner>, DeadBytes)>,
}

/// The fields are in the order in which a pass visits candidates, so that neighbors share an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    owner: Option<Owner>,
    /// The id of a message that is or was in the entry.
    near: u64,
    index: Index,
}

impl Candidates {
    /// Captures the candidates. The cost does not depend on their number.
    #[must_use]
    pub fn of(store: MessageStore<'_>) -> Self {
        let partition = match store {
            MessageStore::Partition(partition) => partition,
            MessageStore::Queue(queue) => {
                return Self { by_owner: vec![(Some(Owner::Queue), queue.dead_bytes().clone())] };
            }
        };
        let published = match partition.keyed() {
            Some(keyed) => (Some(Owner::CompactedPartition), keyed.dead_bytes().clone()),
            None => (None, partition.spans().dead_bytes_with_purged()),
        };
        let mut by_owner = vec![published];
        for (id, subscription) in partition.subscriptions() {
            by_owner.push((Some(Owner::Redriven(id)), subscription.extension.dead_bytes.clone()));
        }
        Self { by_owner }
    }

    /// Sorts the candidates. This does not need the state machine.
    #[must_use]
    pub fn into_pass(self) -> Pass {
        let mut remaining = Vec::new();
        for (owner, dead_bytes) in self.by_owner {
            let entries = dead_bytes.entries();
            remaining.extend(entries.map(|(index, near)| Candidate { owner, near, index }));
        }
        remaining.sort_unstable_by(|first, second| second.cmp(first));
        Pass { remaining }
    }
}

/// One visit of all [`Candidates`].
#[derive(Debug)]
pub struct Pass {
    /// The next candidate is the last one.
    remaining: Vec<Candidate>,
}

impl Pass {
    /// Returns true if every candidate was visited.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Plans the relocation of the next candidates that are sparse now. The result can be empty before
    /// the pass is done. The relocations can be proposed in any order.
    pub fn next_step(&mut self, store: MessageStore<'_>, space: DiskSpace) -> Vec<Relocation> {
        let mut step = Step { space, relocations: Vec::new(), copied: 0, read: 0, examined: 0 };
        while !step.is_full()
            && let Some(candidate) = self.remaining.pop()
        {
            step.examine(store, candidate);
        }
        step.relocations
    }
}

struct Step {
    space: DiskSpace,
    relocations: Vec<Relocation>,
    copied: u64,
    read: u64,
    examined: usize,
}

impl Step {
    fn is_full(&self) -> bool {
        self.copied >= MAX_STEP_BYTES
            || self.read >= MAX_STEP_READ_BYTES
            || self.examined >= MAX_STEP_EXAMINED
            || self.relocations.len() >= MAX_STEP_RELOCATIONS
    }

    fn examine(&mut self, store: MessageStore<'_>, candidate: Candidate) {
        self.examined += 1;
        match (store, candidate.owner) {
            (MessageStore::Queue(queue), Some(owner @ Owner::Queue)) => {
                self.examine_entry(owner, queue, queue.dead_bytes(), candidate);
            }
            (MessageStore::Partition(partition), Some(owner @ Owner::CompactedPartition)) => {
                if let Some(keyed) = partition.keyed() {
                    self.examine_entry(owner, keyed, keyed.dead_bytes(), candidate);
                }
            }
            (MessageStore::Partition(partition), Some(owner @ Owner::Redriven(id))) => {
                if let Some(subscription) = partition.subscription(id) {
                    let redriven = &subscription.extension;
                    self.examine_entry(owner, redriven, &redriven.dead_bytes, candidate);
                }
            }
            (MessageStore::Partition(partition), None) => {
                self.examine_span(partition, candidate);
            }
            // The candidate is from another kind of group.
            _ => (),
        }
    }

    fn examine_entry(
        &mut self,
        owner: Owner,
        messages: &impl MessageLocations,
        dead_bytes: &DeadBytes,
        candidate: Candidate,
    ) {
        let survivors = messages.survivors(candidate.index, candidate.near);
        self.examined += survivors.len();
        let Some(first) = survivors.first() else { return };
        let live_bytes = survivors.iter().map(|location| location.size.total()).sum();
        if !self.admit(live_bytes, dead_bytes.of(candidate.index)) {
            return;
        }
        let previous_id = messages.locations_before(first.id).next().map(|location| location.id);
        let continues_run = previous_id.is_some_and(|previous_id| {
            self.relocations.last().is_some_and(|run| run.ends_with(owner, previous_id))
        });
        if !continues_run {
            self.relocations.push(Relocation::of_messages(owner));
        }
        let run = self.relocations.last_mut().expect("a relocation was continued or added");
        for location in survivors {
            run.add_message(location, messages.details(location.id));
        }
    }

    fn examine_span(&mut self, partition: &Partition, candidate: Candidate) {
        let spans = partition.spans();
        let span = spans.at(Offset(candidate.near));
        let Some(span) = span.filter(|span| span.first_index == candidate.index) else { return };
        let purged_bytes = spans.purged_bytes_of(&span);
        let dead_bytes = spans.dead_bytes.of(span.first_index) + purged_bytes;
        if self.admit(span.bytes - purged_bytes, dead_bytes) {
            self.relocations.push(Relocation::of_span(partition, span));
        }
    }

    /// Returns true, and counts the bytes, if an entry or span is worth its copy.
    fn admit(&mut self, live_bytes: u64, dead_bytes: u64) -> bool {
        let is_worthwhile = self.space.is_worthwhile(live_bytes, dead_bytes);
        if is_worthwhile {
            self.copied += live_bytes;
            self.read += live_bytes + dead_bytes;
        }
        is_worthwhile
    }
}
