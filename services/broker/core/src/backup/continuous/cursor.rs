//! The position of an archive in the logs of all groups.
//!
//! While the groups have different recovery points, the encoding has a time for the catalog, and a
//! [`Trailer`] follows it. Release 0.3.0 ignores that, and assumes the oldest point for every group.

use std::collections::{BTreeMap, BTreeSet};

use archive::Checkpoint;
use archive::lag::{Lag, LaggingGroup};
use consensus::{GroupId, Index, Term};
use erased::InsertEach as _;
use messaging::catalog::{CATALOG, Catalog};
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
    /// The recovery point of the groups that do not lag.
    #[serde(skip)]
    pub(super) newest_ms: u64,
    /// As [`archive::ChangesRequest::accepts_lag`], for the current request.
    #[serde(skip)]
    pub(super) accepts_lag: bool,
}

/// The order of the fields is part of the format.
#[derive(Default, Serialize, Deserialize)]
struct Trailer {
    newest_ms: u64,
    /// The earlier recovery points.
    lagging: BTreeMap<GroupId, u64>,
}

/// The first fields of a cursor, which a restore checks.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CursorHead {
    version: u32,
    /// The time up to which all groups are archived.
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
    /// All further entries are later than this time. [`Cursor::compact`] omits most of these times.
    pub(super) through_ms: u64,
}

impl LogPosition {
    /// The start of a new group, whose first entry is its initial membership.
    pub(super) const START: Self = Self::new(Index(1), Term(0));

    /// A group that the base lacks. No log reaches this index, so 0.3.0 asks for a new base.
    pub(super) const OMITTED: Self = Self::new(Index(1 << 62), Term(0));

    pub(super) const fn is_omitted(&self) -> bool {
        self.index.0 == Self::OMITTED.index.0
    }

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
        Self {
            head,
            holder: rand::random(),
            next_group: GroupId(0),
            groups: BTreeMap::new(),
            newest_ms: 0,
            accepts_lag: false,
        }
    }

    /// Returns `None` if the bytes are not the cursor of a checkpoint of this release.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        CursorHead::decode(bytes)?;
        let (cursor, trailer) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        cursor.expand(trailer)
    }

    /// Reverses [`Self::compact`], and checks the result.
    fn expand(mut self, trailer: &[u8]) -> Option<Self> {
        let trailer: Trailer = if trailer.is_empty() {
            Trailer::default()
        } else {
            postcard::from_bytes(trailer).ok()?
        };
        self.newest_ms = trailer.newest_ms.max(self.head.time_ms);
        for (group, position) in &mut self.groups {
            let own_ms = trailer.lagging.get(group).copied();
            position.through_ms = own_ms.unwrap_or(position.through_ms.max(self.newest_ms));
        }
        let indexes = self.groups.values().map(|position| position.index.0);
        let mut counters = indexes.chain([self.newest_ms, self.head.entry_count]);
        let can_advance = counters.all(|counter| counter < u64::MAX / 2);
        (can_advance && self.groups.contains_key(&CATALOG)).then_some(self)
    }

    /// Returns a copy without the times up to the newest point, so that idle groups keep their bytes.
    pub(super) fn compact(&self) -> Self {
        let mut compact = self.clone();
        for position in compact.groups.values_mut() {
            if position.through_ms <= self.newest_ms {
                position.through_ms = 0;
            }
        }
        compact
    }

    fn encode(&self) -> Vec<u8> {
        let mut compact = self.compact();
        let catalog = self.groups[&CATALOG];
        let lagging = self.lagging().map(|(group, position)| (*group, position.through_ms));
        let trailer = Trailer { newest_ms: self.newest_ms, lagging: lagging.insert_each() };
        let encoded = if trailer.lagging.is_empty() && catalog.through_ms <= self.head.time_ms {
            postcard::to_stdvec(&compact)
        } else {
            compact.groups.insert(CATALOG, catalog);
            postcard::to_stdvec(&(compact, trailer))
        };
        encoded.expect("encoding a cursor into a Vec cannot fail")
    }

    pub(super) fn checkpoint(&self, catalog: &Catalog) -> Checkpoint {
        let lagging = self.lagging().map(|(group, position)| {
            let time_ms = (!position.is_omitted()).then_some(position.through_ms);
            LaggingGroup::new(group_title(catalog, *group), time_ms)
        });
        let mut checkpoint =
            Checkpoint::new(self.head.time_ms, String::new(), self.encode().into());
        checkpoint.lag = Lag::new(self.newest_ms, lagging.collect());
        checkpoint
    }

    pub(super) fn lagging(&self) -> impl Iterator<Item = (&GroupId, &LogPosition)> {
        let newest_ms = self.newest_ms;
        let groups = self.groups.iter();
        groups.filter(move |(_, position)| position.is_omitted() || position.through_ms < newest_ms)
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

    /// Advances both recovery points. The newest one waits for a backlog, which the next batch continues,
    /// but not for a group that is `unavailable` or that already lags.
    pub(super) fn advance_time(&mut self, unavailable: &BTreeSet<GroupId>) {
        let mut complete_ms = u64::MAX;
        let mut newest_ms = self.groups[&CATALOG].through_ms;
        for (group, position) in &mut self.groups {
            position.through_ms = position.through_ms.max(self.head.time_ms);
            complete_ms = complete_ms.min(position.through_ms);
            if position.through_ms >= self.newest_ms && !unavailable.contains(group) {
                newest_ms = newest_ms.min(position.through_ms);
            }
        }
        self.head.time_ms = complete_ms;
        self.newest_ms = self.newest_ms.max(newest_ms).max(complete_ms);
    }
}

/// The start of an encoded [`Cursor`], up to the position of the catalog.
#[derive(Deserialize)]
struct CursorPrefix {
    head: CursorHead,
    _holder: u64,
    _next_group: GroupId,
    _group_count: u64,
    _catalog_id: GroupId,
    catalog: LogPosition,
}

/// The times up to which the groups are archived at a checkpoint.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RecoveryPoints {
    /// That of the groups that do not lag.
    pub newest_ms: u64,
    /// The groups that end before the catalog: those that lag, and those with a backlog.
    pub behind: BTreeMap<GroupId, u64>,
    /// The groups that the base lacks.
    pub omitted: BTreeSet<GroupId>,
}

impl RecoveryPoints {
    /// Reads the cursor of a batch whose entries have `batch_bytes`. Returns `None` if it is invalid.
    #[must_use]
    pub fn decode(bytes: &[u8], batch_bytes: usize) -> Option<Self> {
        let CursorPrefix { head, catalog, .. } = postcard::from_bytes(bytes).ok()?;
        if catalog.through_ms == 0 {
            return Some(Self { newest_ms: head.time_ms, ..Self::default() });
        }
        let (cursor, trailer) = postcard::take_from_bytes::<Cursor>(bytes).ok()?;
        let cursor = cursor.expand(trailer)?;
        // Release 0.3.0 records no lag. If its batch had room, the incomplete groups were unavailable.
        let has_implicit_lag =
            trailer.is_empty() && (1..archive::BATCH_BYTES).contains(&batch_bytes);
        let newest_ms = if has_implicit_lag { catalog.through_ms } else { cursor.newest_ms };
        let mut points = Self { newest_ms, ..Self::default() };
        for (group, position) in cursor.groups {
            if position.is_omitted() {
                points.omitted.insert(group);
            } else if position.through_ms < catalog.through_ms {
                points.behind.insert(group, position.through_ms);
            }
        }
        Some(points)
    }
}

/// Describes a group to operators.
#[must_use]
pub fn group_title(catalog: &Catalog, group: GroupId) -> String {
    match catalog.groups().get(&group) {
        Some(placement) => placement.kind.to_string(),
        None if group == CATALOG => "the catalog".to_owned(),
        None => format!("a deleted partition or queue (group {})", group.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: GroupId = GroupId(3);

    /// A cursor that was complete at 10, after a batch at 20 that has not read the group `SLOW`.
    fn after_batch(unavailable: &[GroupId]) -> Cursor {
        let mut cursor =
            Cursor { holder: 7, next_group: GroupId(4), newest_ms: 10, ..Cursor::new() };
        for (group, through_ms) in [(CATALOG, 20), (GroupId(2), 20), (SLOW, 10)] {
            cursor.groups.insert(group, LogPosition { through_ms, ..LogPosition::START });
        }
        cursor.advance_time(&unavailable.iter().copied().collect());
        cursor
    }

    /// Existing archives contain these bytes.
    #[test]
    fn cursor_with_lag_has_stable_encoding() {
        let bytes: [u8; 23] =
            [1, 10, 0, 0, 7, 4, 3, 1, 1, 0, 20, 2, 1, 0, 0, 3, 1, 0, 0, 20, 1, 3, 10];
        assert_eq!(after_batch(&[SLOW]).encode(), bytes);
        assert_eq!(Cursor::decode(&bytes).unwrap().encode(), bytes);
        let points = RecoveryPoints::decode(&bytes, 0).unwrap();
        assert_eq!((points.newest_ms, points.behind), (20, BTreeMap::from([(SLOW, 10)])));
    }

    #[test]
    fn backlog_holds_back_newest_point() {
        let cursor = after_batch(&[]);
        assert_eq!(cursor.lagging().count(), 0);
        assert_eq!(RecoveryPoints::decode(&cursor.encode(), 1).unwrap().newest_ms, 10);
    }

    #[test]
    fn cursor_of_0_3_0_has_lag_unless_its_batch_was_full() {
        let bytes = [1, 10, 0, 0, 7, 4, 3, 1, 1, 0, 20, 2, 1, 0, 20, 3, 1, 0, 0];
        for (batch_bytes, newest_ms) in [(100, 20), (archive::BATCH_BYTES, 10)] {
            let points = RecoveryPoints::decode(&bytes, batch_bytes).unwrap();
            assert_eq!(
                (points.newest_ms, points.behind),
                (newest_ms, BTreeMap::from([(SLOW, 10)]))
            );
        }
    }
}
