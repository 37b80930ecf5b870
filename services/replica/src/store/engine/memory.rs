//! An in-memory engine on an ordered map: the model against which tests check the real one.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use replication::Position;
use replication::command::Record;
use replication::digest::{Digest, Sum};

use super::{Applied, DecodedEntry, Engine, Records, Result, Snapshot};

pub(crate) struct Memory(Mutex<State>);

#[derive(Clone)]
struct State {
    applied: Applied,
    records: BTreeMap<Bytes, Record>,
}

impl Memory {
    pub(crate) fn new(group: &str) -> Self {
        Self(Mutex::new(State { applied: Applied::empty(group), records: BTreeMap::new() }))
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
    fn get(&self, key: &[u8]) -> Result<Option<Record>> {
        Ok(self.0.lock().unwrap().records.get(key).cloned())
    }

    fn apply(&self, entries: &[Arc<DecodedEntry>]) -> Result<Vec<Sum>> {
        let mut state = self.0.lock().unwrap();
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
        self.0.lock().unwrap().applied.clone()
    }

    fn root(&self) -> Sum {
        self.0.lock().unwrap().root()
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        Ok(Arc::new(self.0.lock().unwrap().clone()))
    }

    fn expired(&self, now_ms: u64, limit: usize) -> Result<Vec<(Bytes, Position)>> {
        let state = self.0.lock().unwrap();
        let mut expired: Vec<_> =
            state.records.iter().filter(|(_, record)| !record.is_live(now_ms)).collect();
        expired.sort_by_key(|(key, record)| (record.expires_at_ms, (*key).clone()));
        Ok(expired.into_iter().take(limit).map(|(k, r)| (k.clone(), r.version)).collect())
    }

    fn expiry_entries(&self, after: &[u8], limit: usize) -> Result<Vec<Bytes>> {
        let mut entries = Vec::new();
        for (key, record) in &self.0.lock().unwrap().records {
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
        self.0.lock().unwrap().records.extend(records);
        Ok(())
    }

    fn loaded(&self, applied: Applied) -> Result<()> {
        self.0.lock().unwrap().applied = applied;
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
