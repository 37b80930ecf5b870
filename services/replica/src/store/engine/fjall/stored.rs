//! A pinned state of fjall's files.
//!
//! fjall's own reads take a lock that it holds during the five fsyncs of each checkpoint and
//! compaction. A point read avoids it by searching a pinned list of tables, newest first.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use fjall::{AbstractTree as _, Database, Keyspace, Readable as _, SeqNo, UserValue};
use xxhash_rust::xxh3::xxh3_64;

/// A search of the pinned tables. fjall does not export the type of their list.
type TableSearch = Box<dyn Fn(&[u8]) -> fjall::Result<Option<UserValue>> + Send + Sync>;

pub(super) struct StoredState {
    snapshot: fjall::Snapshot,
    /// `None` while a memtable holds batches of the journal.
    search: Option<TableSearch>,
    /// The size of the tables and the memtable.
    pub(super) bytes: u64,
}

impl StoredState {
    /// May wait for the fsyncs of another thread.
    pub(super) fn pin(database: &Database, keyspace: &Keyspace) -> Arc<Self> {
        let snapshot = database.snapshot();
        let is_flushed = keyspace.tree.get_highest_memtable_seqno().is_none();
        let search = is_flushed.then(|| table_search(keyspace));
        let bytes = keyspace.disk_space() + keyspace.tree.active_memtable().size();
        Arc::new(Self { snapshot, search, bytes })
    }

    pub(super) fn get(&self, keyspace: &Keyspace, key: &[u8]) -> fjall::Result<Option<UserValue>> {
        match &self.search {
            Some(search) => search(key),
            None => self.snapshot.get(keyspace, key),
        }
    }

    pub(super) fn range(&self, keyspace: &Keyspace, range: Range<Bytes>) -> fjall::Iter {
        self.snapshot.range::<Bytes, _>(keyspace, range)
    }
}

fn table_search(keyspace: &Keyspace) -> TableSearch {
    let version = keyspace.tree.current_version();
    Box::new(move |key: &[u8]| -> fjall::Result<Option<UserValue>> {
        // The hash function of the stored Bloom filters.
        let hash = xxh3_64(key);
        let runs = version.iter_levels().flat_map(|level| level.iter());
        for table in runs.filter_map(|run| run.get_for_key(key)) {
            if let Some(item) = table.get(key, SeqNo::MAX, hash)? {
                return Ok((!item.is_tombstone()).then_some(item.value));
            }
        }
        Ok(None)
    })
}
