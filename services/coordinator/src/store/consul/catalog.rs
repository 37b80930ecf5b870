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
/// The number of removed services, and of removed nodes, whose last changes outlast a compaction.
const MAX_REMOVED: usize = 10_000;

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
    /// The node and ID of each check in `session_checks` that is missing or critical.
    failed_session_checks: OrdSet<(String, String)>,
    /// The IDs of sessions, by node.
    session_nodes: Links<String>,
    /// Session IDs with the Consul keys that they have locked.
    locks: OrdSet<(String, Bytes)>,
    /// The last changes, by service name in lowercase.
    changes: OrdMap<String, LastChanges>,
    all_changes: LastChanges,
    last_node_change: Revision,
    /// The last change of an instance that is or was on a node, by the stored name of the node.
    instance_changes_by_node: OrdMap<String, Revision>,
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
struct Links<T: Ord + Clone>(OrdSet<Link<T>>);

/// An entry of [`Links`]. The order of the fields keeps the entries of one node, and of one ID on
/// it, adjacent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Link<T> {
    node: String,
    id: String,
    target: T,
}

#[derive(Clone, Copy, Debug)]
enum LinkChange {
    Add,
    Remove,
}

impl<T: Ord + Clone + Default> Links<T> {
    fn update(&mut self, node: &str, id: &str, target: &T, change: LinkChange) {
        let link = Link { node: node.to_owned(), id: id.to_owned(), target: target.clone() };
        match change {
            LinkChange::Add => self.0.insert(link),
            LinkChange::Remove => self.0.remove(&link),
        };
    }

    /// Returns the targets of one ID, or of all IDs on the node.
    fn get<'a>(&'a self, node: &'a str, id: Option<&'a str>) -> impl Iterator<Item = &'a T> {
        let first = Link {
            node: node.to_owned(),
            id: id.unwrap_or_default().to_owned(),
            target: T::default(),
        };
        let from_first = self.0.range((Bound::Included(first), Bound::Unbounded));
        from_first
            .take_while(move |link| link.node == node && id.is_none_or(|id| link.id == id))
            .map(|link| &link.target)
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
        self.failed_session_checks.iter().flat_map(|(node, id)| self.sessions_of_check(node, id))
    }

    /// Returns the Consul keys that a session has locked.
    pub(super) fn locked_by<'a>(&'a self, session: &'a str) -> impl Iterator<Item = &'a Bytes> {
        let first = (session.to_owned(), Bytes::new());
        let from_first = self.locks.range((Bound::Included(first), Bound::Unbounded));
        from_first.take_while(move |(holder, _)| holder == session).map(|(_, key)| key)
    }

    /// Returns the last changes of one service, or of all. Revisions up to the
    /// [floor](CompactedDeletes::floor) may be missing.
    pub(crate) fn last_changes(&self, service: Option<&str>) -> LastChanges {
        match service {
            Some(name) => self.changes.get(&name.to_lowercase()).copied().unwrap_or_default(),
            None => self.all_changes,
        }
    }

    /// Returns the last change of any node, including its removal. Revisions up to the
    /// [floor](CompactedDeletes::floor) may be missing.
    pub(crate) const fn last_node_change(&self) -> Revision {
        self.last_node_change
    }

    /// Returns the last change of the instances on a node, with the same limitation.
    pub(crate) fn last_instance_change_on(&self, node: &str) -> Revision {
        self.instance_changes_by_node.get(node).copied().unwrap_or_default()
    }

    /// Returns the other keys under which blocking queries wait for a change of `key`. They find an
    /// instance by its service name in any case, and by its node.
    pub(crate) fn aliases(&self, key: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
        let by_node = self.instance(key).map(|instance| keys::instances_alias(&instance.node));
        keys::instance_in_lowercase(key).into_iter().chain(by_node)
    }

    /// Returns the last change of any instance or node, with the same limitation.
    pub(crate) fn last_change(&self) -> Revision {
        self.all_changes.any.max(self.last_node_change)
    }

    pub(in crate::store) const fn heap_bytes(&self) -> u64 {
        self.heap_bytes
    }

    /// Returns true if changes of this key must be passed to [`update`](Self::update).
    pub(in crate::store) fn indexes(key: &[u8]) -> bool {
        let prefixes = [SERVICE_PREFIX, keys::NODES, keys::SESSIONS, keys::ATTRIBUTES];
        key.starts_with(b"quartet/")
            && prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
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
            if let Some(lock) = lock(record) {
                self.locks.insert(lock);
            }
        } else if let Some(name) = name_in(keys::NODES) {
            self.last_node_change = self.last_node_change.max(record.mod_revision);
            if let Ok(name) = str::from_utf8(name) {
                self.update_node(name, record);
            }
        } else if let Some(Ok(id)) = name_in(keys::SESSIONS).map(str::from_utf8) {
            self.update_session(id, record);
        }
    }

    fn update_node(&mut self, name: &str, record: &Record) {
        let new = serde_json::from_slice::<Node>(&record.value).ok().map(Arc::new);
        let old = match &new {
            Some(node) => self.nodes.insert(name.to_owned(), Arc::clone(node)),
            None => self.nodes.remove(name),
        };
        for node in old.iter().chain(&new) {
            self.review_session_checks(name, node.checks.iter().map(|check| &check.id));
        }
    }

    fn update_instance(&mut self, service: String, record: &Record) {
        let mut instances = self.services.remove(&service).unwrap_or_default();
        let old = instances.remove(&*record.key);
        if let Some(old) = &old {
            self.update_instance_links(old, LinkChange::Remove);
        }
        let mut changes = LastChanges { any: record.mod_revision, definition: record.mod_revision };
        let new = Instance::decode(record).map(Arc::new);
        if let Some(instance) = &new {
            changes.definition = instance.modify_index;
            self.update_instance_links(instance, LinkChange::Add);
            instances.insert(instance.key.clone(), Arc::clone(instance));
        }
        self.all_changes.include(changes);
        self.changes.entry(service.clone()).or_default().include(changes);
        if !instances.is_empty() {
            self.services.insert(service, instances);
        }
        for instance in old.iter().chain(&new) {
            let last_change =
                self.instance_changes_by_node.entry(instance.node.clone()).or_default();
            *last_change = record.mod_revision.max(*last_change);
            let ids = instance.checks.iter().map(|check| &check.id);
            self.review_session_checks(&instance.node, ids);
        }
    }

    /// Updates `failed_session_checks` after these checks or their sessions have changed.
    fn review_session_checks<'a>(&mut self, node: &str, ids: impl Iterator<Item = &'a String>) {
        if self.session_checks.0.is_empty() && self.failed_session_checks.is_empty() {
            return;
        }
        for id in ids {
            let has_sessions = self.sessions_of_check(node, id).next().is_some();
            let check = (node.to_owned(), id.clone());
            if has_sessions && self.check(node, id).is_none_or(Check::is_critical) {
                self.failed_session_checks.insert(check);
            } else {
                self.failed_session_checks.remove(&check);
            }
        }
    }

    fn update_instance_links(&mut self, instance: &Instance, change: LinkChange) {
        let Instance { key, node, service, checks, .. } = instance;
        self.by_id.update(node, &service.id, key, change);
        for check in checks {
            self.by_check.update(node, &check.id, key, change);
        }
    }

    fn update_session(&mut self, id: &str, record: &Record) {
        let new = serde_json::from_slice::<Session>(&record.value).ok();
        let new = new.filter(|session| session.id == id).map(Arc::new);
        if let Some(old) = self.sessions.remove(id) {
            self.update_session_links(&old, LinkChange::Remove);
        }
        if let Some(new) = new {
            self.update_session_links(&new, LinkChange::Add);
            self.sessions.insert(id.to_owned(), new);
        }
    }

    fn update_session_links(&mut self, session: &Session, change: LinkChange) {
        self.session_nodes.update(&session.node, "", &session.id, change);
        for check in session.stored_checks() {
            self.session_checks.update(&session.node, check, &session.id, change);
        }
        self.review_session_checks(&session.node, session.stored_checks());
    }

    /// Ends a compaction at `at`, and forgets the removed services and nodes if there are too many.
    pub(in crate::store) fn compact(&mut self, at: Revision) {
        if self.changes.len() > self.services.len() + MAX_REMOVED {
            let changes = std::mem::take(&mut self.changes);
            self.changes = changes.into_iter().filter(|(_, changes)| changes.any > at).collect();
            self.compacted_deletes.clear();
        }
        if self.instance_changes_by_node.len() > self.nodes.len() + MAX_REMOVED {
            let changes = std::mem::take(&mut self.instance_changes_by_node).into_iter();
            self.instance_changes_by_node =
                changes.filter(|(_, revision)| *revision > at).collect();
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
