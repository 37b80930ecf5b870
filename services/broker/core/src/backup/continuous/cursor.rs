//! The position of an archive in the logs of all groups.

use std::collections::BTreeMap;

use archive::{Checkpoint, Frame};
use consensus::{GroupId, Index, Term};
use erased::InsertEach as _;
use messaging::catalog::CATALOG;
use raft_node::LogPin;
use serde::{Deserialize, Serialize};

use super::FORMAT_VERSION;

/// The order of the fields is part of the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) head: CursorHead,
    /// Identifies the pin of this archive on each broker.
    pub(super) holder: u64,
    /// Groups from this ID on were created after the archive's last catalog entry.
    pub(super) next_group: GroupId,
    /// The catalog and all older groups, except the deleted ones whose logs are completely archived.
    pub(super) groups: BTreeMap<GroupId, LogPosition>,
}

/// The first fields of a cursor, which a restore checks.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CursorHead {
    version: u32,
    /// The time of the checkpoint.
    pub(super) time_ms: u64,
    /// Cluster time minus the wall clock.
    pub skew_ms: i64,
    /// The number of entries in all batches since the start of the base.
    pub entry_count: u64,
}

/// The last archived entry of a group.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct LogPosition {
    pub(super) index: Index,
    /// It is 0 if it is unknown.
    pub(super) term: Term,
    /// All further entries are later than this time. It is 0 unless it is after the checkpoint.
    pub(super) through_ms: u64,
}

impl LogPosition {
    /// The start of a new group, whose first entry is its initial membership.
    pub(super) const START: Self = Self::new(Index(1), Term(0));

    pub(super) const fn new(index: Index, term: Term) -> Self {
        Self { index, term, through_ms: 0 }
    }

    /// Returns false if an entry of `term` at this index belongs to another history.
    pub(super) fn has_term(&self, term: Term) -> bool {
        self.term == Term(0) || self.term == term
    }
}

impl CursorHead {
    /// Returns `None` if the bytes are not a cursor of this release.
    #[must_use]
    pub fn decode(cursor: &[u8]) -> Option<Self> {
        postcard::from_bytes(cursor).ok().filter(|head: &Self| head.version == FORMAT_VERSION)
    }
}

impl Cursor {
    /// Creates the cursor of a new archive, which needs every entry of every group.
    pub(super) fn new() -> Self {
        let head = CursorHead { version: FORMAT_VERSION, time_ms: 0, skew_ms: 0, entry_count: 0 };
        Self { head, holder: rand::random(), next_group: GroupId(0), groups: BTreeMap::new() }
    }

    /// Returns `None` if the bytes are not the cursor of a checkpoint of this release.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        CursorHead::decode(bytes)?;
        let cursor: Self = postcard::from_bytes(bytes).ok()?;
        let indexes = cursor.groups.values().map(|position| position.index.0);
        let mut counters = indexes.chain([cursor.head.time_ms, cursor.head.entry_count]);
        let can_advance = counters.all(|counter| counter < u64::MAX / 2);
        (can_advance && cursor.groups.contains_key(&CATALOG)).then_some(cursor)
    }

    pub(super) fn checkpoint(&self) -> Frame {
        let cursor = postcard::to_stdvec(self).expect("encoding a cursor into a Vec cannot fail");
        let time_ms = self.head.time_ms;
        Frame::Checkpoint(Checkpoint::new(time_ms, String::new(), cursor.into()))
    }

    /// Returns `None` if the archive needs nothing more of the group.
    pub(super) fn position(&self, group: GroupId) -> Option<LogPosition> {
        let of_new_group = (group >= self.next_group).then_some(LogPosition::START);
        self.groups.get(&group).copied().or(of_new_group)
    }

    pub(super) fn pin(&self) -> LogPin {
        let positions = self.groups.iter().map(|(group, position)| (*group, position.index));
        LogPin::new(positions.insert_each(), self.next_group)
    }

    /// Moves the checkpoint to the latest time up to which all groups are archived.
    pub(super) fn advance_time(&mut self) {
        let slowest = self.groups.values().map(|position| position.through_ms).min();
        self.head.time_ms = self.head.time_ms.max(slowest.unwrap_or(0));
        for position in self.groups.values_mut() {
            if position.through_ms <= self.head.time_ms {
                position.through_ms = 0;
            }
        }
    }
}
