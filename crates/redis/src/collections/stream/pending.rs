//! The pending entries of a consumer group: those that were delivered and not acknowledged.
//!
//! One [`Tree`] has them by id, and a second by the number of their consumer and their id.
//!
//! Deleting a consumer could rewrite every page of the first tree, which no log entry can hold. The
//! command therefore removes only some entries. The others become *orphans*, which no method returns,
//! and which each later change of the group removes a few at a time.

use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Direction, StreamId, decode, encode};
use crate::collections::tree::{Root, Tree};
use crate::collections::{ElementStore, corrupt};
use crate::error::Result;
use crate::keyspace::Keyspace;

/// The number of entries that the deletion of a consumer removes. Each can rewrite a page.
const REMOVED_WITH_CONSUMER: usize = 2048;
/// The number of orphans that a change of the group removes.
const REMOVED_PER_CHANGE: usize = 32;
/// A walk reads ranges of growing length, because most walks end near their start.
const FIRST_WALK_LEN: usize = 8;
const MAX_WALK_LEN: usize = 4096;

/// The number of a consumer, which its group never assigns twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ConsumerId(pub(super) u32);

impl ConsumerId {
    pub(super) const fn to_key(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }

    fn entry_key(self, id: StreamId) -> Bytes {
        [&self.to_key()[..], &id.to_key()].concat().into()
    }
}

/// The latest delivery of a pending entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) consumer: ConsumerId,
    /// In group time.
    pub(crate) time_ms: i64,
    /// The number of deliveries so far.
    pub(crate) count: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingEntry {
    pub(crate) id: StreamId,
    pub(crate) delivery: Delivery,
}

/// The part of a group's record that describes its pending entries.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct PendingIndex {
    by_id: Root,
    by_consumer: Root,
    orphans: Orphans,
}

/// The entries of deleted consumers that are still in the trees.
#[derive(Default, Serialize, Deserialize)]
struct Orphans {
    consumers: Vec<ConsumerId>,
    len: usize,
}

/// The pending entries of an open group.
pub(crate) struct PendingEntries {
    by_id: Tree,
    by_consumer: Tree,
    orphans: Orphans,
}

impl PendingEntries {
    /// Uses the tree numbers `first_tree` and the next.
    pub(super) fn open(
        elements: ElementStore,
        first_tree: u32,
        index: PendingIndex,
    ) -> Result<Self> {
        let by_id = Tree::open(elements, first_tree, &index.by_id)?;
        let by_consumer = Tree::open(elements, first_tree + 1, &index.by_consumer)?;
        if by_id.len() != by_consumer.len() || index.orphans.len > by_id.len() {
            return Err(corrupt());
        }
        Ok(Self { by_id, by_consumer, orphans: index.orphans })
    }

    pub(super) fn save(
        mut self,
        keyspace: &mut Keyspace<'_>,
        elements: &mut ElementStore,
    ) -> Result<PendingIndex> {
        self.remove_orphans(keyspace, REMOVED_PER_CHANGE)?;
        Ok(PendingIndex {
            by_id: self.by_id.save(keyspace, elements)?,
            by_consumer: self.by_consumer.save(keyspace, elements)?,
            orphans: self.orphans,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len().saturating_sub(self.orphans.len)
    }

    /// Returns the number of pending entries of a consumer.
    pub(crate) fn len_of(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        consumer: ConsumerId,
    ) -> Result<usize> {
        Ok(self.positions(keyspace, Some(consumer), &(StreamId::ZERO..=StreamId::MAX))?.len())
    }

    pub(crate) fn get(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
    ) -> Result<Option<Delivery>> {
        Ok(self.get_stored(keyspace, id)?.filter(|delivery| !self.is_orphan(delivery)))
    }

    /// Records a delivery, which replaces any earlier delivery of the entry.
    pub(crate) fn set(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
        delivery: Delivery,
    ) -> Result<()> {
        let key = Bytes::copy_from_slice(&id.to_key());
        if let Some(replaced) = self.by_id.insert(keyspace, key, encode(&delivery))? {
            let replaced: Delivery = decode(&replaced)?;
            if replaced.consumer == delivery.consumer {
                return Ok(());
            }
            self.remove_from_consumer(keyspace, id, &replaced)?;
        }
        self.by_consumer.insert(keyspace, delivery.consumer.entry_key(id), Bytes::new())?;
        Ok(())
    }

    /// Removes an entry. Returns whether it was pending.
    pub(crate) fn remove(&mut self, keyspace: &mut Keyspace<'_>, id: StreamId) -> Result<bool> {
        let Some(removed) = self.by_id.remove(keyspace, &id.to_key())? else { return Ok(false) };
        let removed = decode(&removed)?;
        self.remove_from_consumer(keyspace, id, &removed)?;
        Ok(!self.is_orphan(&removed))
    }

    /// Removes the entries of a deleted consumer, and returns their number.
    pub(super) fn remove_consumer(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        consumer: ConsumerId,
    ) -> Result<usize> {
        let len = self.len_of(keyspace, consumer)?;
        if len > 0 {
            self.orphans.consumers.push(consumer);
            self.orphans.len += len;
            self.remove_orphans(keyspace, REMOVED_WITH_CONSUMER)?;
        }
        Ok(len)
    }

    /// Returns up to `limit` entries with `ids` that `matches` accepts, of one consumer or of all.
    pub(crate) fn find(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        consumer: Option<ConsumerId>,
        ids: &RangeInclusive<StreamId>,
        limit: usize,
        matches: impl Fn(&Delivery) -> bool,
    ) -> Result<Vec<PendingEntry>> {
        let mut found = Vec::new();
        if limit == 0 || self.len() == 0 {
            return Ok(found);
        }
        let positions = self.positions(keyspace, consumer, ids)?;
        self.walk(keyspace, consumer, positions, Direction::OldestFirst, |entry| {
            if matches(&entry.delivery) {
                found.push(entry);
            }
            if found.len() == limit { Break(()) } else { Continue(()) }
        })?;
        Ok(found)
    }

    /// Returns the id of the first entry in `direction`.
    pub(crate) fn outermost_id(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        direction: Direction,
    ) -> Result<Option<StreamId>> {
        let mut found = None;
        if self.len() > 0 {
            self.walk(keyspace, None, 0..self.by_id.len(), direction, |entry| {
                found = Some(entry.id);
                Break(())
            })?;
        }
        Ok(found)
    }

    /// Returns the first entry or orphan from `start` on. An orphan has no delivery.
    pub(crate) fn next_from(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        start: StreamId,
    ) -> Result<Option<(StreamId, Option<Delivery>)>> {
        let position = self.by_id.rank(keyspace, &start.to_key())?;
        let (items, _) = self.by_id.items(keyspace, position..position + 1)?;
        let Some(item) = items.first() else { return Ok(None) };
        let delivery = Some(decode(&item.value)?).filter(|delivery| !self.is_orphan(delivery));
        Ok(Some((StreamId::from_key(&item.key)?, delivery)))
    }

    /// Reads every page of both trees.
    pub(super) fn check(&mut self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        let mut unread = 0..self.by_id.len();
        while !unread.is_empty() {
            let positions = Direction::OldestFirst.take(&mut unread, MAX_WALK_LEN);
            self.by_id.items(keyspace, positions.clone())?;
            self.by_consumer.items(keyspace, positions)?;
        }
        Ok(())
    }

    fn is_orphan(&self, delivery: &Delivery) -> bool {
        self.orphans.consumers.contains(&delivery.consumer)
    }

    fn get_stored(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
    ) -> Result<Option<Delivery>> {
        self.by_id.get(keyspace, &id.to_key())?.as_ref().map(decode).transpose()
    }

    fn remove_from_consumer(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
        delivery: &Delivery,
    ) -> Result<()> {
        self.by_consumer.remove(keyspace, &delivery.consumer.entry_key(id))?.ok_or_else(corrupt)?;
        if self.is_orphan(delivery) {
            self.orphans.len = self.orphans.len.checked_sub(1).ok_or_else(corrupt)?;
        }
        Ok(())
    }

    fn remove_orphans(&mut self, keyspace: &mut Keyspace<'_>, mut limit: usize) -> Result<()> {
        while limit > 0
            && let Some(&consumer) = self.orphans.consumers.last()
        {
            let all_ids = StreamId::ZERO..=StreamId::MAX;
            let mut positions = self.positions(keyspace, Some(consumer), &all_ids)?;
            let removed = Direction::OldestFirst.take(&mut positions, limit);
            limit -= removed.len();
            let (items, _) = self.by_consumer.items(keyspace, removed)?;
            for item in items {
                self.remove(keyspace, StreamId::from_key(&item.key)?)?;
            }
            if positions.is_empty() {
                self.orphans.consumers.pop();
            }
        }
        Ok(())
    }

    /// Returns the positions of `ids` in the tree by consumer or, without a consumer, in that by id.
    fn positions(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        consumer: Option<ConsumerId>,
        ids: &RangeInclusive<StreamId>,
    ) -> Result<Range<usize>> {
        let (tree, prefix) = match consumer {
            Some(consumer) => (&mut self.by_consumer, consumer.to_key().to_vec()),
            None => (&mut self.by_id, Vec::new()),
        };
        let first_key = [&prefix[..], &ids.start().to_key()].concat();
        // The further byte makes it the first possible key after the last id.
        let end_key = [&prefix[..], &ids.end().to_key(), &[0]].concat();
        Ok(tree.rank(keyspace, &first_key)?..tree.rank(keyspace, &end_key)?)
    }

    /// Visits the entries at a result of [`Self::positions`].
    fn walk(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        consumer: Option<ConsumerId>,
        mut positions: Range<usize>,
        direction: Direction,
        mut visit: impl FnMut(PendingEntry) -> ControlFlow<()>,
    ) -> Result<()> {
        let mut walk_len = FIRST_WALK_LEN;
        while !positions.is_empty() {
            let tree = if consumer.is_some() { &self.by_consumer } else { &self.by_id };
            let (mut items, _) = tree.items(keyspace, direction.take(&mut positions, walk_len))?;
            walk_len = MAX_WALK_LEN.min(2 * walk_len);
            if direction == Direction::NewestFirst {
                items.reverse();
            }
            for item in items {
                let id = StreamId::from_key(&item.key)?;
                let delivery = match consumer {
                    Some(_) => self.get_stored(keyspace, id)?.ok_or_else(corrupt)?,
                    None => decode(&item.value)?,
                };
                if !self.is_orphan(&delivery) && visit(PendingEntry { id, delivery }).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
