//! The parts of the Consul-compatible API that do not depend on HTTP, and its DNS server.
//!
//! Consul runs an agent on every host. Here, all members together act as one [`Agent`], so that
//! any member accepts any heartbeat. The clients share its node, or each [`Host`] has its own. The replicated state is in
//! [`store::consul`](crate::store::consul), and the HTTP handlers are in `handlers::consul`.

mod agent;
mod datacenters;
pub(crate) mod dns;
pub(crate) mod duration;
pub(crate) mod filter;
mod hosts;
mod scope;
mod servers;
mod settings;
pub(crate) mod view;
pub(crate) mod wire;

use std::sync::Arc;

use chassis::{Context, ServiceSettings, StartError};
use raft_node::Groups;
use runtime::Spawn as _;
use telemetry::metrics::Gauge;

pub(crate) use agent::Agent;
pub(crate) use datacenters::Datacenters;
pub(crate) use hosts::{Host, Hosts};
pub(crate) use scope::{Scope, index_floor};
pub(crate) use servers::{SERVER_SERVICE, Server, Servers};
pub(crate) use settings::{ConsulSettings, LISTENER};

use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::store::{Revision, Snapshot, Store};

/// Returns this member's state for a stale read. It fails on a member that has not received any
/// state yet, because clients would take an empty catalog for the loss of all instances.
pub(crate) async fn stale_snapshot(coordinator: &Coordinator) -> Result<Snapshot, Failure> {
    let store = coordinator.recent().await;
    if has_state(&store) { Ok(store) } else { Err(Failure::NoLeader) }
}

fn has_state(store: &Store) -> bool {
    store.cluster_id() != 0 || store.revision() > Revision::FIRST
}

/// The state that the HTTP API and the DNS server share.
pub(crate) struct Consul {
    pub(crate) agent: Agent,
    pub(crate) datacenters: Datacenters,
    pub(crate) hosts: Hosts,
    pub(crate) servers: Servers,
    pub(crate) blocking_queries: Gauge,
    pub(crate) output_delay_ms: u64,
}

impl Consul {
    /// Creates the state and starts its tasks.
    pub(crate) fn start(
        context: &Context<impl ServiceSettings>,
        settings: &ConsulSettings,
        coordinator: &Coordinator,
        groups: Groups,
    ) -> Result<Arc<Self>, StartError> {
        let blocking_queries = context.metrics.gauge(
            "coordinator_consul_blocking_queries",
            "Consul blocking queries that are waiting on this node.",
        );
        let urls = [context.client_url(), context.default_peer_url()];
        let consul = Arc::new(Self {
            agent: Agent::new(settings, &urls, !context.config.auth().tokens_file.is_empty()),
            datacenters: Datacenters::new(settings, &context.trust).map_err(StartError::new)?,
            hosts: Hosts::new(settings).map_err(StartError::new)?,
            servers: Servers::new(coordinator.clone(), groups, context.clock.clone()),
            blocking_queries,
            output_delay_ms: u64::from(settings.check_update_interval_seconds) * 1000,
        });
        let shared = Arc::clone(&consul);
        let monitor = async move { shared.servers.monitor(&shared.agent).await };
        context.tasks.spawn_until("consul_servers", context.stop.clone(), monitor);
        Ok(consul)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Command, Stamp};

    #[test]
    fn empty_store_has_state_once_it_belongs_to_cluster() {
        let mut store = Store::default();
        assert!(!has_state(&store));
        store.apply(Stamp { now_ms: 0, quota_bytes: u64::MAX }, Command::Found { cluster_id: 1 });
        assert!(has_state(&store));
    }
}
