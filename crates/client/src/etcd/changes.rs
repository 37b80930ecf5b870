//! Records which entries of a shared state have changed, so that a reader need not compare all.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use mutex::Mutex;

/// A reader that has more unread changes than this must read the whole state.
const MAX_UNREAD_KEYS: usize = 10_000;

/// `None` stands for all keys.
type UnreadKeys<K> = Mutex<Option<BTreeSet<K>>>;

/// The keys of a state that have changed since one reader last took them.
#[derive(Debug)]
pub struct ChangedKeys<K>(Arc<UnreadKeys<K>>);

impl<K> ChangedKeys<K> {
    /// Returns the keys that have changed since the last call, or `None` if any may have. A state
    /// that the caller reads afterwards includes these changes.
    #[must_use]
    pub fn take(&self) -> Option<BTreeSet<K>> {
        self.0.lock().replace(BTreeSet::new())
    }
}

/// The writer's side of all [`ChangedKeys`] of one state. The writer records a change while it
/// holds the state's lock.
#[derive(Clone, Debug, Default)]
pub(super) struct ChangeRecorder<K>(Arc<Mutex<Vec<Weak<UnreadKeys<K>>>>>);

impl<K: Clone + Ord> ChangeRecorder<K> {
    /// Adds a reader, for which all keys count as changed.
    pub(super) fn subscribe(&self) -> ChangedKeys<K> {
        let unread = Arc::new(Mutex::new(None));
        let mut readers = self.0.lock();
        readers.retain(|reader| reader.strong_count() > 0);
        readers.push(Arc::downgrade(&unread));
        ChangedKeys(unread)
    }

    pub(super) fn record(&self, key: &K) {
        for reader in self.0.lock().iter().filter_map(Weak::upgrade) {
            match &mut *reader.lock() {
                Some(keys) if keys.len() < MAX_UNREAD_KEYS => {
                    keys.insert(key.clone());
                }
                unread => *unread = None,
            }
        }
    }

    pub(super) fn record_all(&self) {
        for reader in self.0.lock().iter().filter_map(Weak::upgrade) {
            *reader.lock() = None;
        }
    }
}
