//! Changes to a store that is restored from a backup or recovered from a single member.

use imbl::OrdSet;

use super::Store;
use super::gaps::distance_to_clock;
use super::ids::Revision;

/// The number of ancestors that a store remembers.
const MAX_ANCESTORS: usize = 64;

/// Options for restoring a store from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restoring {
    /// The ID of the new cluster, which distinguishes it from the original one.
    pub cluster_id: u64,
    /// Added to the revision, so that no revision is issued twice. It must exceed the number of
    /// writes since the backup.
    pub bump_revision: u64,
    /// If true, the history is discarded, so that watchers must read the current state again.
    pub mark_compacted: bool,
}

impl Store {
    /// Starts a history that shares no future ID with other histories of this state.
    ///
    /// `cluster_id` must be random, and the same on all members. It becomes the cluster's ID and
    /// selects new lease IDs, and thereby new lock and election keys. All login tokens are revoked.
    /// Existing leases keep their IDs, and the revision does not change.
    pub fn renew_ids(&mut self, cluster_id: u64) {
        self.cluster_id = cluster_id;
        self.leases.renew_ids(cluster_id);
        self.auth.forget_tokens();
    }

    /// Returns the IDs of the clusters from which this one was restored, oldest first.
    pub(crate) fn ancestors(&self) -> &[u64] {
        &self.ancestors
    }

    /// Adds the current cluster ID to the ancestors, before a restore replaces it.
    pub(crate) fn record_ancestor(&mut self) {
        if self.cluster_id != 0 {
            let dropped = self.ancestors.len().saturating_sub(MAX_ANCESTORS - 1);
            self.ancestors = [&self.ancestors[dropped..], &[self.cluster_id]].concat().into();
        }
    }

    /// Marks this store as restored with a revision gap, which is empty until
    /// [`extend_revision_gap`](Self::extend_revision_gap) is called.
    pub(crate) fn open_revision_gap(&mut self) {
        self.mvcc.log.gaps.open(self.mvcc.revision);
    }

    /// Makes the first write skip every revision and fencing token that a lost history may have
    /// issued before `unix_ms`. The current revision and the history do not change. Has no effect
    /// without an open gap.
    pub(crate) fn extend_revision_gap(&mut self, unix_ms: u64) {
        self.mvcc.log.gaps.extend(self.mvcc.revision, unix_ms);
    }

    /// Reduces `bump` so that the revisions of a recently restored store do not overtake the clock.
    /// The clock exceeds all lost revisions, and the next restore relies on that too.
    pub(crate) fn bump_within_clock(&self, bump: u64, unix_ms: u64) -> u64 {
        distance_to_clock(self.mvcc.next_revision(), unix_ms).map_or(bump, |max| bump.min(max))
    }

    /// Passes over the revisions of `count` lost writes, and discards the history before them.
    pub(crate) fn skip_revisions(&mut self, count: u64) {
        if count > 0 {
            self.mvcc.revision = Revision(self.mvcc.next_revision().0 + count - 1);
            // This cannot fail, because the revision is new.
            let _compacted = self.mvcc.compact(self.mvcc.revision);
        }
    }

    /// Returns the same keys and users for a new cluster, with [renewed IDs](Self::renew_ids) and
    /// without alarms. Leases keep their remaining time.
    #[must_use]
    pub fn restored(mut self, restoring: Restoring) -> Self {
        let Restoring { cluster_id, bump_revision, mark_compacted } = restoring;
        self.renew_ids(cluster_id);
        self.alarms = OrdSet::new();
        self.rejected_bytes = None;
        // Cached replies describe the history of the original cluster.
        self.requests = super::Requests::default();
        self.mvcc.log.gaps.bump(self.mvcc.revision, bump_revision);
        self.mvcc.revision = Revision(self.mvcc.revision.0.saturating_add(bump_revision));
        // The history cannot be read across a revision bump.
        if mark_compacted || bump_revision > 0 {
            let now = self.mvcc.revision;
            // This fails only if the store is already compacted at this revision.
            let _compacted = self.mvcc.compact(now);
        }
        self
    }

    /// Returns the store with which the member `survivor` continues after the loss of a majority.
    ///
    /// Unlike a restored store, it keeps the survivor's own alarms, and the idempotency keys,
    /// because clients retry the requests that were in flight.
    #[must_use]
    pub fn forced(mut self, restoring: Restoring, survivor: u64) -> Self {
        let requests = std::mem::take(&mut self.requests);
        let alarms =
            self.alarms.iter().filter(|(member, _)| *member == survivor).copied().collect();
        Self { requests, alarms, ..self.restored(restoring) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        AlarmKind, Command, HistoryCompacted, KeyRange, LeaseId, Op, Put, RevisionError, Stamp,
        Txn, WatchFilter,
    };
    use super::*;

    const STAMP: Stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };

    fn put(key: &'static str) -> Command {
        let value = Some("v".into());
        let lease = Some(LeaseId::NONE);
        Command::Txn(Txn::always(Op::Put(Put { key: key.into(), value, lease, previous: false })))
    }

    fn backup() -> Store {
        let mut store = Store::default();
        store.apply(STAMP, Command::Found { cluster_id: 1 });
        store.apply(STAMP, put("a"));
        store.apply(STAMP, put("b"));
        store.apply(STAMP, Command::Alarm { member: 1, kind: AlarmKind::Corrupt, on: true });
        store
    }

    fn restore(bump_revision: u64, mark_compacted: bool) -> Store {
        backup().restored(Restoring { cluster_id: 2, bump_revision, mark_compacted })
    }

    #[test]
    fn restore_keeps_keys_and_drops_cluster_state() {
        let store = restore(0, false);
        assert_eq!((store.cluster_id(), store.alarms().count()), (2, 0));
        assert_eq!((store.revision(), store.mvcc.live_keys()), (Revision(3), 2));
        assert_eq!(store.mvcc.get_at(b"a", Revision(2)).unwrap().value, "v");
    }

    const RESUME: u64 = 1_800_000_000_000_000;

    /// The revisions of the events from `from` on, or the revision at which a watch can start.
    fn watch(store: &Store, from: u64) -> Result<Vec<u64>, u64> {
        let filter =
            WatchFilter { range: KeyRange::all(), puts: true, deletes: true, previous: true };
        let batch = store
            .mvcc
            .events(Revision(from), &filter, 1000)
            .map_err(|compacted| compacted.oldest.0)?;
        Ok(batch.events.iter().map(|event| event.record.mod_revision.0).collect())
    }

    fn with_gap() -> Store {
        let mut store = restore(0, false);
        store.open_revision_gap();
        store.extend_revision_gap(RESUME / 1000);
        store
    }

    #[test]
    fn gap_keeps_history_and_rejects_lost_revisions() {
        let mut store = with_gap();
        assert_eq!((store.revision(), watch(&store, 2)), (Revision(3), Ok(vec![2, 3])));
        assert_eq!((watch(&store, 4), watch(&store, 5)), (Ok(vec![]), Err(4)));
        store.apply(STAMP, put("a"));
        store.apply(STAMP, put("c"));
        for store in [Store::decode(&store.encode()).unwrap(), store] {
            assert_eq!(watch(&store, 3), Ok(vec![3, RESUME, RESUME + 1]));
            assert_eq!(watch(&store, 4), watch(&store, RESUME));
            assert_eq!(watch(&store, 5), Err(RESUME));
            let is_readable = |at| store.mvcc.check_revision(Some(Revision(at))).is_ok();
            assert_eq!([3, 4, RESUME - 1].map(is_readable), [true, false, true]);
            assert_eq!((store.mvcc.history_len(), store.mvcc.revision_before(2).0), (4, 3));
        }
    }

    #[test]
    fn compaction_before_inside_or_after_gap_keeps_later_events() {
        for (at, version) in [(3, 3), (1000, 3), (RESUME, 2)] {
            let mut store = with_gap();
            store.apply(STAMP, put("a"));
            store.mvcc.compact(Revision(at)).unwrap();
            assert_eq!(store.encode()[0], version);
            for mut store in [Store::decode(&store.encode()).unwrap(), store] {
                store.apply(STAMP, put("c"));
                assert_eq!(watch(&store, RESUME), Ok(vec![RESUME, RESUME + 1]));
                assert_eq!(store.mvcc.live_keys(), 3);
            }
        }
    }

    #[test]
    fn compaction_steps_count_writes_and_skip_gaps() {
        const SECOND: u64 = RESUME + 1_000_000;
        let mut store = with_gap();
        (0..3).for_each(|_| drop(store.apply(STAMP, put("a"))));
        store.open_revision_gap();
        store.extend_revision_gap(SECOND / 1000);
        (0..3).for_each(|_| drop(store.apply(STAMP, put("a"))));
        let steps = |store: &Store, at| store.mvcc.compaction_steps(Revision(at), 2);
        assert_eq!(steps(&store, SECOND + 2), [2, RESUME, RESUME + 2, SECOND + 1].map(Revision));
        assert_eq!(steps(&store, RESUME - 5), [Revision(2)]);
        assert_eq!(steps(&store, SECOND + 3), []);
        // Version 0.1.0 leaves the compacted revision inside the gap.
        store.mvcc.compact(Revision(5_000_000)).unwrap();
        let store = Store::decode(&store.encode()).unwrap();
        assert_eq!(steps(&store, SECOND + 2), [RESUME + 2, SECOND + 1].map(Revision));
        assert_eq!(steps(&store, 3), []);
        assert_eq!(watch(&store, 3), Err(RESUME));
        let compacted = RevisionError::Compacted { oldest: Revision(RESUME) };
        assert_eq!(store.mvcc.check_revision(Some(Revision(3))), Err(compacted));
    }

    #[test]
    fn bump_after_recent_restore_stops_at_clock() {
        const BUMP: u64 = 1_000_000_000;
        let now_ms = RESUME / 1000 + 60_000;
        for writes in [0, 5] {
            let mut store = with_gap();
            (0..writes).for_each(|_| drop(store.apply(STAMP, put("a"))));
            for unix_ms in [0, RESUME / 1000 - 1, now_ms + BUMP] {
                assert_eq!(store.bump_within_clock(BUMP, unix_ms), BUMP);
            }
            let bump_revision = store.bump_within_clock(BUMP, now_ms);
            store =
                store.forced(Restoring { cluster_id: 3, bump_revision, mark_compacted: false }, 1);
            store.apply(STAMP, put("a"));
            assert_eq!(store.revision().0, now_ms * 1000);
            assert!(watch(&store, RESUME + 100).is_err());
        }
        assert_eq!(backup().bump_within_clock(BUMP, now_ms), BUMP);
    }

    #[test]
    fn open_gap_survives_snapshot_compaction_and_second_restore() {
        for (bump_revision, mark_compacted) in [(0, false), (0, true), (1000, false)] {
            let store =
                with_gap().restored(Restoring { cluster_id: 3, bump_revision, mark_compacted });
            for mut store in [Store::decode(&store.encode()).unwrap(), store] {
                store.apply(STAMP, put("c"));
                assert_eq!(watch(&store, 4 + bump_revision), Ok(vec![RESUME + bump_revision]));
                assert_eq!(Store::decode(&store.encode()).unwrap().encode(), store.encode());
            }
        }
    }

    #[test]
    fn revision_bump_compacts_history_for_watchers() {
        let mut store = restore(1000, false);
        assert_eq!(store.revision(), Revision(1003));
        assert_eq!(store.mvcc.get(b"a").unwrap().mod_revision, Revision(2));
        let range = KeyRange::all();
        let filter = WatchFilter { range, puts: true, deletes: true, previous: false };
        // A revision that the original cluster issued after the backup.
        let old = store.mvcc.events(Revision(50), &filter, 1000);
        assert_eq!(old, Err(HistoryCompacted { oldest: Revision(1003) }));
        store.apply(STAMP, put("c"));
        let new = store.mvcc.events(Revision(1004), &filter, 1000).unwrap();
        assert_eq!(new.events.len(), 1);
        assert_eq!(Store::decode(&store.encode()).unwrap().encode(), store.encode());
    }
}
