//! The index of instances, nodes, sessions and locks, in decoded form.
//!
//! **Invariant:** all that a command reads from the index is a function of the retained records.
//! It is not part of a snapshot, and it is the same whether the records were applied or loaded.

use std::ops::Bound;
use std::sync::Arc;

use api::coordinator::SERVICE_PREFIX;
use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

use super::check::Check;
use super::compacted::CompactedDeletes;
use super::instance::Instance;
use super::keys;
use super::kv::Attributes;
use super::node::Node;
use super::session::Session;
use crate::store::ids::Revision;
use crate::store::mvcc::Record;

/// The estimated memory of a decoded record in the index, besides its text.
const ENTRY_BYTES: u64 = 768;
const STRING_BYTES: u64 = 32;
/// The number of services without instances whose last changes outlast a compaction.
const MAX_REMOVED_SERVICES: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Catalog {
    /// By service name in lowercase, and by key.
    services: OrdMap<String, OrdMap<Bytes, Arc<Instance>>>,
    /// The keys of instances, by node and service ID.
    by_id: Links<Bytes>,
    /// The keys of instances, by node and check ID.
    by_check: Links<Bytes>,
    nodes: OrdMap<String, Arc<Node>>,
    sessions: OrdMap<String, Arc<Session>>,
    /// The IDs of sessions, by node and check ID.
    session_checks: Links<String>,
    /// The IDs of sessions, by node.
    session_nodes: Links<String>,
    /// Session IDs with the Consul keys that they have locked.
    locks: OrdSet<(String, Bytes)>,
    /// The last changes, by service name in lowercase.
    changes: OrdMap<String, LastChanges>,
    all_changes: LastChanges,
    pub(crate) compacted_deletes: CompactedDeletes,
    heap_bytes: u64,
}

/// The last revisions at which instances changed, including their removal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastChanges {
    pub(crate) any: Revision,
    /// Leaves out changes of health.
    pub(crate) definition: Revision,
}

impl LastChanges {
    fn include(&mut self, other: Self) {
        self.any = self.any.max(other.any);
        self.definition = self.definition.max(other.definition);
    }
}

/// A multimap from a node and an ID on it.
#[derive(Clone, Debug, Default)]
struct Links<T: Ord + Clone>(OrdSet<(String, String, T)>);

impl<T: Ord + Clone + Default> Links<T> {
    fn set(&mut self, node: &str, id: &str, target: &T, is_linked: bool) {
        let link = (node.to_owned(), id.to_owned(), target.clone());
        if is_linked {
            self.0.insert(link);
        } else {
            self.0.remove(&link);
        }
    }

    /// Returns the targets of one ID, or of all IDs on the node.
    fn get<'a>(&'a self, node: &'a str, id: Option<&'a str>) -> impl Iterator<Item = &'a T> {
        let first = (node.to_owned(), id.unwrap_or_default().to_owned(), T::default());
        (self.0.range((Bound::Included(first), Bound::Unbounded)))
            .take_while(move |link| link.0 == node && id.is_none_or(|id| link.1 == id))
            .map(|link| &link.2)
    }
}

impl Catalog {
    /// Returns the instances of the services with this name in any case, in key order.
    pub(crate) fn service(&self, name: &str) -> impl Iterator<Item = &Arc<Instance>> + use<'_> {
        self.services.get(&name.to_lowercase()).into_iter().flat_map(OrdMap::values)
    }

    pub(crate) fn instances(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.services.values().flat_map(OrdMap::values)
    }

    pub(crate) fn instance(&self, key: &[u8]) -> Option<&Arc<Instance>> {
        let (service, _) = keys::split_instance(key)?;
        self.services.get(&service.to_lowercase())?.get(key)
    }

    /// Returns the instances on a node that have this ID, or all of them in the order of their IDs.
    /// Native instances of different services can have the same ID.
    pub(crate) fn instances_on<'a>(
        &'a self,
        node: &'a str,
        id: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<Instance>> {
        self.by_id.get(node, id).filter_map(|key| self.instance(key))
    }

    /// Returns the instances on a node that have a check with this ID.
    pub(crate) fn check_owners<'a>(
        &'a self,
        node: &'a str,
        id: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Instance>> {
        self.by_check.get(node, Some(id)).filter_map(|key| self.instance(key))
    }

    /// Returns a check of a node or of one of its instances.
    pub(crate) fn check<'a>(&'a self, node: &'a str, id: &'a str) -> Option<&'a Check> {
        let own = self.node(node).into_iter().flat_map(|node| &node.checks);
        let owner = self.check_owners(node, id).min_by_key(|owner| owner.is_native);
        own.chain(owner.into_iter().flat_map(|owner| &owner.checks)).find(|check| check.id == id)
    }

    pub(crate) fn node(&self, name: &str) -> Option<&Arc<Node>> {
        self.nodes.get(name)
    }

    /// Returns the stored nodes with their stored names.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&String, &Arc<Node>)> {
        self.nodes.iter()
    }

    pub(crate) fn session(&self, id: &str) -> Option<&Arc<Session>> {
        self.sessions.get(id)
    }

    pub(crate) fn sessions(&self) -> impl ExactSizeIterator<Item = &Arc<Session>> {
        self.sessions.values()
    }

    /// Returns the IDs of the sessions on a node.
    pub(super) fn sessions_on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a String> {
        self.session_nodes.get(node, None)
    }

    /// Returns the IDs of the sessions that depend on a check.
    pub(super) fn sessions_of_check<'a>(
        &'a self,
        node: &'a str,
        id: &'a str,
    ) -> impl Iterator<Item = &'a String> {
        self.session_checks.get(node, Some(id))
    }

    /// Returns the IDs of the sessions whose check is missing or critical. Only a write through
    /// another API leaves such a session behind.
    pub(crate) fn invalid_sessions(&self) -> impl Iterator<Item = &String> {
        let is_invalid = |node, id| self.check(node, id).is_none_or(Check::is_critical);
        self.session_checks.0.iter().filter(move |it| is_invalid(&it.0, &it.1)).map(|it| &it.2)
    }

    /// Returns the Consul keys that a session has locked.
    pub(super) fn locked_by<'a>(&'a self, session: &'a str) -> impl Iterator<Item = &'a Bytes> {
        let first = (session.to_owned(), Bytes::new());
        (self.locks.range((Bound::Included(first), Bound::Unbounded)))
            .take_while(move |lock| lock.0 == session)
            .map(|lock| &lock.1)
    }

    /// Returns the last changes of one service, or of all. Revisions up to the
    /// [floor](CompactedDeletes::floor) may be missing.
    pub(crate) fn last_changes(&self, service: Option<&str>) -> LastChanges {
        match service {
            Some(name) => self.changes.get(&name.to_lowercase()).copied().unwrap_or_default(),
            None => self.all_changes,
        }
    }

    pub(in crate::store) const fn heap_bytes(&self) -> u64 {
        self.heap_bytes
    }

    /// Returns true if changes of this key must be passed to [`update`](Self::update).
    pub(in crate::store) fn indexes(key: &[u8]) -> bool {
        let prefixes = [SERVICE_PREFIX, keys::NODES, keys::SESSIONS, keys::ATTRIBUTES];
        key.starts_with(b"quartet/") && prefixes.iter().any(|it| key.starts_with(it.as_bytes()))
    }

    /// Replaces the previous record of a key with `record`. Either may be a tombstone.
    pub(in crate::store) fn update(&mut self, previous: Option<&Record>, record: &Record) {
        self.heap_bytes = self.heap_bytes + footprint(record) - previous.map_or(0, footprint);
        let name_in = |prefix: &str| record.key.strip_prefix(prefix.as_bytes());
        if let Some((service, _)) = keys::split_instance(&record.key) {
            self.update_instance(service.to_lowercase(), record);
        } else if let Some(key) = name_in(keys::ATTRIBUTES) {
            let lock = |record: &Record| {
                Some((Attributes::decode(record)?.session?, Bytes::copy_from_slice(key)))
            };
            if let Some(lock) = previous.and_then(lock) {
                self.locks.remove(&lock);
            }
            self.locks.extend(lock(record));
        } else if let Some(Ok(name)) = name_in(keys::NODES).map(str::from_utf8) {
            match serde_json::from_slice(&record.value) {
                Ok(node) => self.nodes.insert(name.to_owned(), Arc::new(node)),
                Err(_) => self.nodes.remove(name),
            };
        } else if let Some(Ok(id)) = name_in(keys::SESSIONS).map(str::from_utf8) {
            self.update_session(id, record);
        }
    }

    fn update_instance(&mut self, service: String, record: &Record) {
        let mut instances = self.services.remove(&service).unwrap_or_default();
        if let Some(old) = instances.remove(&*record.key) {
            self.link(&old, false);
        }
        let mut changes = LastChanges { any: record.mod_revision, definition: record.mod_revision };
        if let Some(instance) = Instance::decode(record) {
            changes.definition = instance.modify_index;
            self.link(&instance, true);
            instances.insert(instance.key.clone(), Arc::new(instance));
        }
        self.all_changes.include(changes);
        self.changes.entry(service.clone()).or_default().include(changes);
        if !instances.is_empty() {
            self.services.insert(service, instances);
        }
    }

    fn link(&mut self, Instance { key, node, service, checks, .. }: &Instance, is_linked: bool) {
        self.by_id.set(node, &service.id, key, is_linked);
        for check in checks {
            self.by_check.set(node, &check.id, key, is_linked);
        }
    }

    fn update_session(&mut self, id: &str, record: &Record) {
        let new = serde_json::from_slice::<Session>(&record.value).ok();
        let new = new.filter(|session| session.id == id).map(Arc::new);
        for (session, is_linked) in [(self.sessions.remove(id), false), (new.clone(), true)] {
            let Some(session) = session else { continue };
            self.session_nodes.set(&session.node, "", &session.id, is_linked);
            for check in session.stored_checks() {
                self.session_checks.set(&session.node, check, &session.id, is_linked);
            }
        }
        self.sessions.extend(new.map(|session| (id.to_owned(), session)));
    }

    /// Ends a compaction at `at`, and forgets the removed services if there are too many.
    pub(in crate::store) fn compact(&mut self, at: Revision) {
        if self.changes.len() > self.services.len() + MAX_REMOVED_SERVICES {
            let changes = std::mem::take(&mut self.changes);
            self.changes = changes.into_iter().filter(|(_, changes)| changes.any > at).collect();
            self.compacted_deletes.clear();
        }
    }
}

/// Estimates the memory of a record's decoded form from the number of its JSON values.
fn footprint(record: &Record) -> u64 {
    if record.is_delete() {
        return 0;
    }
    let values = record.value.iter().filter(|byte| **byte == b',').count() as u64;
    ENTRY_BYTES + (record.key.len() + record.value.len()) as u64 + values * STRING_BYTES
}
