//! An in-memory engine on an ordered map: the model against which tests check the real one.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use replication::Position;
use replication::command::Record;
use replication::digest::{Digest, Sum};

use super::{Applied, DecodedEntry, Engine, EngineError, Records, Result, Snapshot};

type Hold = Arc<Mutex<Receiver<()>>>;

pub(crate) struct Memory {
    state: Mutex<State>,
    /// The keys that never enter memory, and the channels that hold their reads.
    held: Mutex<BTreeMap<Bytes, Hold>>,
}

#[derive(Clone)]
struct State {
    applied: Applied,
    records: BTreeMap<Bytes, Record>,
}

impl Memory {
    pub(crate) fn new(group: &str) -> Self {
        let state = State { applied: Applied::empty(group), records: BTreeMap::new() };
        Self { state: Mutex::new(state), held: Mutex::default() }
    }

    /// Makes every read of `key` a miss, which waits for a message or until the sender is dropped.
    pub(crate) fn hold(&self, key: Bytes) -> SyncSender<()> {
        let (release, released) = sync_channel(0);
        self.held.lock().unwrap().insert(key, Arc::new(Mutex::new(released)));
        release
    }
}

impl State {
    /// Recomputed on every call, to be independent of the incremental digest.
    fn root(&self) -> Sum {
        let mut digest = Digest::default();
        for (key, record) in &self.records {
            digest.replace(key, None, Some(record));
        }
        digest.root()
    }
}

impl Engine for Memory {
    fn get_in_memory(&self, key: &[u8]) -> Result<Option<Record>> {
        let is_held = self.held.lock().unwrap().contains_key(key);
        if is_held { Err(EngineError::NotInMemory) } else { self.get(key) }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>> {
        let held = self.held.lock().unwrap().get(key).cloned();
        if let Some(released) = held {
            let _ = released.lock().unwrap().recv();
        }
        Ok(self.state.lock().unwrap().records.get(key).cloned())
    }

    fn apply(&self, entries: &[Arc<DecodedEntry>]) -> Result<Vec<Sum>> {
        let mut state = self.state.lock().unwrap();
        let mut roots = Vec::new();
        for entry in entries {
            for (key, record) in entry.mutations.iter().cloned() {
                match record {
                    Some(record) => state.records.insert(key, record),
                    None => state.records.remove(&key),
                };
            }
            state.applied.advance(entry.head);
            roots.push(state.root());
        }
        Ok(roots)
    }

    fn applied(&self) -> Applied {
        self.state.lock().unwrap().applied.clone()
    }

    fn root(&self) -> Sum {
        self.state.lock().unwrap().root()
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        Ok(Arc::new(self.state.lock().unwrap().clone()))
    }

    fn expired(&self, now_ms: u64, limit: usize) -> Result<Vec<(Bytes, Position)>> {
        let state = self.state.lock().unwrap();
        let mut expired: Vec<_> =
            state.records.iter().filter(|(_, record)| !record.is_live(now_ms)).collect();
        expired.sort_by_key(|(key, record)| (record.expires_at_ms, (*key).clone()));
        Ok(expired.into_iter().take(limit).map(|(k, r)| (k.clone(), r.version)).collect())
    }

    fn expiry_entries(&self, after: &[u8], limit: usize) -> Result<Vec<Bytes>> {
        let mut entries = Vec::new();
        for (key, record) in &self.state.lock().unwrap().records {
            if let Some(at_ms) = record.expires_at_ms {
                entries.push(Bytes::from([&at_ms.to_be_bytes()[..], &key[..]].concat()));
            }
        }
        entries.sort();
        Ok(entries.into_iter().filter(|entry| entry[..] > *after).take(limit).collect())
    }

    fn persist(&self) -> Result<()> {
        Ok(())
    }

    fn reopen(&self) -> Result<bool> {
        Ok(true)
    }

    fn resume(&self) {}

    fn table_bytes(&self) -> u64 {
        0
    }

    fn transient_bytes(&self) -> u64 {
        0
    }

    fn reclaim(&self) -> Result<()> {
        Ok(())
    }

    fn resume_compaction(&self) -> Result<()> {
        Ok(())
    }

    fn load(&self, records: Vec<(Bytes, Record)>) -> Result<()> {
        self.state.lock().unwrap().records.extend(records);
        Ok(())
    }

    fn loaded(&self, applied: Applied) -> Result<()> {
        self.state.lock().unwrap().applied = applied;
        Ok(())
    }
}

impl Snapshot for State {
    fn applied(&self) -> &Applied {
        &self.applied
    }

    fn root(&self) -> Sum {
        Self::root(self)
    }

    fn records(&self, start: Bound<Bytes>) -> Records<'_> {
        let records = self.records.range((start, Bound::Unbounded));
        Box::new(records.map(|(key, record)| Ok((key.clone(), record.clone()))))
    }
}
