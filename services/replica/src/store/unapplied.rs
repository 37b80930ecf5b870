//! The hash index of the versions that are logged but not yet applied. The driver and all views share it.
//!
//! It only grows, so a view stays a snapshot by ignoring the entries after its own index. To remove
//! entries, the [`Tail`](super::tail::Tail) starts a new index and leaves the old one to its views.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use foldhash::HashMap;
use foldhash::fast::RandomState;
use mutex::{Mutex, RwLock};
use replication::Index;
use replication::command::{Mutation, Record};

use super::engine::DecodedEntry;

const FILTER_WORDS: usize = 512;
/// Maximum number of changes that a thread handles before it releases the lock.
const STEP_CHANGES: usize = 256;

/// An entry's index and the key's record after that entry; `None` if it was deleted.
pub(crate) type Version = (Index, Option<Record>);

/// The place of a change.
#[derive(Clone, Copy)]
pub(super) struct Link {
    /// The number of entries that were pushed before its own.
    pub(super) entry: u32,
    pub(super) mutation: u32,
    /// The offset of the previous link with the same hash.
    previous: Option<u32>,
}

#[derive(Default)]
struct Changes {
    entries: Vec<Arc<DecodedEntry>>,
    /// In log order.
    links: Vec<Link>,
    /// The offset of the newest link of each hash.
    newest: HashMap<u64, u32>,
}

impl Changes {
    fn resolve(&self, link: Link) -> (Index, &Mutation) {
        let entry = &self.entries[link.entry as usize];
        (entry.head.index(), &entry.mutations[link.mutation as usize])
    }

    fn version(&self, link: Link) -> Version {
        let (index, (_, record)) = self.resolve(link);
        (index, record.clone())
    }

    /// Follows the links from `offset` to the newest change of `key` up to index `visible`.
    fn find(&self, mut offset: u32, key: &[u8], visible: Index) -> Option<Link> {
        loop {
            let link = self.links[offset as usize];
            let (index, (changed, _)) = self.resolve(link);
            if index <= visible && changed[..] == *key {
                return Some(link);
            }
            offset = link.previous?;
        }
    }
}

/// The keys in order. Only range reads extend it, so other workloads do not pay for it.
#[derive(Default)]
struct Order {
    /// The offset of the newest link of each key, among the first `links`.
    newest: BTreeMap<Bytes, u32>,
    links: usize,
}

struct Shared {
    hasher: RandomState,
    /// One bit for each changed key. Most reads of other keys thus need no lock and no lookup.
    filter: [AtomicU64; FILTER_WORDS],
    /// Locked before `changes`.
    order: Mutex<Order>,
    changes: RwLock<Changes>,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            hasher: RandomState::default(),
            filter: [const { AtomicU64::new(0) }; FILTER_WORDS],
            order: Mutex::default(),
            changes: RwLock::default(),
        }
    }
}

impl Shared {
    fn filter_bit(&self, hash: u64) -> (&AtomicU64, u64) {
        (&self.filter[(hash / 64) as usize % FILTER_WORDS], 1 << (hash % 64))
    }

    /// Orders the keys of the entries up to index `visible`.
    fn extend_order(&self, visible: Index) {
        let mut order = self.order.lock();
        loop {
            let changes = self.changes.read();
            for _ in 0..STEP_CHANGES {
                let offset = order.links;
                let Some(link) = changes.links.get(offset) else { return };
                let (index, (key, _)) = changes.resolve(*link);
                if index > visible {
                    return;
                }
                order.newest.insert(key.clone(), offset as u32);
                order.links += 1;
            }
        }
    }
}

/// The entries that the engine has not applied, and possibly some that it has.
#[derive(Clone, Default)]
pub(crate) struct Unapplied(Option<Arc<Shared>>);

impl Unapplied {
    /// Adds the next entry of the log.
    pub(super) fn push(&mut self, entry: &Arc<DecodedEntry>) {
        let shared: &Shared = self.0.get_or_insert_default();
        let mut changes = shared.changes.write();
        let number = changes.entries.len() as u32;
        changes.entries.push(Arc::clone(entry));
        changes.newest.reserve(entry.mutations.len());
        for (mutation, (key, _)) in entry.mutations.iter().enumerate() {
            let hash = shared.hasher.hash_one(&key[..]);
            let (word, bit) = shared.filter_bit(hash);
            // The publication of a view orders this before the reads that must see it.
            word.fetch_or(bit, Relaxed);
            let offset = changes.links.len() as u32;
            let previous = changes.newest.insert(hash, offset);
            changes.links.push(Link { entry: number, mutation: mutation as u32, previous });
            if (mutation + 1).is_multiple_of(STEP_CHANGES) {
                drop(changes);
                changes = shared.changes.write();
            }
        }
    }

    fn find<T>(
        &self,
        key: &[u8],
        visible: Index,
        read: impl FnOnce(&Changes, Link) -> T,
    ) -> Option<T> {
        let shared = self.0.as_deref()?;
        let hash = shared.hasher.hash_one(key);
        let (word, bit) = shared.filter_bit(hash);
        if word.load(Relaxed) & bit == 0 {
            return None;
        }
        let changes = shared.changes.read();
        let link = changes.find(*changes.newest.get(&hash)?, key, visible)?;
        Some(read(&changes, link))
    }

    pub(super) fn newest(&self, key: &[u8]) -> Option<Link> {
        self.find(key, Index(u64::MAX), |_, link| link)
    }

    /// Returns the newest version of `key` up to index `visible`.
    pub(crate) fn get(&self, key: &[u8], visible: Index) -> Option<Version> {
        self.find(key, visible, Changes::version)
    }

    /// Returns the net changes of the entries after `applied` and up to `visible`, for the keys with
    /// `prefix` from `start` on. `start` must not be before `prefix`, unless it is unbounded.
    pub(crate) fn range<'a>(
        &'a self,
        prefix: &'a [u8],
        start: Bound<Bytes>,
        applied: Index,
        visible: Index,
    ) -> impl Iterator<Item = Mutation> + use<'a> {
        let shared = self.0.as_deref().filter(|_| applied < visible);
        let mut next = Some(match start {
            Bound::Unbounded => Bound::Included(Bytes::copy_from_slice(prefix)),
            start => start,
        });
        // Many scans end after their first record, so the steps start small.
        let mut step = 1_usize;
        let steps = std::iter::from_fn(move || {
            let shared = shared?;
            let start = next.take()?;
            step = STEP_CHANGES.min(2 * step);
            shared.extend_order(visible);
            let order = shared.order.lock();
            let changes = shared.changes.read();
            let keys = order.newest.range::<Bytes, _>((start, Bound::Unbounded));
            let mut keys = keys.take_while(|(key, _)| key.starts_with(prefix));
            let mut found: Vec<Mutation> = Vec::new();
            for (key, offset) in keys.by_ref().take(step) {
                let Some(link) = changes.find(*offset, key, visible) else { continue };
                let (index, mutation) = changes.resolve(link);
                if applied < index {
                    found.push(mutation.clone());
                }
            }
            next = keys.next().map(|(key, _)| Bound::Included(key.clone()));
            Some(found)
        });
        steps.flatten()
    }
}
