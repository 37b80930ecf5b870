//! The data that a query reads, which determines its index, its permissions and its wakeups.
//!
//! **Invariant:** the index of a scope rises with every change in it, deletes included, and never
//! falls. A compaction does not change it, except as [`index_floor`] describes.

use std::collections::BTreeSet;

use api::coordinator::SERVICE_PREFIX;
use bytes::Bytes;

use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::store::consul::keys;
use crate::store::{KeyRange, Revision, Store};

/// A query that depends on more nodes or instances than this waits for changes of all of them,
/// which limits its memory.
const MAX_WATCHED_KEYS: usize = 64;

#[derive(Clone, Debug)]
pub(crate) enum Scope {
    /// One key of the store.
    Key(Bytes),
    /// The keys of the store with this prefix.
    Prefix(Bytes),
    /// One session. Its ID is a secret, so any authenticated client may read it.
    Session(String),
    /// The instances of one service with their checks and nodes.
    Health(String),
    /// The instances of one service with their nodes, without checks.
    Definitions(String),
    /// The node with this stored name, with its instances and all their checks.
    Node(String),
    /// The instances of all services with their nodes, without checks.
    AllDefinitions,
    /// All instances, checks and nodes.
    Everything,
}

/// Returns the lowest index of a list or of an absent key. It stands for the compacted deletes that
/// this member does not remember, and rises when it loads a snapshot or has too many of them.
pub(crate) fn index_floor(store: &Store) -> Revision {
    store.mvcc.catalog().compacted_deletes.floor(store.mvcc.compacted())
}

/// Returns ranges that contain the keys of the nodes on which a service has instances.
fn node_ranges(store: &Store, service: &str) -> Vec<KeyRange> {
    let mut nodes = BTreeSet::new();
    for instance in store.mvcc.catalog().service(service) {
        nodes.insert(instance.node.as_str());
        if nodes.len() > MAX_WATCHED_KEYS {
            return vec![KeyRange::prefix(keys::NODES.into())];
        }
    }
    nodes.into_iter().map(|node| KeyRange::One(keys::join(keys::NODES, node))).collect()
}

/// Returns ranges that match every instance that leaves a node, changes on it or is added to it.
fn instance_ranges(store: &Store, node: &str) -> Vec<KeyRange> {
    let mut ranges = vec![KeyRange::One(keys::instances_alias(node))];
    for instance in store.mvcc.catalog().instances_on(node, None) {
        if ranges.len() > MAX_WATCHED_KEYS {
            return vec![KeyRange::prefix(SERVICE_PREFIX.into())];
        }
        ranges.push(KeyRange::One(instance.key.clone()));
    }
    ranges
}

impl Scope {
    pub(crate) fn index(&self, store: &Store) -> Revision {
        let mvcc = &store.mvcc;
        let catalog = store.mvcc.catalog();
        // The last change in a range may be a delete that a compaction has discarded.
        let of_range =
            |range| mvcc.last_change(&range).max(catalog.compacted_deletes.last_in(&range));
        let of_key = |key: &Bytes| of_range(KeyRange::One(key.clone()));
        let nodes_of = |service| {
            let mut nodes: Vec<_> =
                catalog.service(service).map(|instance| instance.node.as_str()).collect();
            nodes.dedup();
            nodes.into_iter()
        };
        let last_change = match self {
            Self::Key(key) => match mvcc.get(key) {
                Some(record) => return record.mod_revision,
                None => of_key(key),
            },
            Self::Prefix(prefix) => of_range(KeyRange::prefix(prefix.clone())),
            Self::Session(id) => return Self::Key(keys::join(keys::SESSIONS, id)).index(store),
            Self::Health(service) => nodes_of(service)
                .map(|node| of_key(&keys::join(keys::NODES, node)))
                .fold(catalog.last_changes(Some(service)).any, Revision::max),
            Self::Definitions(service) => nodes_of(service)
                .filter_map(|node| Some(catalog.node(node)?.modify_index.min(mvcc.revision())))
                .fold(catalog.last_changes(Some(service)).definition, Revision::max),
            Self::Node(name) => {
                of_key(&keys::join(keys::NODES, name)).max(catalog.last_instance_change_on(name))
            }
            // The removal of a node leaves a definition change only if it had instances.
            Self::AllDefinitions => (catalog.nodes())
                .filter(|(name, _)| catalog.instances_on(name, None).next().is_some())
                .map(|(_, node)| node.modify_index.min(mvcc.revision()))
                .fold(catalog.last_changes(None).definition, Revision::max),
            Self::Everything => catalog.last_change(),
        };
        last_change.max(index_floor(store)).max(Revision::FIRST)
    }

    /// Returns the key ranges whose changes can move the index from its value in `store`.
    pub(crate) fn ranges(&self, store: &Store) -> Vec<KeyRange> {
        match self {
            Self::Key(key) => vec![KeyRange::One(key.clone())],
            Self::Prefix(prefix) => vec![KeyRange::prefix(prefix.clone())],
            Self::Session(id) => vec![KeyRange::One(keys::join(keys::SESSIONS, id))],
            Self::Health(service) | Self::Definitions(service) => {
                let instances = format!("{SERVICE_PREFIX}{}/", service.to_lowercase());
                let mut ranges = node_ranges(store, service);
                ranges.push(KeyRange::prefix(instances.into()));
                ranges
            }
            Self::Node(name) => {
                let mut ranges = instance_ranges(store, name);
                ranges.push(KeyRange::One(keys::join(keys::NODES, name)));
                ranges
            }
            Self::AllDefinitions | Self::Everything => {
                vec![KeyRange::prefix(SERVICE_PREFIX.into()), KeyRange::prefix(keys::NODES.into())]
            }
        }
    }

    /// Fails unless the client may read all of the scope. A result is never silently incomplete.
    pub(crate) fn authorize(
        &self,
        coordinator: &Coordinator,
        store: &Store,
    ) -> Result<(), Failure> {
        let may_read = |range: KeyRange| coordinator.may_read(store, &range);
        match self {
            Self::Key(key) => may_read(KeyRange::One(key.clone())),
            Self::Prefix(prefix) => may_read(KeyRange::prefix(prefix.clone())),
            Self::Session(_) => coordinator.user(store).map(drop),
            Self::Health(service) | Self::Definitions(service) => {
                may_read(KeyRange::prefix(format!("{SERVICE_PREFIX}{service}/").into()))?;
                // Instances whose service name differs in case have other keys.
                (store.mvcc.catalog().service(service))
                    .filter(|instance| instance.service.name != *service)
                    .try_for_each(|instance| may_read(KeyRange::One(instance.key.clone())))
            }
            Self::Node(_) | Self::AllDefinitions | Self::Everything => {
                may_read(KeyRange::prefix(SERVICE_PREFIX.into()))
            }
        }
    }
}
