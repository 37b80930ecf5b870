//! The nodes of the hosts that call the agent API. Such a node exists while it has an instance, a
//! check or a session, so that hosts with changing addresses leave nothing behind.

use std::collections::BTreeSet;

use super::check::{Check, SERF_HEALTH};
use super::draft::{Draft, Owner};
use super::error::ConsulError;
use super::node::NodeDefinition;

impl Draft<'_> {
    /// Creates the node of a host, or updates its address. A node of the catalog API keeps its
    /// definition.
    pub(super) fn add_host(&mut self, name: &str, host: NodeDefinition) -> Result<(), ConsulError> {
        self.store.auth.check_any_write(self.identity)?;
        let revision = self.revision;
        let existing = self.catalog().node(name);
        let has_moved =
            existing.is_some_and(|node| node.is_host && node.definition.address != host.address);
        // The address of the node is also that of its instances.
        if has_moved && self.may_change(&Owner::Node(name.to_owned())).is_err() {
            for instance in self.catalog().instances_on(name, None) {
                self.may_change(&Owner::Instance(instance.key.clone()))?;
            }
        }
        let node = self.node_mut(name);
        if existing.is_none() || has_moved {
            node.definition = host;
            node.modify_index = revision;
            node.is_host = true;
        }
        if let Err(at) = node.checks.binary_search_by(|check| check.id.as_str().cmp(SERF_HEALTH)) {
            let check =
                Check { create_index: revision, modify_index: revision, ..Check::serf_health() };
            node.checks.insert(at, check);
        }
        Ok(())
    }

    /// Removes the hosts that the pending changes leave empty.
    pub(super) fn remove_empty_hosts(&mut self) {
        let catalog = self.catalog();
        let of_instances =
            self.instances.keys().filter_map(|key| Some(&catalog.instance(key)?.node));
        let of_sessions = self.sessions.keys().filter_map(|id| Some(&catalog.session(id)?.node));
        let affected: BTreeSet<_> =
            of_instances.chain(of_sessions).chain(self.nodes.keys()).collect();
        let empty: Vec<_> =
            affected.into_iter().filter(|name| self.is_empty_host(name)).cloned().collect();
        self.nodes.extend(empty.into_iter().map(|name| (name, None)));
    }

    fn is_empty_host(&self, name: &str) -> bool {
        let Some(node) = self.node(name) else { return false };
        let catalog = self.catalog();
        // A stored instance or session that is also pending is decided by its pending state.
        node.is_host
            && node.checks.iter().all(|check| check.id == SERF_HEALTH)
            && self.instances.values().flatten().all(|instance| instance.node != name)
            && self.sessions.values().flatten().all(|session| session.node != name)
            && catalog
                .instances_on(name, None)
                .all(|instance| self.instances.contains_key(&instance.key))
            && catalog.sessions_on(name).all(|id| self.sessions.contains_key(id))
    }
}
