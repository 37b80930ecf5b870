//! A consumer group and its consumers.
//!
//! A group is a record under the tag `g` and its number. It has the roots of four trees: the consumers by
//! name, their names by number, and the two of its [`PendingEntries`].

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::pending::{ConsumerId, PendingEntries, PendingIndex};
use super::{StreamId, check_name, decode, encode};
use crate::collections::tree::{Root, Tree};
use crate::collections::{ElementStore, corrupt};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;

const TAG: u8 = b'g';
const TREES_PER_GROUP: u32 = 4;

/// The number of a group, which its stream never assigns twice. The first is 1.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct GroupId(u32);

impl GroupId {
    pub(super) fn next(self) -> Result<Self> {
        if self.0 >= u32::MAX / TREES_PER_GROUP - 1 {
            return Err(Error::generic("the stream has exhausted the numbers for its groups"));
        }
        Ok(Self(self.0 + 1))
    }

    fn subkey(self) -> Vec<u8> {
        [&[TAG][..], &self.0.to_be_bytes()].concat()
    }

    fn trees(self) -> Result<Range<u32>> {
        let first = self.0.checked_mul(TREES_PER_GROUP).ok_or_else(corrupt)?;
        Ok(first..first.checked_add(TREES_PER_GROUP).ok_or_else(corrupt)?)
    }

    /// Deletes the group's record, and leaves its pages to the sweep.
    pub(super) fn delete(self, keyspace: &mut Keyspace<'_>, elements: ElementStore) -> Result<()> {
        elements.delete(keyspace, &self.subkey())?;
        Tree::discard_trees(keyspace, elements, self.trees()?)
    }
}

/// The progress of a group through its stream.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct GroupOffset {
    pub(crate) last_delivered_id: StreamId,
    /// The number of entries that were added up to `last_delivered_id`, if it is known.
    pub(crate) entries_read: Option<u64>,
}

/// A consumer. Its times are in group time.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Consumer {
    pub(crate) id: ConsumerId,
    /// The time of its last attempt to read or claim.
    pub(crate) seen_ms: i64,
    /// The last time at which an entry became pending for it.
    pub(crate) active_ms: Option<i64>,
}

#[derive(Default, Serialize, Deserialize)]
struct GroupRecord {
    offset: GroupOffset,
    last_consumer: ConsumerId,
    consumers: Root,
    names: Root,
    pending: PendingIndex,
}

/// An open group.
pub(crate) struct Group {
    id: GroupId,
    pub(crate) offset: GroupOffset,
    pub(crate) pending: PendingEntries,
    last_consumer: ConsumerId,
    consumers: Tree,
    names: Tree,
    /// The record that it was opened from.
    stored: Bytes,
}

impl Group {
    pub(super) fn create(elements: ElementStore, id: GroupId, offset: GroupOffset) -> Result<Self> {
        let record = GroupRecord { offset, ..GroupRecord::default() };
        Self::of_record(elements, id, record, Bytes::new())
    }

    pub(super) fn open(
        keyspace: &mut Keyspace<'_>,
        elements: ElementStore,
        id: GroupId,
    ) -> Result<Self> {
        let stored = elements.get(keyspace, &id.subkey())?.ok_or_else(corrupt)?;
        Self::of_record(elements, id, decode(&stored)?, stored)
    }

    fn of_record(
        elements: ElementStore,
        id: GroupId,
        record: GroupRecord,
        stored: Bytes,
    ) -> Result<Self> {
        let first_tree = id.trees()?.start;
        Ok(Self {
            id,
            offset: record.offset,
            last_consumer: record.last_consumer,
            consumers: Tree::open(elements, first_tree, &record.consumers)?,
            names: Tree::open(elements, first_tree + 1, &record.names)?,
            pending: PendingEntries::open(elements, first_tree + 2, record.pending)?,
            stored,
        })
    }

    pub(super) fn save(
        self,
        keyspace: &mut Keyspace<'_>,
        elements: &mut ElementStore,
    ) -> Result<()> {
        let record = encode(&GroupRecord {
            offset: self.offset,
            last_consumer: self.last_consumer,
            consumers: self.consumers.save(keyspace, elements)?,
            names: self.names.save(keyspace, elements)?,
            pending: self.pending.save(keyspace, elements)?,
        });
        if record == self.stored {
            return Ok(());
        }
        elements.put(keyspace, &self.id.subkey(), record)
    }

    pub(crate) fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    /// Returns all consumers in the order of their names.
    pub(crate) fn consumers(&self, keyspace: &mut Keyspace<'_>) -> Result<Vec<(Bytes, Consumer)>> {
        let (items, _) = self.consumers.items(keyspace, 0..self.consumers.len())?;
        items.into_iter().map(|item| Ok((item.key, decode(&item.value)?))).collect()
    }

    pub(crate) fn consumer(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        name: &[u8],
    ) -> Result<Option<Consumer>> {
        self.consumers.get(keyspace, name)?.as_ref().map(decode).transpose()
    }

    pub(crate) fn consumer_name(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: ConsumerId,
    ) -> Result<Bytes> {
        self.names.get(keyspace, &id.to_key())?.ok_or_else(corrupt)
    }

    /// Adds a consumer whose name is not in use.
    pub(crate) fn create_consumer(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        now_ms: i64,
    ) -> Result<Consumer> {
        check_name("consumer", name)?;
        let Some(number) = self.last_consumer.0.checked_add(1) else {
            return Err(Error::generic("the group has exhausted the numbers for its consumers"));
        };
        self.last_consumer = ConsumerId(number);
        let consumer = Consumer { id: self.last_consumer, seen_ms: now_ms, active_ms: None };
        self.names.insert(keyspace, Bytes::copy_from_slice(&consumer.id.to_key()), name.clone())?;
        self.update_consumer(keyspace, name, &consumer)?;
        Ok(consumer)
    }

    pub(crate) fn update_consumer(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        consumer: &Consumer,
    ) -> Result<()> {
        self.consumers.insert(keyspace, name.clone(), encode(consumer)).map(drop)
    }

    /// Deletes a consumer with its pending entries. Returns their number, if the consumer has existed.
    pub(crate) fn delete_consumer(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        name: &[u8],
    ) -> Result<Option<usize>> {
        let Some(removed) = self.consumers.remove(keyspace, name)? else { return Ok(None) };
        let consumer: Consumer = decode(&removed)?;
        self.names.remove(keyspace, &consumer.id.to_key())?;
        self.pending.remove_consumer(keyspace, consumer.id).map(Some)
    }

    /// Reads every page of the group.
    pub(super) fn check(&mut self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        for position in 0..self.consumers.len() {
            self.consumers.items(keyspace, position..position + 1)?;
            self.names.items(keyspace, position..position + 1)?;
        }
        self.pending.check(keyspace)
    }
}
