//! The catalog as Consul's clients see it: with the agent's node and the servers, which are not
//! stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use erased::SortErased as _;

use super::agent::Agent;
use super::servers::{SERVER_SERVICE, Server};
use crate::store::consul::{
    AGENT, Catalog, Check, Health, Instance, Node, NodeDefinition, SERF_HEALTH, Timers, keys,
};
use crate::store::{Revision, Store};

pub(crate) struct CatalogView<'a> {
    catalog: &'a Catalog,
    datacenter: &'a Arc<str>,
    agent_node: Arc<Node>,
    servers: Vec<Arc<Instance>>,
    requires_auth: bool,
    /// Set if checks show their deferred outputs.
    timers: Option<&'a Timers>,
}

/// A node. It does not borrow the store, so a response can be encoded while it is sent.
#[derive(Clone, Debug)]
pub(crate) struct NodeEntry {
    pub(crate) datacenter: Arc<str>,
    pub(crate) node: Arc<Node>,
}

/// An instance with its node.
#[derive(Clone, Debug)]
pub(crate) struct ServiceEntry {
    pub(crate) on: NodeEntry,
    pub(crate) instance: Arc<Instance>,
}

/// A check with its owner.
#[derive(Clone, Debug)]
pub(crate) struct CheckEntry {
    pub(crate) on: NodeEntry,
    pub(crate) instance: Option<Arc<Instance>>,
    position: usize,
}

impl<'a> CatalogView<'a> {
    /// Lists `servers` as the instances of [`SERVER_SERVICE`].
    pub(crate) fn new(agent: &'a Agent, store: &'a Store, servers: &[Server]) -> Self {
        let catalog = store.mvcc.catalog();
        let address = agent.node_address();
        let stored_checks = catalog.node(AGENT).into_iter().flat_map(|node| &node.checks);
        let tagged = ["lan", "wan"].map(|tag| (tag.to_owned(), address.clone()));
        let agent_node = Node {
            definition: NodeDefinition {
                name: agent.node_name.clone(),
                id: Agent::node_id(store.cluster_id()),
                address,
                tagged_addresses: tagged.into(),
                meta: BTreeMap::new(),
            },
            checks: std::iter::once(Check::serf_health()).chain(stored_checks.cloned()).collect(),
            create_index: Revision::FIRST,
            modify_index: Revision::FIRST,
            is_host: false,
        };
        let servers = servers.iter().map(|server| Arc::new(server.instance())).collect();
        Self {
            catalog,
            datacenter: &agent.datacenter,
            agent_node: Arc::new(agent_node),
            servers,
            requires_auth: agent.has_tokens_file || store.auth.is_enabled(),
            timers: None,
        }
    }

    /// Like [`new`](Self::new), for the agent API: checks have the output of their last heartbeat.
    pub(crate) fn of_agent(agent: &'a Agent, store: &'a Store) -> Self {
        Self { timers: Some(&store.timers), ..Self::new(agent, store, &[]) }
    }

    /// Returns `checks` with their deferred outputs, if this view shows any.
    fn with_latest_outputs(&self, node: &str, checks: &[Check]) -> Option<Vec<Check>> {
        let deferred = |check: &Check| self.timers?.deferred_output(node, &check.id);
        let latest = |check: &Check| Check {
            output: deferred(check).unwrap_or(&check.output).to_owned(),
            ..check.clone()
        };
        if checks.iter().all(|check| deferred(check).is_none()) {
            return None;
        }
        Some(checks.iter().map(latest).collect())
    }

    /// Returns the node with this stored name.
    pub(crate) fn node(&self, name: &str) -> Option<NodeEntry> {
        let node = if name == AGENT { &self.agent_node } else { self.catalog.node(name)? };
        let node = match self.with_latest_outputs(name, &node.checks) {
            Some(checks) => Arc::new(Node { checks, ..Node::clone(node) }),
            None => Arc::clone(node),
        };
        Some(NodeEntry { datacenter: Arc::clone(self.datacenter), node })
    }

    /// Returns the stored names of all nodes, ordered by their names.
    pub(crate) fn node_names(&self) -> Vec<&'a str> {
        let stored = self.catalog.nodes().map(|(name, _)| name.as_str());
        let mut names: Vec<_> = stored.filter(|name| *name != AGENT).collect();
        let agent_name = self.agent_node.definition.name.to_lowercase();
        names.insert(names.partition_point(|name| *name < agent_name.as_str()), AGENT);
        names
    }

    /// Returns the instances of a service, ordered by node and ID.
    pub(crate) fn service(&self, name: &str) -> Vec<ServiceEntry> {
        let servers = self.servers.iter().filter(|_| name.eq_ignore_ascii_case(SERVER_SERVICE));
        // Permissions protect only one spelling of a reserved name.
        let is_exact = self.requires_auth && keys::is_reserved(&name.to_lowercase());
        let stored = self
            .catalog
            .service(name)
            .filter(|instance| !is_exact || instance.service.name == name);
        let mut entries = self.entries(stored.chain(servers));
        entries.sort_erased_by(|a, b| a.position().cmp(&b.position()));
        entries
    }

    pub(crate) fn all_instances(&self) -> Vec<ServiceEntry> {
        self.entries(self.catalog.instances().chain(&self.servers))
    }

    /// Returns the instances on a node that have this ID, or all of them.
    pub(crate) fn instances_on(&self, node: &str, id: Option<&str>) -> Vec<ServiceEntry> {
        let servers = self.servers.iter().filter(|_| node == AGENT && id.is_none());
        self.entries(self.catalog.instances_on(node, id).chain(servers))
    }

    /// Returns the checks of a node and of its instances.
    pub(crate) fn checks_on(&self, node: &str) -> Vec<CheckEntry> {
        let Some(on) = self.node(node) else { return Vec::new() };
        let instances = self.instances_on(node, None);
        on.own_checks().chain(instances.iter().flat_map(ServiceEntry::own_checks)).collect()
    }

    fn entries<'i>(&self, instances: impl Iterator<Item = &'i Arc<Instance>>) -> Vec<ServiceEntry> {
        let entry = |instance: &Arc<Instance>| {
            let instance = match self.with_latest_outputs(&instance.node, &instance.checks) {
                Some(checks) => Arc::new(Instance { checks, ..Instance::clone(instance) }),
                None => Arc::clone(instance),
            };
            Some(ServiceEntry { on: self.node(&instance.node)?, instance })
        };
        instances.filter_map(entry).collect()
    }
}

impl NodeEntry {
    fn own_checks(&self) -> impl Iterator<Item = CheckEntry> {
        let entry = |position| CheckEntry { on: self.clone(), instance: None, position };
        (0..self.node.checks.len()).map(entry)
    }

    /// Returns true if the node has all of these metadata pairs.
    pub(crate) fn has_meta(&self, pairs: &[(String, String)]) -> bool {
        pairs.iter().all(|(key, value)| self.node.definition.meta.get(key) == Some(value))
    }
}

impl ServiceEntry {
    fn position(&self) -> (&str, &str) {
        (&self.on.node.definition.name, &self.instance.service.id)
    }

    /// Returns the address of the instance, or an empty one if it is that of its node.
    pub(crate) fn address(&self) -> &str {
        let service = &self.instance.service;
        let is_of_node =
            service.is_address_implied && service.address == self.on.node.definition.address;
        if is_of_node { "" } else { &service.address }
    }

    /// Returns the node's checks that count for the instance. For a native one, that is only
    /// `serfHealth`.
    pub(crate) fn node_checks(&self) -> impl Iterator<Item = &Check> {
        let checks = self.on.node.checks.iter();
        checks.filter(|check| !self.instance.is_native || check.id == SERF_HEALTH)
    }

    pub(crate) fn own_checks(&self) -> impl Iterator<Item = CheckEntry> + use<> {
        let Self { on, instance } = self.clone();
        (0..instance.checks.len()).map(move |position| CheckEntry {
            on: on.clone(),
            instance: Some(Arc::clone(&instance)),
            position,
        })
    }

    /// Returns the checks that count for the instance, without `serfHealth`.
    pub(crate) fn registered_checks(&self) -> impl Iterator<Item = CheckEntry> {
        let of_node = self
            .on
            .own_checks()
            .filter(|entry| !self.instance.is_native && entry.check().id != SERF_HEALTH);
        of_node.chain(self.own_checks())
    }

    /// Returns the worst status of the checks of the instance and its node.
    pub(crate) fn health(&self) -> Health {
        let checks = self.node_checks().chain(&self.instance.checks);
        checks.map(|check| check.status).max().unwrap_or(Health::Passing)
    }

    /// Tags match in any case.
    pub(crate) fn has_tag(&self, tag: &str) -> bool {
        self.instance.service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
    }
}

impl CheckEntry {
    pub(crate) fn check(&self) -> &Check {
        let checks = match &self.instance {
            Some(instance) => &instance.checks,
            None => &self.on.node.checks,
        };
        &checks[self.position]
    }
}
