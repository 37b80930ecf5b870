//! The whole values of large Redis collections, for one change feed.
//!
//! A log entry has only the changed elements, because the whole value would make each write as
//! expensive as its collection. The feed therefore replays the entries on its own copy of the
//! collection. If it has no complete copy, it reads the key from the engine. That state can be newer
//! than the entry, and then stands in for every put until the feed reaches it.
//!
//! **Invariant:** a value is committed, and is that of its key at the entry or at a later one. The
//! last put of a key thus always has its exact value.
//!
//! **Invariant:** a copy is cached only while a key under the feed's prefix has the collection. Every
//! change of a collection puts that key, so the feed skips no entry that the copy needs.

mod cache;
mod stored;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use redis::MAX_COLLECTION_BYTES;
use redis::elements::{CollectionId, is_header_type};
use redis::inspect::{CollectionCopy, EntryChanges};
use replication::command::{Change, Command, Record};
use replication::{Entry, Position};
use tokio::sync::OwnedSemaphorePermit;

use self::cache::FeedCache;
use self::stored::StoredKey;
use super::ReplicaHandle;
use super::collections::compact_record;
use super::read::ReadError;
use crate::log::edits;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ValueError {
    #[error("the storage engine has not applied the entry in time")]
    NotApplied,
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// The collections that one feed has sent recently.
pub(crate) struct FeedValues {
    replica: ReplicaHandle,
    /// The collections as of the feed's position.
    copies: FeedCache<CollectionCopy>,
    /// The keys that were read from the engine at a later position.
    read_ahead: FeedCache<StoredKey>,
}

/// The collections that one entry puts.
pub(crate) struct EntryCollections {
    /// The headers by stored key.
    headers: BTreeMap<Bytes, Record>,
    changes: Arc<EntryChanges>,
    /// The copies as of the previous entry. A renamed collection keeps its id.
    copies: Copies,
}

type Copies = BTreeMap<CollectionId, (CollectionCopy, OwnedSemaphorePermit)>;

/// Turns an edit into a put of the whole page, or into a deletion if the copy lacks that page.
fn resolve_edit(change: &mut Change, copies: &Copies) {
    if let Change::Put { key, value, .. } = change
        && edits::is_placeholder(key, value)
    {
        let copy = CollectionId::of_key(key).and_then(|id| copies.get(&id));
        match copy.and_then(|(copy, _)| edits::resolve(value, copy.get(key)?)) {
            Some(page) => *value = page,
            None => *change = Change::Delete { key: key.clone() },
        }
    }
}

impl FeedValues {
    pub(crate) fn new(replica: ReplicaHandle) -> Self {
        let budget = replica.shared.read_limits.feed_cache_budget();
        let copies = FeedCache::new(Arc::clone(&budget));
        Self { replica, copies, read_ahead: FeedCache::new(budget) }
    }

    /// Returns the collections, and leaves none.
    pub(crate) fn take(&mut self) -> Self {
        let empty = Self::new(self.replica.clone());
        std::mem::replace(self, empty)
    }

    /// Advances to an entry that puts no collection under the feed's prefix.
    pub(crate) fn skip(&mut self, entry: &Entry) {
        if !self.copies.is_empty() {
            self.advance(entry);
        }
    }

    /// Advances to `entry`. The feed passes each entry that it sends to this method or to [`Self::skip`].
    pub(crate) fn advance(&mut self, entry: &Entry) -> EntryCollections {
        let mut changes = match edits::decode(entry) {
            Ok(Command::Write { changes }) => changes,
            Ok(Command::Expire { keys }) => {
                keys.into_iter().map(|key| Change::Delete { key }).collect()
            }
            Ok(_) | Err(_) => Vec::new(),
        };
        let mut copies = Copies::new();
        for change in &changes {
            if let Some((copy, memory)) = self.copies.remove_with_permit(edits::key_of(change)) {
                copies.insert(copy.id(), (copy, memory));
            }
        }
        for change in &mut changes {
            resolve_edit(change, &copies);
        }
        let mut collections = EntryCollections {
            headers: BTreeMap::new(),
            changes: Arc::new(EntryChanges::new(&changes, 0)),
            copies,
        };
        for change in changes {
            if let Change::Put { key, value, content_type, expires_at_ms } = change
                && content_type.as_deref().is_some_and(is_header_type)
            {
                let header = Record { version: entry.position, expires_at_ms, content_type, value };
                collections.headers.insert(key, header);
            }
        }
        collections
    }

    /// Returns the compact form of the collection that the entry puts at `key`, unless it is too large.
    /// The version of the record is the position at which the key has that value.
    pub(crate) async fn value(
        &mut self,
        collections: &mut EntryCollections,
        key: &Bytes,
    ) -> Result<Option<Record>, ValueError> {
        let Some(header) = collections.headers.get(key).cloned() else { return Ok(None) };
        let Some(id) = CollectionId::of_header(&header) else {
            return self.stored_value(key, &header).await;
        };
        let mut copy = match collections.copies.remove(&id) {
            Some((copy, _memory)) => copy,
            None => CollectionCopy::new(id),
        };
        let changes = Arc::clone(&collections.changes);
        let new_header = header.clone();
        let replay = move || {
            changes.replay(&mut copy);
            let value = copy.value(&new_header, MAX_COLLECTION_BYTES);
            (copy, value)
        };
        let (copy, value) = self.replica.shared.read_limits.feed_value(replay).await;
        match value {
            Ok(Some(value)) => {
                self.cache_copy(key, copy);
                Ok(Some(compact_record(&header, value)))
            }
            Ok(None) => Ok(None),
            Err(_incomplete) => self.stored_value(key, &header).await,
        }
    }

    fn cache_copy(&mut self, key: &[u8], copy: CollectionCopy) {
        let bytes = copy.bytes();
        self.copies.insert(key, copy, bytes);
    }

    /// Returns the value that the engine has for `key`, at the version of `header` or later.
    async fn stored_value(
        &mut self,
        key: &Bytes,
        header: &Record,
    ) -> Result<Option<Record>, ValueError> {
        let stored = match self.read_ahead.remove(key) {
            Some(stored) if stored.position.index >= header.version.index => stored,
            Some(_) | None => self.read(key, header.version).await?,
        };
        let record = Record { version: stored.position, ..compact_record(header, Bytes::new()) };
        let value = stored.value_as(record.content_type.as_deref());
        if stored.position.index > header.version.index {
            let bytes = stored.bytes();
            self.read_ahead.insert(key, stored, bytes);
        } else if let Some(copy) = stored.copy {
            self.cache_copy(key, copy);
        }
        Ok(value.map(|value| Record { value, ..record }))
    }

    async fn read(&self, key: &Bytes, at_least: Position) -> Result<StoredKey, ValueError> {
        let replica = &self.replica;
        if !replica.wait_applied(at_least.index, replica.deadline_or_default(None)).await {
            return Err(ValueError::NotApplied);
        }
        let view = replica.view();
        if let Some(quarantine) = view.quarantine {
            return Err(ReadError::Quarantined(quarantine).into());
        }
        // A resync or a repair may have replaced the engine meanwhile.
        if view.engine.applied().head.index() < at_least.index {
            return Err(ValueError::NotApplied);
        }
        let engine = Arc::clone(&view.engine);
        let key = key.clone();
        let read = move || StoredKey::read(&*engine.snapshot()?, &key);
        let stored = replica.shared.read_limits.feed_value(read).await;
        Ok(stored.map_err(|error| replica.read_error(&view.engine, error))?)
    }
}
