//! Adapters for fjall and redb, with the operations that the replica needs.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable as _};
use redb::{Durability, ReadableDatabase as _, TableDefinition};

use crate::memtables;

/// Memory budget of each engine, equal to the replica's default.
const MEMORY_BYTES: usize = 32 << 20;

/// An atomic batch of puts, and of deletes (`None`).
pub(crate) type Batch = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

pub(crate) trait Engine: Sized + Sync {
    fn open(dir: &Path) -> Self;

    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;

    /// Writes without an fsync.
    fn write(&self, batch: &Batch);

    /// Syncs all earlier writes.
    fn persist(&self);

    /// Visits the keys of one snapshot in order, starting at `from`, until `each` breaks.
    fn scan(&self, from: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>);
}

/// fjall with one background worker and bounded memtables.
pub(crate) struct Fjall {
    database: Database,
    keyspace: Keyspace,
}

impl Engine for Fjall {
    fn open(dir: &Path) -> Self {
        let database = Database::builder(dir)
            .cache_size(MEMORY_BYTES as u64 / 2)
            .max_journaling_size(128 << 20)
            .worker_threads(1)
            .open()
            .unwrap();
        let options = || KeyspaceCreateOptions::default().max_memtable_size(memtables::BYTES);
        let keyspace = database.keyspace("state", options).unwrap();
        Self { database, keyspace }
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.keyspace.get(key).unwrap().map(|value| value.to_vec())
    }

    fn write(&self, batch: &Batch) {
        memtables::make_room(&self.database, &self.keyspace).unwrap();
        let mut writes = self.database.batch();
        for (key, value) in batch {
            match value {
                Some(value) => writes.insert(&self.keyspace, &**key, &**value),
                None => writes.remove(&self.keyspace, &**key),
            }
        }
        writes.commit().unwrap();
    }

    fn persist(&self) {
        self.database.persist(PersistMode::SyncAll).unwrap();
    }

    fn scan(&self, from: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        for guard in self.database.snapshot().range(&self.keyspace, from.to_vec()..) {
            let (key, value) = guard.into_inner().unwrap();
            if each(&key, &value).is_break() {
                return;
            }
        }
    }
}

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("state");

pub(crate) struct Redb(redb::Database);

impl Engine for Redb {
    fn open(dir: &Path) -> Self {
        let mut builder = redb::Builder::new();
        builder.set_cache_size(MEMORY_BYTES);
        let engine = Self(builder.create(dir.join("redb")).unwrap());
        let write = engine.0.begin_write().unwrap();
        write.open_table(TABLE).unwrap();
        write.commit().unwrap();
        engine
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let table = self.0.begin_read().unwrap().open_table(TABLE).unwrap();
        table.get(key).unwrap().map(|value| value.value().to_vec())
    }

    fn write(&self, batch: &Batch) {
        let mut write = self.0.begin_write().unwrap();
        write.set_durability(Durability::None).unwrap();
        let mut table = write.open_table(TABLE).unwrap();
        for (key, value) in batch {
            match value {
                Some(value) => table.insert(&**key, &**value).unwrap(),
                None => table.remove(&**key).unwrap(),
            };
        }
        drop(table);
        write.commit().unwrap();
    }

    fn persist(&self) {
        let mut write = self.0.begin_write().unwrap();
        // Otherwise crash recovery scans the whole file.
        write.set_quick_repair(true);
        write.commit().unwrap();
    }

    fn scan(&self, from: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        let table = self.0.begin_read().unwrap().open_table(TABLE).unwrap();
        for item in table.range(from..).unwrap() {
            let (key, value) = item.unwrap();
            if each(key.value(), value.value()).is_break() {
                return;
            }
        }
    }
}
