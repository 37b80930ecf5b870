//! What readers see: published by the owner task, never changed.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use replication::ack::Confirmed;
use replication::command::Record;
use replication::consistency::Freshness;
use replication::slots::{Slot, Table};
use replication::{Epoch, Epochs, Hash, Head, Index, MemberId, Position, Progress};

use crate::config::Role;
use crate::store::engine::{Engine, EngineError};
use crate::store::overlay::Overlay;

/// One consistent picture of this node.
#[derive(Clone)]
pub(crate) struct View {
    pub(crate) role: Role,
    /// With several groups: the slots of this one, as of `visible`.
    pub(crate) slots: Option<Arc<Table>>,
    pub(crate) epoch: Epoch,
    /// Where the log ends, durable or not.
    pub(crate) head: Head,
    /// Hash of the log's first entry, until the engine has applied it. See [`View::history`].
    pub(crate) first_hash: Option<Hash>,
    /// Where it begins.
    pub(crate) first: Index,
    /// The last entry readers may see: durable here.
    pub(crate) visible: Position,
    /// This member is getting entries again that it may have confirmed: it makes nobody the primary.
    pub(crate) is_filling: bool,
    /// Committed, as far as this node knows.
    pub(crate) commit: Index,
    pub(crate) epochs: Arc<Epochs>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) overlay: Overlay,
    /// Why this node takes no writes, or does not follow.
    pub(crate) fault: Option<Arc<str>>,
    /// Why nobody may read its state, if so. Its log is none the worse for it.
    pub(crate) doubt: Option<Doubt>,
    pub(crate) side: Side,
    pub(crate) resyncs: api::replica::Resyncs,
}

/// Why a node's state may be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// It differs from the primary's at this index. Who is right is being found out.
    Differs(Index),
    /// It is not that of most members, or not what it was when it was written.
    Wrong(Index),
    /// Another has taken its place, and lacks what is in the log.
    Unfinished,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Differs(at) => write!(
                f,
                "this node is quarantined: its state digest differed from the primary's at index \
                 {at}, and it serves no reads while it compares its state with the other members"
            ),
            Self::Wrong(at) => write!(
                f,
                "this node is quarantined: its state at index {at} is corrupt or differs from \
                 the majority's, and it serves no reads until it has been rebuilt from another \
                 member"
            ),
            Self::Unfinished => {
                write!(f, "this node is quarantined: its state is being rebuilt")
            }
        }
    }
}

/// What depends on the role.
#[derive(Clone)]
pub(crate) enum Side {
    Primary {
        /// The first entry of this epoch is durable: writes are taken.
        open: bool,
        fenced_by: Option<Epoch>,
        /// The newest question to the replicas whether they still follow.
        question: u64,
        /// The newest entry whose writer waits for replicas.
        wanted: Index,
        replicas: Arc<Vec<(MemberId, Progress)>>,
    },
    Replica {
        /// Who the primary is, once it has said so.
        primary: Option<Arc<str>>,
        connected: bool,
        freshness: Option<Freshness>,
        /// Where the primary's log ended when last heard of.
        primary_last: Option<Index>,
    },
}

/// What of a view somebody waits for at all times. Views change with every batch, this seldom: who waits
/// for it sleeps meanwhile. A change of it is told after the view that has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Urgent {
    /// See [`Side::Primary`].
    pub(crate) question: u64,
    /// See [`Side::Primary`].
    pub(crate) wanted: Index,
    pub(crate) doubt: Option<Doubt>,
}

impl Urgent {
    pub(crate) const fn of(view: &View) -> Self {
        let (question, wanted) = match view.side {
            Side::Primary { question, wanted, .. } => (question, wanted),
            Side::Replica { .. } => (0, Index::ZERO),
        };
        Self { question, wanted, doubt: view.doubt }
    }
}

/// What a page of keys may have.
#[derive(Clone, Debug)]
pub(crate) struct Range {
    pub(crate) prefix: Bytes,
    pub(crate) start: Bound<Bytes>,
    pub(crate) limit: usize,
    /// Of keys and values. One record is there whatever its size.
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

/// Records in the order of their keys, and whether there are more.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) records: Vec<(Bytes, Record)>,
    pub(crate) more: bool,
}

impl Page {
    /// Takes what fits. Of what does not, one record is read.
    fn fill(
        found: impl Iterator<Item = Result<(Bytes, Record), EngineError>>,
        range: &Range,
    ) -> Result<Self, EngineError> {
        let (mut page, mut bytes) = (Self::default(), 0);
        for found in found {
            let (key, record) = found?;
            bytes += key.len() + record.value.len();
            let is_large = bytes > range.max_bytes && !page.records.is_empty();
            if is_large || page.records.len() == range.limit {
                page.more = true;
                break;
            }
            page.records.push(match range.keys_only {
                // A key that the engine returns may share its buffer with the value.
                true => (Bytes::copy_from_slice(&key), Record { value: Bytes::new(), ..record }),
                false => (key, record),
            });
        }
        Ok(page)
    }
}

impl View {
    /// Identity of this node's history: the hash of its first entry. `None` while the log is empty.
    pub(crate) fn history(&self) -> Option<Hash> {
        self.engine.applied().birth.or(self.first_hash)
    }

    /// Identity of the group, once an entry of its history is known to be committed.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.history().filter(|_| self.commit != Index::ZERO).map(|hash| hash.to_string())
    }

    /// Whether a user's key, with its space, is this group's.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        let Some(table) = &self.slots else { return true };
        Slot::of_stored(key, None).is_none_or(|slot| table.owns(slot))
    }

    /// What `key` holds, and since which entry if that entry may be uncommitted.
    pub(crate) fn get(&self, key: &[u8]) -> Result<(Option<Record>, Option<Index>), EngineError> {
        match self.overlay.get(key, self.visible.index) {
            Some((index, record)) => Ok((record.cloned(), Some(index))),
            None => Ok((self.engine.get(key)?, None)),
        }
    }

    /// Records of `range` that are live at `now_ms`, all of one position.
    pub(crate) fn list(&self, range: &Range, now_ms: u64) -> Result<(Page, Position), EngineError> {
        let snapshot = self.engine.snapshot()?;
        let at = snapshot.applied().head.position;
        // The engine may be ahead of the overlay by now: what it has, it has.
        let newer = self.overlay.range(&range.start, self.visible.index);
        let mut newer = newer.filter(|(_, (index, _))| at.index < *index).peekable();
        let mut older = snapshot.records(range.start.clone()).peekable();
        let merged = std::iter::from_fn(|| {
            let take_newer = match (newer.peek(), older.peek()) {
                (Some((new, _)), Some(Ok((old, _)))) if *new == old => {
                    older.next();
                    true
                }
                (Some((new, _)), Some(Ok((old, _)))) => *new < old,
                (Some(_), None) => true,
                (_, Some(Err(_))) | (None, _) => false,
            };
            match take_newer {
                true => newer.next().map(|(key, (_, record))| Ok((key.clone(), record.cloned()))),
                false => Some(older.next()?.map(|(key, record)| (key, Some(record)))),
            }
        });
        let shown = |(key, record): (Bytes, Option<Record>)| {
            let record = record.filter(|record| record.is_live(now_ms) && self.has(&key))?;
            Some((key, record))
        };
        let is_within = |found: &Result<(Bytes, _), _>| {
            found.as_ref().map_or(true, |(key, _)| key.starts_with(&range.prefix))
        };
        let found = merged.take_while(is_within).filter_map(|found| found.map(shown).transpose());
        Ok((Page::fill(found, range)?, at.max(self.visible)))
    }

    /// How far behind its primary this node is.
    pub(crate) fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        match &self.side {
            Side::Primary { .. } => Some(0),
            Side::Replica { freshness, .. } => freshness.map(|fresh| fresh.lag_ms(now_ms)),
        }
    }

    /// Up to where each replica has confirmed the log.
    pub(crate) fn confirmed(&self) -> Vec<Confirmed> {
        let Side::Primary { replicas, .. } = &self.side else { return Vec::new() };
        replicas.iter().map(|(_, progress)| progress.confirmed.unwrap_or_default()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_reads_no_more_than_one_record_that_does_not_fit() {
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
            let (prefix, start) = (Bytes::new(), Bound::Unbounded);
            let page =
                Page::fill(found, &Range { prefix, start, limit, max_bytes, keys_only: false })
                    .unwrap();
            assert_eq!((page.records.len(), count), (records, read), "{limit}, {max_bytes}");
            assert_eq!(page.more, records < 10);
        }
    }
}
