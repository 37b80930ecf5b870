//! The replication group as Redis clients see it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use api::replica::AckLevel;
use redis::{Member, Topology};

use super::Server;
use crate::survey::RedisListener;
use crate::view::{RoleState, View};

/// The delay with which connections learn of a new primary. Views change far more often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// This node's end of a connection, which decides the addresses that the client gets.
pub(super) struct LocalEndpoint {
    /// The name of the listener, or `None` for the default listener.
    pub(super) listener: Option<Arc<str>>,
    /// The address of this machine that the client has connected to.
    pub(super) ip: IpAddr,
}

/// Another member that advertises the same address as one of this node's listeners.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AddressConflict {
    /// The key of the listener's setting.
    listener: &'static str,
    member: String,
}

impl Server {
    pub(super) fn is_primary(&self, view: &View) -> bool {
        self.replica.is_acting_primary(view)
    }

    pub(super) fn is_stalled_replica(&self) -> bool {
        self.replica.shared.progress.stall().is_some() && !self.is_primary(&self.replica.view())
    }

    /// Returns the group for a client that has connected to `endpoint`. Every reply that has an
    /// address takes it from here.
    pub(super) fn topology(&self, endpoint: &LocalEndpoint) -> Topology {
        let shared = &self.replica.shared;
        let view = self.replica.view();
        let mut topology = Topology::default();
        topology.group.clone_from(&shared.config.replication.group);
        topology.node.clone_from(&shared.node);
        topology.primary = match &view.role_state {
            RoleState::Primary { .. } => self.is_primary(&view).then(|| shared.node.clone()),
            RoleState::Replica { primary, connected, .. } => {
                primary.as_deref().filter(|_| *connected).map(str::to_owned)
            }
        };
        let replicas = self.replica.replicas(&view, self.replica.local_ms());
        for listener in self.listeners(endpoint.listener.as_deref()) {
            let mut member = Member::default();
            if let Some(replica) = replicas.iter().find(|replica| replica.node == listener.member) {
                member.offset = replica.durable_index.map(|index| index.min(view.commit.0));
                member.lag_seconds = replica.lag_ms.map(|lag_ms| lag_ms / 1000);
            }
            // The replication stream is newer evidence than the survey.
            member.is_down =
                !listener.responds && topology.primary.as_ref() != Some(&listener.member);
            member.is_stalled = listener.is_stalled;
            member.host = listener.address.host_for(endpoint.ip);
            member.port = listener.address.port;
            member.name = listener.member;
            topology.members.push(member);
        }
        let roster = self.replica.roster();
        let others = roster.other_voters().count();
        topology.acknowledging_replicas = match shared.config.redis.ack {
            AckLevel::Async => 0,
            AckLevel::Semi => others.min(1),
            AckLevel::Quorum => others.div_ceil(2),
            AckLevel::All => others,
        };
        if shared.config.redis.ack != AckLevel::Semi {
            topology.syncing_replicas = topology.acknowledging_replicas;
        }
        topology.epoch = view.epoch.0;
        topology.offset = view.commit.0;
        topology.uptime_seconds = self.replica.local_ms() / 1000;
        topology.connections = self.clients.open_count();
        topology.max_connections = shared.config.base.limits.max_connections as u64;
        let own_vote = usize::from(roster.is_voter());
        topology.voters = others + own_vote;
        topology.reachable_voters = shared.survey.responding_members() + own_vote;
        topology.is_partitioned = self.replica.is_partitioned();
        topology.is_resyncing =
            matches!(view.role_state, RoleState::Replica { is_resyncing: true, .. });
        topology.eviction_limit = shared.config.store.eviction_limit();
        topology.eviction_policy = Some(shared.config.store.eviction_policy.name());
        topology.blocked_clients = self.blocked.count();
        topology.pubsub = shared.bus.local.counts();
        topology.event_flags = shared.bus.local.event_flags();
        topology
    }

    /// Returns each member's counterpart of the listener `name`, ending with that of this node.
    fn listeners(&self, name: Option<&str>) -> Vec<RedisListener> {
        let shared = &self.replica.shared;
        let mut listeners = shared.survey.redis_listeners(name);
        let roster = self.replica.roster();
        // A learner may have no data yet.
        listeners.retain_mut(|listener| {
            let member = roster.find(&listener.member).filter(|member| !member.is_learner);
            let Some(member) = member else { return false };
            listener.address = listener.address.clone().with_host_of(&member.into());
            true
        });
        if let Some(address) = self.addresses.for_listener(name) {
            listeners.push(RedisListener {
                member: shared.node.clone(),
                address: address.clone(),
                responds: true,
                is_stalled: shared.progress.stall().is_some(),
            });
        }
        listeners
    }

    /// Notifies the connections of each new primary and of a partition. No guarantee depends on this poll.
    pub(super) async fn follow_primary(self: Arc<Self>) {
        let mut listeners = self.replica.shared.config.redis.all_listeners();
        listeners.retain(|listener| !listener.listen.is_empty());
        let mut reported_conflicts = BTreeSet::new();
        loop {
            let mut primary = None;
            let mut conflicts = BTreeSet::new();
            for listener in &listeners {
                let endpoint = LocalEndpoint {
                    listener: listener.name.as_deref().map(Arc::from),
                    ip: Ipv4Addr::LOCALHOST.into(),
                };
                let topology = self.topology(&endpoint);
                // The value only wakes the connections, each of which reads its own topology.
                if primary.is_none() {
                    primary = topology.primary_member().cloned();
                }
                if let Some(member) = member_with_own_address(&topology) {
                    conflicts.insert(AddressConflict { listener: listener.key, member });
                }
            }
            let is_partitioned = self.replica.is_partitioned();
            let was_partitioned = self.is_partitioned.send_replace(is_partitioned);
            if *self.primary.borrow() != primary || is_partitioned != was_partitioned {
                self.primary.send_replace(primary);
            }
            for conflict in conflicts.difference(&reported_conflicts) {
                tracing::warn!(
                    member = conflict.member,
                    listener = conflict.listener,
                    "another member advertises the same Redis address as this node, so Sentinel \
                     clients cannot find the primary; give each node its own redis.advertise"
                );
            }
            reported_conflicts = conflicts;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the name of another member that advertises this node's address.
fn member_with_own_address(topology: &Topology) -> Option<String> {
    let (own, others) = topology.members.split_last()?;
    let duplicate = others.iter().find(|other| other.host == own.host && other.port == own.port);
    duplicate.map(|member| member.name.clone())
}
