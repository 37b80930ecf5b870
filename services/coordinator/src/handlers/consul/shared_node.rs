//! Lets a host that has its own node use the registrations on the shared node.
//!
//! Such a registration was made without `consul.host_nodes`, and does not record its host. Its client
//! must still be able to send heartbeats, register it again and remove it.
//!
//! **Invariant:** an ID on the host's own node hides the same ID on the shared node.

use chassis::problem::Problem;

use super::call::Call;
use crate::consul::Host;
use crate::consul::view::{CheckEntry, ServiceEntry};
use crate::store::Store;
use crate::store::consul::{AGENT, Catalog, SERF_HEALTH, Service};

/// The subject of a call to the agent API.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Service(&'a str),
    Check(&'a str),
    /// An instance that is being registered. One at another address is another instance.
    Registration(&'a Service),
}

impl Target<'_> {
    fn is_on_own_node(self, catalog: &Catalog, node: &str) -> bool {
        match self {
            Self::Service(id) => catalog.instances_on(node, Some(id)).next().is_some(),
            Self::Check(id) => catalog.check(node, id).is_some(),
            Self::Registration(new) => Target::Service(&new.id).is_on_own_node(catalog, node),
        }
    }

    /// Native instances are on the shared node too, but belong to no host.
    fn is_on_shared_node(self, catalog: &Catalog) -> bool {
        match self {
            Self::Service(id) => catalog.instances_on(AGENT, Some(id)).any(|old| !old.is_native),
            Self::Check(SERF_HEALTH) => false,
            Self::Check(id) => {
                let mut of_node = catalog.node(AGENT).into_iter().flat_map(|node| &node.checks);
                of_node.any(|check| check.id == id)
                    || catalog.check_owners(AGENT, id).any(|owner| !owner.is_native)
            }
            Self::Registration(new) => catalog
                .instances_on(AGENT, Some(&new.id))
                .any(|old| !old.is_native && old.service.address == new.address),
        }
    }

    fn is_only_shared(self, store: &Store, node: &str) -> bool {
        let catalog = store.mvcc.catalog();
        self.is_on_shared_node(catalog) && !self.is_on_own_node(catalog, node)
    }
}

impl Call {
    /// Returns the client's host, with the shared node if only that has `target`.
    pub(super) async fn host_of(&self, target: Target<'_>) -> Result<Host, Problem> {
        let host = self.host().await?;
        // The local state rules out most calls. It may lack a registration that hides the target.
        let is_shared = host.node != AGENT
            && target.is_on_shared_node(self.app.coordinator().recent().await.mvcc.catalog())
            && target.is_only_shared(&*self.snapshot().await?, &host.node);
        Ok(if is_shared { Host { node: AGENT.to_owned(), ..host } } else { host })
    }

    /// Returns the instances that the host with `node` can address, or those with the ID `id`.
    pub(super) fn instances_of_host(
        &self,
        store: &Store,
        node: &str,
        id: Option<&str>,
    ) -> Vec<ServiceEntry> {
        let view = self.agent_view(store);
        let mut entries = view.instances_on(node, id);
        if node != AGENT {
            let shared = view.instances_on(AGENT, id).into_iter();
            entries.extend(shared.filter(|entry| is_addressable(store, node, entry)));
        }
        entries
    }

    /// Returns the checks that the host with `node` can address.
    pub(super) fn checks_of_host(&self, store: &Store, node: &str) -> Vec<CheckEntry> {
        let view = self.agent_view(store);
        let mut entries = view.checks_on(node);
        if node != AGENT {
            let shared = view.checks_on(AGENT).into_iter();
            entries.extend(
                shared.filter(|entry| Target::Check(&entry.check().id).is_only_shared(store, node)),
            );
        }
        entries
    }
}

/// Returns true if the host with `node` reaches this instance by its ID.
pub(super) fn is_addressable(store: &Store, node: &str, entry: &ServiceEntry) -> bool {
    let instance = &entry.instance;
    instance.node == node
        || instance.node == AGENT
            && !instance.is_native
            && Target::Service(&instance.service.id).is_only_shared(store, node)
}
