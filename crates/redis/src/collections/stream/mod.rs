//! Streams. A stream always has a header, which stays when its last entry is removed.
//!
//! The header has the stream's [`Counters`], the newest ids of its [`entries`], and the root of a
//! [`Tree`] from the names of its [groups](group) to their numbers. A change within a group leaves the
//! header as it is, so that it neither aborts a `WATCH` nor wakes a reader, as in Redis.

mod block;
mod entries;
mod group;
mod pending;

use bytes::Bytes;
use replication::command::Record;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::entries::EntryIndex;
pub(crate) use self::entries::{Direction, ENTRY_TAG, StreamEntries, StreamEntry};
use self::group::GroupId;
pub(crate) use self::group::{Consumer, Group, GroupOffset};
pub(crate) use self::pending::{Delivery, PendingEntry};
use super::tree::{Root, Tree};
use super::{ElementStore, KeyRecord, Stored, Type, corrupt, encode};
use crate::elements::Header;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
pub(crate) use crate::stream_id::StreamId;

/// The numbers of a stream's own trees. Those of its groups start at 4.
const ENTRY_TREE: u32 = 0;
const GROUP_TREE: u32 = 1;
/// Maximum size of the name of a consumer group of a stream, and of a consumer.
const MAX_NAME_BYTES: usize = 16 << 10;
/// The size of the entries that a check holds in memory.
const CHECKED_BYTES: usize = 1 << 20;

/// The history of a stream, which outlasts its entries.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Counters {
    /// Every new entry gets a greater id.
    pub(crate) last_id: StreamId,
    /// The greatest id that `XDEL` has removed.
    pub(crate) max_deleted_id: StreamId,
    pub(crate) entries_added: u64,
}

/// The part of a header that describes a stream.
#[derive(Default, Serialize, Deserialize)]
struct Index {
    counters: Counters,
    entries: EntryIndex,
    last_group: GroupId,
    groups: Root,
}

/// An open stream.
pub(crate) struct Stream {
    key: KeyRecord,
    pub(crate) counters: Counters,
    pub(crate) entries: StreamEntries,
    last_group: GroupId,
    groups: Root,
}

impl Stream {
    /// Returns `None` if the key does not exist.
    pub(crate) fn open(keyspace: &mut Keyspace<'_>, name: &Bytes) -> Result<Option<Self>> {
        Ok(match KeyRecord::open(keyspace, name, Type::Stream)? {
            (key, Stored::Large(elements, index)) => Some(Self::new(key, elements, index)),
            (_, Stored::Compact(_)) => None,
        })
    }

    /// Starts a stream at a key that does not exist.
    pub(crate) fn create(keyspace: &mut Keyspace<'_>, name: &Bytes) -> Result<Self> {
        if !keyspace.store.supports_elements() {
            return Err(Error::fatal(
                "ERR cannot create a stream: a node of this group runs a release without streams, or \
                 has not reported its release yet; `quartet replica status` lists the nodes to upgrade",
            ));
        }
        let key = KeyRecord::replace(keyspace, name, Type::Stream)?;
        Ok(Self::new(key, ElementStore::default(), Index::default()))
    }

    fn new(key: KeyRecord, elements: ElementStore, index: Index) -> Self {
        let Index { counters, entries, last_group, groups } = index;
        Self { key, counters, entries: StreamEntries::open(elements, entries), last_group, groups }
    }

    /// Returns the last id of the stream whose header is `record`, or `None` for any other record.
    pub(crate) fn last_id_of(record: &Record) -> Option<StreamId> {
        if Type::of(record) != Type::Stream {
            return None;
        }
        let counters: Counters = decode(&Header::decode(&record.value)?.index).ok()?;
        Some(counters.last_id)
    }

    /// Returns the length that the index of a header states.
    pub(crate) fn len_of_index(index: &Bytes) -> Result<usize> {
        let Index { entries, .. } = decode(index)?;
        Ok(StreamEntries::open(ElementStore::default(), entries).len())
    }

    /// Writes the changed entries and the header.
    pub(crate) fn save(self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        let Self { key, counters, entries, last_group, groups } = self;
        let (elements, entries) = entries.save(keyspace)?;
        key.put_header(keyspace, &elements, &Index { counters, entries, last_group, groups })
    }

    /// Appends an entry, whose id must be greater than the last id.
    pub(crate) fn add(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
        fields: &[Bytes],
    ) -> Result<()> {
        self.entries.append(keyspace, id, fields)?;
        self.counters.last_id = id;
        self.counters.entries_added = self.counters.entries_added.saturating_add(1);
        Ok(())
    }

    /// Deletes one entry. Returns whether it has existed.
    pub(crate) fn delete(&mut self, keyspace: &mut Keyspace<'_>, id: StreamId) -> Result<bool> {
        let has_existed = self.entries.remove(keyspace, id)?;
        if has_existed {
            self.counters.max_deleted_id = self.counters.max_deleted_id.max(id);
        }
        Ok(has_existed)
    }

    /// Removes the `count` oldest entries, of which there must be that many.
    pub(crate) fn trim(&mut self, keyspace: &mut Keyspace<'_>, count: usize) -> Result<()> {
        self.entries.remove_oldest(keyspace, count)
    }

    pub(crate) fn group_count(&self) -> Result<usize> {
        Ok(self.group_tree()?.len())
    }

    /// Returns the names of all groups in order.
    pub(crate) fn group_names(&self, keyspace: &mut Keyspace<'_>) -> Result<Vec<Bytes>> {
        self.first_group_names(keyspace, usize::MAX)
    }

    pub(crate) fn first_group_names(
        &self,
        keyspace: &mut Keyspace<'_>,
        count: usize,
    ) -> Result<Vec<Bytes>> {
        let tree = self.group_tree()?;
        let (items, _) = tree.items(keyspace, 0..count.min(tree.len()))?;
        Ok(items.into_iter().map(|item| item.key).collect())
    }

    pub(crate) fn has_group(&self, keyspace: &mut Keyspace<'_>, name: &[u8]) -> Result<bool> {
        Ok(self.group_tree()?.get(keyspace, name)?.is_some())
    }

    pub(crate) fn group(&self, keyspace: &mut Keyspace<'_>, name: &[u8]) -> Result<Option<Group>> {
        let Some(id) = self.group_tree()?.get(keyspace, name)? else { return Ok(None) };
        Group::open(keyspace, self.entries.elements, decode(&id)?).map(Some)
    }

    /// Writes the changes of a group. They need no [`Self::save`].
    pub(crate) fn save_group(&mut self, keyspace: &mut Keyspace<'_>, group: Group) -> Result<()> {
        group.save(keyspace, &mut self.entries.elements)
    }

    /// Adds a group whose name is not in use.
    pub(crate) fn create_group(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        offset: GroupOffset,
    ) -> Result<()> {
        check_name("consumer group", name)?;
        self.last_group = self.last_group.next()?;
        let group = Group::create(self.entries.elements, self.last_group, offset)?;
        self.save_group(keyspace, group)?;
        let mut tree = self.group_tree()?;
        tree.insert(keyspace, name.clone(), encode(&self.last_group))?;
        self.groups = tree.save(keyspace, &mut self.entries.elements)?;
        Ok(())
    }

    /// Deletes a group with its consumers and pending entries. Returns whether it has existed.
    pub(crate) fn destroy_group(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        name: &[u8],
    ) -> Result<bool> {
        let mut tree = self.group_tree()?;
        let Some(id) = tree.remove(keyspace, name)? else { return Ok(false) };
        decode::<GroupId>(&id)?.delete(keyspace, self.entries.elements)?;
        self.groups = tree.save(keyspace, &mut self.entries.elements)?;
        Ok(true)
    }

    /// Reads all records of the stream, and fails if one is missing or unreadable.
    pub(crate) fn check(&mut self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        let mut unread = 0..self.entries.len();
        while !unread.is_empty() {
            let direction = Direction::OldestFirst;
            let entries = self.entries.read(keyspace, unread.clone(), direction, CHECKED_BYTES)?;
            if entries.is_empty() {
                return Err(corrupt());
            }
            unread.start += entries.len();
        }
        for name in self.group_names(keyspace)? {
            self.group(keyspace, &name)?.ok_or_else(corrupt)?.check(keyspace)?;
        }
        Ok(())
    }

    fn group_tree(&self) -> Result<Tree> {
        Tree::open(self.entries.elements, GROUP_TREE, &self.groups)
    }
}

fn check_name(kind: &str, name: &[u8]) -> Result<()> {
    if name.len() > MAX_NAME_BYTES {
        return Err(Error::too_large(&format!("the name of the {kind}"), MAX_NAME_BYTES));
    }
    Ok(())
}

fn decode<T: DeserializeOwned>(stored: &Bytes) -> Result<T> {
    postcard::from_bytes(stored).map_err(|_| corrupt())
}
