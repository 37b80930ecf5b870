//! The view: an immutable snapshot of the node's state, which the driver publishes for readers.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use replication::ack::Confirmed;
use replication::command::Record;
use replication::consistency::Freshness;
use replication::slots::{Slot, Table};
use replication::{Epoch, Epochs, Hash, Head, Index, MemberId, Position, Progress};

use crate::config::Role;
use crate::store::engine::{Engine, EngineError, Snapshot};
use crate::store::unapplied::Unapplied;

/// A consistent snapshot of this node's state.
#[derive(Clone)]
pub(crate) struct View {
    pub(crate) role: Role,
    /// The slot table as of `visible`, in a sharded store.
    pub(crate) slots: Option<Arc<Table>>,
    pub(crate) epoch: Epoch,
    /// The last log entry, durable or not.
    pub(crate) head: Head,
    /// Hash of the log's first entry, until the engine has applied it. See [`View::history`].
    pub(crate) first_hash: Option<Hash>,
    /// The oldest index that has not been compacted.
    pub(crate) first: Index,
    /// The last locally durable entry, up to which readers may read.
    pub(crate) visible: Position,
    /// See [`View::read_time_ms`]. The driver can lower it after it has published the view.
    pub(crate) read_time_limit_ms: Arc<AtomicU64>,
    /// The log may lack entries that this member has acknowledged, so its promise counts toward no
    /// election majority.
    pub(crate) is_filling: bool,
    /// The highest index that is known to be committed.
    pub(crate) commit: Index,
    pub(crate) epochs: Arc<Epochs>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) unapplied: Unapplied,
    /// The engine is so far behind that this replica must receive no further entries for now.
    pub(crate) is_backlogged: bool,
    /// The reason why this node has stopped accepting writes or replicating.
    pub(crate) fault: Option<Arc<str>>,
    /// Set while the state must not be read. The log is not affected.
    pub(crate) quarantine: Option<Quarantine>,
    pub(crate) role_state: RoleState,
    pub(crate) resyncs: api::replica::Resyncs,
    pub(crate) key_statistics: KeyStatistics,
}

/// Statistics of the users' keys since this process started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyStatistics {
    /// The keys whose expiry this node has logged as the primary.
    pub(crate) expired: u64,
    /// The keys that this node has evicted as the primary.
    pub(crate) evicted: u64,
    /// The largest size of the keys at any tick.
    pub(crate) peak_bytes: u64,
}

/// The reason why a node serves no reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Quarantine {
    #[error(
        "this node is quarantined: its state digest differed from the primary's at index \
         {0}, and it serves no reads while it compares its state with the other members"
    )]
    Suspected(Index),
    #[error(
        "this node is quarantined: its state at index {0} is corrupt or differs from \
         the majority's, and it serves no reads until it has been rebuilt from another member"
    )]
    Corrupt(Index),
    /// Its state has been replaced, and the log is being replayed.
    #[error("this node is quarantined: its state is being rebuilt")]
    Rebuilding,
}

/// The part of a view that depends on the role.
#[derive(Clone)]
pub(crate) enum RoleState {
    Primary {
        /// The first entry of this epoch is durable, so writes are accepted.
        open: bool,
        fenced_by: Option<Epoch>,
        /// The latest round of leadership checks.
        check_round: u64,
        /// The newest entry whose client waits for replicas.
        awaited_index: Index,
        /// The other voters.
        replicas: Arc<Vec<(MemberId, Progress)>>,
        learners: Vec<(MemberId, Progress)>,
    },
    Replica {
        /// Name of the primary, once a handshake has revealed it.
        primary: Option<Arc<str>>,
        connected: bool,
        freshness: Option<Freshness>,
        /// The primary's last index, as last reported.
        primary_last: Option<Index>,
        /// The primary is sending a snapshot.
        is_resyncing: bool,
    },
}

/// The fields of a view that replication streams wait on. They have their own channel, because views
/// change with every batch. A change is published after the view that contains it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ViewSignals {
    pub(crate) check_round: u64,
    pub(crate) awaited_index: Index,
}

impl ViewSignals {
    pub(crate) const fn of(view: &View) -> Self {
        let (check_round, awaited_index) = match view.role_state {
            RoleState::Primary { check_round, awaited_index, .. } => (check_round, awaited_index),
            RoleState::Replica { .. } => (0, Index::ZERO),
        };
        Self { check_round, awaited_index }
    }
}

/// Like [`ViewSignals`], for the fields that no request changes. A background task that woke with each
/// turn would make the runtime wake a second thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeStatus {
    is_primary: bool,
    is_following: bool,
    has_fault: bool,
    pub(crate) quarantine: Option<Quarantine>,
}

impl NodeStatus {
    pub(crate) const fn of(view: &View) -> Self {
        Self {
            is_primary: matches!(view.role_state, RoleState::Primary { .. }),
            is_following: matches!(view.role_state, RoleState::Replica { connected: true, .. }),
            has_fault: view.fault.is_some(),
            quarantine: view.quarantine,
        }
    }
}

/// The bounds of a page of keys.
#[derive(Clone, Debug)]
pub(crate) struct Range {
    pub(crate) prefix: Bytes,
    pub(crate) start: Bound<Bytes>,
    pub(crate) limit: usize,
    /// Limit on keys and values. A page has at least one record, whatever its size.
    pub(crate) max_bytes: usize,
    /// Return the records with empty values.
    pub(crate) keys_only: bool,
}

impl Range {
    /// A range without values. They are still read from disk, so their total size stays limited.
    pub(crate) const fn keys(prefix: Bytes, start: Bound<Bytes>, limit: usize) -> Self {
        Self { prefix, start, limit, max_bytes: 256 << 20, keys_only: true }
    }
}

/// The records of a read, and whether more follow.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) records: Vec<(Bytes, Record)>,
    pub(crate) more: bool,
}

impl Page {
    /// Collects the records that fit, and reads at most one more.
    fn fill(
        found: impl Iterator<Item = Result<(Bytes, Record), EngineError>>,
        range: &Range,
    ) -> Result<Self, EngineError> {
        let mut page = Self::default();
        let mut bytes = 0;
        for found in found {
            let (key, record) = found?;
            bytes += key.len() + record.value.len();
            let is_large = bytes > range.max_bytes && !page.records.is_empty();
            if is_large || page.records.len() == range.limit {
                page.more = true;
                break;
            }
            page.records.push(if range.keys_only {
                // A key that the engine returns may share its buffer with the value.
                (Bytes::copy_from_slice(&key), Record { value: Bytes::new(), ..record })
            } else {
                (key, record)
            });
        }
        Ok(page)
    }
}

impl View {
    /// Returns a placeholder, which the driver replaces before any task reads it.
    pub(crate) fn empty(engine: Arc<dyn Engine>) -> Self {
        Self {
            role: Role::Replica,
            slots: None,
            epoch: Epoch(0),
            head: engine.applied().head,
            first_hash: None,
            first: Index::ZERO,
            visible: Position::default(),
            read_time_limit_ms: Arc::new(AtomicU64::new(u64::MAX)),
            is_filling: false,
            commit: Index::ZERO,
            epochs: Arc::default(),
            engine,
            unapplied: Unapplied::default(),
            is_backlogged: false,
            fault: None,
            quarantine: None,
            role_state: RoleState::Replica {
                primary: None,
                connected: false,
                freshness: None,
                primary_last: None,
                is_resyncing: false,
            },
            resyncs: api::replica::Resyncs::default(),
            key_statistics: KeyStatistics::default(),
        }
    }

    /// Returns the group time for a read. It stands still if a write that this view lacks may extend a TTL.
    pub(crate) fn read_time_ms(&self, now_ms: u64) -> u64 {
        now_ms.min(self.read_time_limit_ms.load(Relaxed))
    }

    /// Returns the fault or, without one, the reason for a quarantine.
    pub(crate) fn failure(&self) -> Option<String> {
        self.fault.as_deref().map(str::to_owned).or_else(|| Some(self.quarantine?.to_string()))
    }

    /// Identity of this node's history: the hash of its first entry. `None` while the log is empty.
    pub(crate) fn history(&self) -> Option<Hash> {
        self.engine.applied().history.or(self.first_hash)
    }

    /// Identity of the group, once an entry of its history is known to be committed.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.history().filter(|_| self.commit != Index::ZERO).map(|hash| hash.to_string())
    }

    /// Returns whether this group owns the slot of `key`, which includes its key space.
    pub(crate) fn owns_slot_of(&self, key: &[u8]) -> bool {
        let Some(table) = &self.slots else { return true };
        Slot::of_stored(key, None).is_none_or(|slot| table.owns(slot))
    }

    /// Returns the record of `key` and, if it may be uncommitted, the index that wrote it.
    pub(crate) fn get(&self, key: &[u8]) -> Result<(Option<Record>, Option<Index>), EngineError> {
        match self.unapplied.get(key, self.visible.index) {
            Some((index, record)) => Ok((record, Some(index))),
            None => Ok((self.engine.get(key)?, None)),
        }
    }

    /// Like [`Self::get`], but consistent with the other reads of `snapshot`, which is of the engine.
    pub(crate) fn get_in(
        &self,
        snapshot: &dyn Snapshot,
        key: &Bytes,
    ) -> Result<(Option<Record>, Option<Index>), EngineError> {
        match self.unapplied.get(key, self.visible.index) {
            // The engine may have overtaken the view, and then takes precedence.
            Some((index, record)) if index > snapshot.applied().head.index() => {
                Ok((record, Some(index)))
            }
            Some(_) | None => Ok((snapshot.get(key)?, None)),
        }
    }

    /// Lists the records of `range` that are live at `now_ms`, consistent at the returned position.
    pub(crate) fn list(&self, range: &Range, now_ms: u64) -> Result<(Page, Position), EngineError> {
        self.list_in(&*self.engine.snapshot()?, range, now_ms)
    }

    /// Like [`Self::list`], with a snapshot of the engine that other reads share.
    pub(crate) fn list_in(
        &self,
        snapshot: &dyn Snapshot,
        range: &Range,
        now_ms: u64,
    ) -> Result<(Page, Position), EngineError> {
        let at = snapshot.applied().head.position;
        let newer =
            self.unapplied.range(&range.prefix, range.start.clone(), at.index, self.visible.index);
        let mut newer = newer.peekable();
        let mut older = snapshot.records_with_prefix(&range.prefix, range.start.clone()).peekable();
        let merged = std::iter::from_fn(|| {
            let take_newer = match (newer.peek(), older.peek()) {
                (Some((new, _)), Some(Ok((old, _)))) if new == old => {
                    older.next();
                    true
                }
                (Some((new, _)), Some(Ok((old, _)))) => new < old,
                (Some(_), None) => true,
                (_, Some(Err(_))) | (None, _) => false,
            };
            if take_newer {
                newer.next().map(Ok)
            } else {
                Some(older.next()?.map(|(key, record)| (key, Some(record))))
            }
        });
        let live = |(key, record): (Bytes, Option<Record>)| {
            let record =
                record.filter(|record| record.is_live(now_ms) && self.owns_slot_of(&key))?;
            Some((key, record))
        };
        let is_within = |found: &Result<(Bytes, _), _>| {
            found.as_ref().map_or(true, |(key, _)| key.starts_with(&range.prefix))
        };
        let found = merged.take_while(is_within).filter_map(|found| found.map(live).transpose());
        Ok((Page::fill(found, range)?, at.max(self.visible)))
    }

    /// Returns the replication lag, if it is known.
    pub(crate) fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        match &self.role_state {
            RoleState::Primary { .. } => Some(0),
            RoleState::Replica { freshness, .. } => freshness.map(|fresh| fresh.lag_ms(now_ms)),
        }
    }

    /// Returns whether a replica has a stream from its primary, or a primary has streams to a
    /// majority. A stream closes when either direction is idle.
    pub(crate) fn is_connected(&self) -> bool {
        match &self.role_state {
            RoleState::Primary { replicas, .. } => {
                replicas.iter().filter(|(_, progress)| progress.connected).count()
                    >= replicas.len().div_ceil(2)
            }
            RoleState::Replica { connected, .. } => *connected,
        }
    }

    /// Returns whether this replica is receiving a snapshot or a backlog of entries.
    pub(crate) fn is_catching_up(&self) -> bool {
        let RoleState::Replica { connected, primary_last, is_resyncing, .. } = self.role_state
        else {
            return false;
        };
        is_resyncing || (connected && primary_last.is_some_and(|last| last > self.head.index()))
    }

    /// Returns whether this primary has no write quorum without `member`.
    pub(crate) fn quorum_needs(&self, member: MemberId) -> bool {
        let RoleState::Primary { replicas, .. } = &self.role_state else { return false };
        let acknowledges = |(other, progress): &&(MemberId, Progress)| {
            *other != member && progress.connected && progress.confirmed.is_some()
        };
        replicas.iter().filter(acknowledges).count() < replicas.len().div_ceil(2)
    }

    /// Returns the last index that a voter has reported to this primary as durable.
    pub(crate) fn durable_on(&self, member: MemberId) -> Option<Index> {
        let RoleState::Primary { replicas, .. } = &self.role_state else { return None };
        let (_, progress) = replicas.iter().find(|(id, _)| *id == member)?;
        Some(progress.confirmed?.durable)
    }

    /// Returns the indexes that each replica has acknowledged.
    pub(crate) fn confirmed(&self) -> Vec<Confirmed> {
        let RoleState::Primary { replicas, .. } = &self.role_state else { return Vec::new() };
        replicas.iter().map(|(_, progress)| progress.confirmed.unwrap_or_default()).collect()
    }
}

/// Returns the position of `index` in a history with these epochs.
pub(crate) fn position_at(index: Index, epochs: &Epochs) -> Position {
    Position { epoch: epochs.at(index).unwrap_or_default(), index }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_reads_at_most_one_extra_record() {
        let record = |bytes: usize| Record {
            version: Position::default(),
            expires_at_ms: None,
            content_type: None,
            value: Bytes::from(vec![0; bytes]),
        };
        for (limit, max_bytes, records, read) in
            [(3, 1000, 3, 4), (100, 25, 2, 3), (100, 5, 1, 2), (100, 1000, 10, 10)]
        {
            let mut count = 0;
            let found = (0..10).map(|i| {
                count += 1;
                Ok((Bytes::from(vec![i]), record(10)))
            });
            let range = Range {
                prefix: Bytes::new(),
                start: Bound::Unbounded,
                limit,
                max_bytes,
                keys_only: false,
            };
            let page = Page::fill(found, &range).unwrap();
            assert_eq!((page.records.len(), count), (records, read), "{limit}, {max_bytes}");
            assert_eq!(page.more, records < 10);
        }
    }
}
