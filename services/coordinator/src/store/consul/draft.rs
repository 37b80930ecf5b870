//! The pending changes of one command. Its later steps read them in place of the stored state.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;

use super::catalog::Catalog;
use super::check::Check;
use super::instance::Instance;
use super::keys;
use super::kv::KvEntry;
use super::node::{AGENT, Node};
use super::session::Session;
use super::timers::{CheckKey, Timer};
use crate::store::Store;
use crate::store::auth::{Access, Denied, Identity};
use crate::store::ids::{KeyRange, LeaseId, Revision};
use crate::store::mvcc::record_cost;

/// In each map, `None` removes the item.
pub(super) struct Draft<'a> {
    pub(super) store: &'a Store,
    pub(super) identity: Identity<'a>,
    /// The revision that the changes will have.
    pub(super) revision: Revision,
    /// By Consul key.
    pub(super) entries: BTreeMap<Bytes, Option<KvEntry>>,
    pub(super) instances: BTreeMap<Bytes, Option<Instance>>,
    pub(super) nodes: BTreeMap<String, Option<Node>>,
    pub(super) sessions: BTreeMap<String, Option<Session>>,
    pub(super) timers: BTreeMap<Timer, Option<u64>>,
    pub(super) deferred_output: Option<(CheckKey, String)>,
    /// The pending instances get a [`Routing`](super::instance::Routing) if they have none.
    pub(super) adds_routing: bool,
}

/// The keys and timers that a command changes. `None` removes one.
pub(super) struct Changes {
    writes: Vec<(Bytes, Option<Bytes>)>,
    timers: BTreeMap<Timer, Option<u64>>,
    deferred_output: Option<(CheckKey, String)>,
}

impl Changes {
    /// Returns the quota charge for the new values.
    pub(super) fn cost(&self) -> u64 {
        let cost = |(key, value): &(Bytes, Option<Bytes>)| {
            Some(record_cost(key.len(), value.as_ref()?.len()))
        };
        self.writes.iter().filter_map(cost).sum()
    }
}

/// The node or instance that a check belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Node(String),
    Instance(Bytes),
}

impl Owner {
    fn key(&self) -> Bytes {
        match self {
            Self::Node(name) => keys::join(keys::NODES, name),
            Self::Instance(key) => key.clone(),
        }
    }
}

impl<'a> Draft<'a> {
    pub(super) fn new(store: &'a Store, identity: Identity<'a>) -> Result<Self, Denied> {
        if matches!(identity, Identity::Anonymous) {
            return Err(Denied::NoToken);
        }
        Ok(Self {
            store,
            identity,
            revision: store.mvcc.next_revision(),
            entries: BTreeMap::new(),
            instances: BTreeMap::new(),
            nodes: BTreeMap::new(),
            sessions: BTreeMap::new(),
            timers: BTreeMap::new(),
            deferred_output: None,
            adds_routing: false,
        })
    }

    /// Returns the index of the state before the command.
    pub(super) const fn catalog(&self) -> &'a Catalog {
        self.store.mvcc.catalog()
    }

    pub(super) fn authorize(
        &self,
        access: Access,
        range: impl FnOnce() -> KeyRange,
    ) -> Result<(), Denied> {
        match self.identity {
            Identity::Unlimited => Ok(()),
            identity => self.store.auth.check(identity, access, &range()),
        }
    }

    pub(super) fn may_change(&self, owner: &Owner) -> Result<(), Denied> {
        self.authorize(Access::Write, || KeyRange::One(owner.key()))
    }

    pub(super) fn start_timer(&mut self, timer: Timer, after_ms: u64) {
        self.timers.insert(timer, Some(self.store.now_ms().saturating_add(after_ms)));
    }

    pub(super) fn cancel_timer(&mut self, timer: Timer) {
        self.timers.insert(timer, None);
    }

    pub(super) fn deadline_ms(&self, timer: &Timer) -> Option<u64> {
        self.timers.get(timer).copied().unwrap_or_else(|| self.store.timers.deadline_ms(timer))
    }

    pub(super) fn node(&self, name: &str) -> Option<&Node> {
        let stored = || self.catalog().node(name).map(AsRef::as_ref);
        self.nodes.get(name).map_or_else(stored, Option::as_ref)
    }

    /// The agent's node exists even if it is not stored.
    pub(super) fn has_node(&self, name: &str) -> bool {
        name == AGENT || self.node(name).is_some()
    }

    /// Creates the node if it does not exist.
    pub(super) fn node_mut(&mut self, name: &str) -> &mut Node {
        let stored = || self.store.mvcc.catalog().node(name).map(|node| Node::clone(node));
        let create_index = self.revision;
        let modify_index = self.revision;
        let pending = self.nodes.entry(name.to_owned()).or_insert_with(stored);
        pending.get_or_insert_with(|| Node { create_index, modify_index, ..Node::default() })
    }

    pub(super) fn instance(&self, key: &Bytes) -> Option<&Instance> {
        let stored = || self.catalog().instance(key).map(AsRef::as_ref);
        self.instances.get(key).map_or_else(stored, Option::as_ref)
    }

    pub(super) fn instance_mut(&mut self, key: &Bytes) -> Option<&mut Instance> {
        let stored =
            || self.store.mvcc.catalog().instance(key).map(|instance| Instance::clone(instance));
        self.instances.entry(key.clone()).or_insert_with(stored).as_mut()
    }

    /// Returns the instance with this ID. One that was registered through Consul's API takes
    /// precedence, and an ID that only several native instances share identifies none of them.
    pub(super) fn find_instance(&self, node: &str, id: &str) -> Option<&Instance> {
        let stored = self.catalog().instances_on(node, Some(id)).map(|instance| &instance.key);
        let found =
            self.matching(stored, |instance| instance.node == node && instance.service.id == id);
        let only = || if found.len() == 1 { found.first() } else { None };
        found.iter().find(|instance| !instance.is_native).or_else(only).copied()
    }

    /// Returns a check and its owner.
    pub(super) fn find_check(&self, node: &str, id: &str) -> Option<(Owner, &Check)> {
        let has_id = |check: &&Check| check.id == id;
        if let Some(check) = self.node(node).and_then(|node| node.checks.iter().find(has_id)) {
            return Some((Owner::Node(node.to_owned()), check));
        }
        let stored = self.catalog().check_owners(node, id).map(|owner| &owner.key);
        let owners = self.matching(stored, |instance| {
            instance.node == node && instance.checks.iter().any(|check| check.id == id)
        });
        let owner = owners.into_iter().min_by_key(|owner| owner.is_native)?;
        Some((Owner::Instance(owner.key.clone()), owner.checks.iter().find(has_id)?))
    }

    /// Returns the instances that match, among the stored candidates and the pending instances.
    fn matching<'k>(
        &self,
        stored: impl Iterator<Item = &'k Bytes>,
        is_match: impl Fn(&Instance) -> bool,
    ) -> Vec<&Instance> {
        let unchanged = stored.filter(|key| !self.instances.contains_key(*key));
        let unchanged = unchanged.filter_map(|key| self.instance(key));
        unchanged
            .chain(self.instances.values().flatten())
            .filter(|instance| is_match(instance))
            .collect()
    }

    pub(super) fn checks_mut(&mut self, owner: &Owner) -> &mut Vec<Check> {
        match owner {
            Owner::Node(name) => &mut self.node_mut(name).checks,
            Owner::Instance(key) => &mut self.instance_mut(key).expect("the owner exists").checks,
        }
    }

    /// Encodes everything that differs from the stored state.
    pub(super) fn finish(mut self) -> Changes {
        self.derive_health();
        self.remove_empty_hosts();
        let catalog = self.catalog();
        let revision = self.revision;
        let mut writes = Vec::new();
        for (key, entry) in self.entries {
            KvEntry::write(&self.store.mvcc, &key, entry, &mut writes);
        }
        for (name, node) in self.nodes {
            if node.as_ref() != catalog.node(&name).map(AsRef::as_ref) {
                writes.push((keys::join(keys::NODES, name), node.as_ref().map(to_json)));
            }
        }
        for (key, instance) in self.instances {
            if instance.as_ref() != catalog.instance(&key).map(AsRef::as_ref) {
                writes.push((key, instance.map(|instance| instance.encode(revision))));
            }
        }
        for (id, session) in self.sessions {
            writes.push((keys::join(keys::SESSIONS, id), session.as_ref().map(to_json)));
        }
        Changes { writes, timers: self.timers, deferred_output: self.deferred_output }
    }
}

impl Store {
    /// Writes the changes in one revision. A key that another API has leased loses its lease.
    pub(super) fn commit(&mut self, changes: Changes) {
        let mut writer = self.mvcc.write();
        for (key, value) in changes.writes {
            let previous = match value {
                Some(value) => {
                    let (previous, _) = writer.put(&key, value, LeaseId::NONE);
                    previous
                }
                None => writer.delete(&KeyRange::One(key)).pop(),
            };
            if let Some(previous) = previous {
                self.leases.detach(previous.lease, &previous.key);
            }
        }
        writer.finish();
        for (timer, deadline_ms) in changes.timers {
            self.timers.set(timer, deadline_ms);
        }
        if let Some((key, output)) = changes.deferred_output {
            self.timers.defer_output(key, output);
        }
    }
}

pub(super) fn to_json(value: &impl Serialize) -> Bytes {
    let json = serde_json::to_vec(value).expect("serializing a record cannot fail");
    // The store keeps the allocation, so it must have no spare capacity.
    json.into_boxed_slice().into()
}
