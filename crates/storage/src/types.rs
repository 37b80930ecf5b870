//! The writes, tokens and group state of the log's interface.

use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::{Entry, GroupId, HardState, Index, Term};

use crate::error::{Fault, WriteError};

/// One change of one group. The writes of one submit become durable together or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Appends entries. The first index must follow the last entry, or be 1 for a new group.
    Append {
        group: GroupId,
        /// Entries with consecutive indexes.
        entries: Vec<Entry>,
    },
    /// Replaces the group's Raft hard state.
    HardState {
        group: GroupId,
        /// Term, vote and commit hint, atomically.
        hard_state: HardState,
    },
    /// Drops the entries `from..=last`, which conflict with the leader's.
    Truncate {
        group: GroupId,
        /// The first index to drop. It must not be compacted.
        from: Index,
    },
    /// Drops the entries up to `through`, which a snapshot covers, except those in `keep`.
    Compact {
        group: GroupId,
        /// The last index the snapshot covers, at most the last entry.
        through: Index,
        /// All entries that the state machine still reads, as sorted, disjoint ranges. Entries that
        /// an earlier compaction dropped are not restored.
        keep: Vec<RangeInclusive<Index>>,
    },
    /// Restarts the log after an installed snapshot, and drops all entries except those in `keep`.
    /// The hard state is kept. A reset also repairs a corrupt group, which retains no entries. See
    /// also [`Write::reset`].
    Reset {
        group: GroupId,
        /// The next index to append, one after the snapshot's.
        next: Index,
        /// The term of the snapshot's last entry.
        term: Term,
        /// The entries that the snapshot refers to, as sorted, disjoint ranges. The caller
        /// guarantees that those already in this log are the ones that the snapshot means.
        keep: Vec<RangeInclusive<Index>>,
        /// Starts a backfill of the missing ones: [`Write::Refill`] adds them, and
        /// [`Write::Filled`] ends it. The flag survives restarts.
        filling: bool,
    },
    /// Backfills entries from another member's log below the start of a log that was reset as
    /// `filling`. Entries that are already present are ignored.
    Refill {
        group: GroupId,
        /// Entries in ascending order, possibly with gaps.
        entries: Vec<Entry>,
    },
    /// Ends a backfill.
    Filled { group: GroupId },
    /// Removes the group, if it exists. Its id must never be reused.
    Remove { group: GroupId },
}

impl Write {
    /// A reset that drops every entry.
    #[must_use]
    pub const fn reset(group: GroupId, next: Index, term: Term) -> Self {
        Self::Reset { group, next, term, keep: Vec::new(), filling: false }
    }

    /// The group that this changes.
    #[must_use]
    pub const fn group(&self) -> GroupId {
        match self {
            Self::Append { group, .. }
            | Self::HardState { group, .. }
            | Self::Truncate { group, .. }
            | Self::Compact { group, .. }
            | Self::Reset { group, .. }
            | Self::Refill { group, .. }
            | Self::Filled { group }
            | Self::Remove { group } => *group,
        }
    }
}

/// Identifies a submit. Tokens become durable in order, so each implies all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoToken(pub u64);

/// The durability watermark of the log.
#[derive(Clone, Debug, Default)]
pub struct Durable {
    /// All submits up to this token are durable.
    pub token: IoToken,
    /// Set if the log has failed. The outcome of submits after `token` is unknown until recovery,
    /// so the process must exit.
    pub failed: Option<Arc<WriteError>>,
}

/// The durable state of one group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupState {
    /// The Raft hard state.
    pub hard_state: HardState,
    /// The first entry of the contiguous tail, or `last + 1` if it is empty. Retained entries lie
    /// below it.
    pub first: Index,
    /// The newest entry; `first - 1` if the tail is empty.
    pub last: Index,
    /// The term of `last`, even if a snapshot has replaced that entry.
    pub last_term: Term,
    /// The term of the entry before `first`; 0 if `first` is 1.
    pub compacted_term: Term,
    /// The entries that compaction retained below `first`, as sorted, disjoint ranges.
    pub retained: Vec<RangeInclusive<Index>>,
    /// True during a backfill, while entries that the snapshot refers to are missing.
    pub filling: bool,
    /// Set if the log is corrupt. The group must neither vote nor serve until it is reset or
    /// removed.
    pub faulty: Option<Fault>,
}
