//! Wakes the readers that wait for a put of a key, such as `XREAD` with `BLOCK`, on any node.
//!
//! The driver reports each advance of the visible position after it has published the view. A reader that
//! starts its watch and then reads a view therefore misses no put. A wakeup can be spurious.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use mutex::Mutex;
use replication::Position;
use tokio::sync::Notify;

use crate::store::tail::Tail;

/// The watches of a node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct KeyWatchers(Arc<Mutex<Watches>>);

#[derive(Default)]
struct Watches {
    /// The watches of each stored key by their id. No map is empty.
    by_key: HashMap<Bytes, BTreeMap<u64, Arc<Notify>>>,
    last_id: u64,
}

/// A watch of several keys, which ends when it is dropped.
pub(crate) struct KeyWatch {
    watchers: KeyWatchers,
    id: u64,
    keys: Vec<Bytes>,
    changed: Arc<Notify>,
}

impl KeyWatchers {
    pub(crate) fn watch(&self, keys: Vec<Bytes>) -> KeyWatch {
        let changed = Arc::new(Notify::new());
        let mut watches = self.0.lock();
        watches.last_id += 1;
        let id = watches.last_id;
        for key in &keys {
            watches.by_key.entry(key.clone()).or_default().insert(id, Arc::clone(&changed));
        }
        KeyWatch { watchers: self.clone(), id, keys, changed }
    }

    /// Wakes the watches of the keys that the entries after `old`, up to and including `new`, have put.
    pub(crate) fn advance(&self, old: Position, new: Position, tail: &Tail) {
        if old == new {
            return;
        }
        let watches = self.0.lock();
        if watches.by_key.is_empty() {
            return;
        }
        let wake = |of_key: &BTreeMap<u64, Arc<Notify>>| {
            for changed in of_key.values() {
                changed.notify_one();
            }
        };
        let entries = tail.between(old.index, new.index, usize::MAX);
        // After a failover or a resync, any key may have changed.
        if old.epoch != new.epoch || old.index.0 + entries.len() as u64 != new.index.0 {
            watches.by_key.values().for_each(wake);
            return;
        }
        for (key, record) in entries.iter().flat_map(|entry| &entry.mutations) {
            if record.is_some()
                && let Some(of_key) = watches.by_key.get(key)
            {
                wake(of_key);
            }
        }
    }
}

impl KeyWatch {
    /// Resolves when a key may have been put since the start of the watch, or since the previous call.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}

impl Drop for KeyWatch {
    fn drop(&mut self) {
        let mut watches = self.watchers.0.lock();
        for key in &self.keys {
            let Some(of_key) = watches.by_key.get_mut(key) else { continue };
            of_key.remove(&self.id);
            if of_key.is_empty() {
                watches.by_key.remove(key);
            }
        }
    }
}
