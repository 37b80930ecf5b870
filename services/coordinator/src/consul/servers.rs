//! The members as Consul's servers, and this member's contact with the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use chassis::clock::Clock;
use consensus::NodeId;
use mutex::Mutex;
use raft_node::{Groups, MemberInfo};
use tokio::time::Instant;
use uuid::Uuid;

use super::agent::{Agent, first_host, host_and_port};
use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::store::Revision;
use crate::store::consul::{Check, Health, Instance, Service};

/// The service whose instances are the members.
pub(crate) const SERVER_SERVICE: &str = "consul";

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time for which a leader reports no staleness after its last contact with a quorum.
const LEADER_GRACE: Duration = Duration::from_secs(1);
/// Consul's staleness of a server that has never had a leader: Go's longest duration.
const NEVER: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());

/// A member of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    /// A UUID.
    pub(crate) id: String,
    pub(crate) member_id: u64,
    pub(crate) name: String,
    /// The host and port of its peer listener.
    pub(crate) host: String,
    pub(crate) port: u16,
    client_host: String,
    pub(crate) is_leader: bool,
    pub(crate) is_voter: bool,
    pub(crate) is_reachable: bool,
    /// The Unix time in milliseconds at which this member saw `is_reachable` change.
    pub(crate) stable_since_ms: u64,
    /// The end of its log if this member knows it, and otherwise the commit index.
    pub(crate) last_index: u64,
}

impl Server {
    pub(crate) fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Returns the member as an instance of [`SERVER_SERVICE`].
    pub(crate) fn instance(&self) -> Instance {
        let service = Service {
            id: self.name.clone(),
            name: SERVER_SERVICE.to_owned(),
            address: self.host.clone(),
            is_address_implied: true,
            port: self.port,
            ..Service::default()
        };
        let output = "Agent not live or unreachable";
        let failed =
            || Check { status: Health::Critical, output: output.into(), ..Check::serf_health() };
        let checks = Vec::from_iter((!self.is_reachable).then(failed));
        let create_index = Revision::FIRST;
        let modify_index = Revision::FIRST;
        Instance {
            service,
            checks,
            is_native: true,
            create_index,
            modify_index,
            ..Instance::default()
        }
    }
}

pub(crate) struct Servers {
    coordinator: Coordinator,
    groups: Groups,
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The start of the last linearizable read that succeeded.
    last_contact: Option<Instant>,
    reachability: BTreeMap<NodeId, Reachability>,
}

/// The state of this member's connection to a member.
#[derive(Clone, Copy)]
struct Reachability {
    is_reachable: bool,
    /// The Unix time in milliseconds at which `is_reachable` last changed.
    since_ms: u64,
}

impl Servers {
    pub(super) fn new(coordinator: Coordinator, groups: Groups, clock: Clock) -> Self {
        Self { coordinator, groups, clock, state: Mutex::default() }
    }

    /// Returns the members as this member knows them. In the minority it lists itself as failed and the
    /// others as alive, so that clients do not conclude that it is the only server left.
    pub(crate) async fn list(&self) -> Result<Vec<Server>, Failure> {
        let status = self.coordinator.status().await?;
        let (_, membership) = &status.settled;
        let own = self.groups.node();
        let is_in_minority = self.coordinator.is_in_minority();
        let reachability = &mut self.state.lock().reachability;
        reachability.retain(|node, _| membership.info.contains_key(node));
        let describe = |node: NodeId| {
            let MemberInfo { name, peer_url, mut client_urls, .. } =
                MemberInfo::decode(membership.info.get(&node)?)?;
            let (_, port) = host_and_port(&peer_url)?;
            // The membership can have a wildcard as the host of a peer URL.
            let host = first_host(&[std::slice::from_ref(&peer_url), &client_urls].concat());
            client_urls.push(peer_url);
            let current = Reachability {
                is_reachable: if is_in_minority {
                    node != own
                } else {
                    node == own || self.groups.is_connected(node)
                },
                since_ms: self.clock.unix_ms(),
            };
            let recorded = reachability.entry(node).or_insert(current);
            if recorded.is_reachable != current.is_reachable {
                *recorded = current;
            }
            let last_index = if node == own {
                status.last
            } else {
                let peer = status.peers.iter().find(|peer| peer.node == node);
                peer.map_or(status.commit, |peer| peer.matched)
            };
            Some(Server {
                id: Uuid::from_u64_pair(self.coordinator.cluster_id(), node.0).to_string(),
                member_id: node.0,
                name,
                host,
                port,
                client_host: first_host(&client_urls),
                is_leader: status.leader == Some(node) && !is_in_minority,
                is_voter: membership.is_voter(node),
                is_reachable: recorded.is_reachable,
                stable_since_ms: recorded.since_ms,
                last_index: last_index.0,
            })
        };
        Ok(membership.members().into_iter().filter_map(describe).collect())
    }

    /// Returns an upper bound of the age of this member's state.
    pub(crate) fn max_age(&self) -> Duration {
        self.state.lock().last_contact.map_or(NEVER, |at| at.elapsed())
    }

    /// Returns the age to report to clients, which expect 0 from a leader. It must not decide
    /// whether a read is fresh enough, because a replaced leader does not know that at once.
    pub(crate) fn last_contact(&self) -> Duration {
        let age = self.max_age();
        if self.coordinator.leads() && age < LEADER_GRACE { Duration::ZERO } else { age }
    }

    /// Confirms with the leader that this member's state is current.
    pub(crate) async fn contact_leader(&self) -> Result<(), Failure> {
        let started = Some(Instant::now());
        self.coordinator.barrier().await?;
        let mut state = self.state.lock();
        state.last_contact = state.last_contact.max(started);
        Ok(())
    }

    /// Keeps the last contact and the address of the agent's node current. It never returns.
    pub(super) async fn monitor(&self, agent: &Agent) {
        let contact = async {
            loop {
                let _no_leader = self.contact_leader().await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let address = async {
            loop {
                let servers = self.list().await.unwrap_or_default();
                let reachable = servers.into_iter().filter(|server| server.is_reachable);
                if let Some(first) = reachable.min_by(|a, b| a.name.cmp(&b.name)) {
                    agent.set_node_address(first.client_host);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::join!(contact, address);
    }
}
