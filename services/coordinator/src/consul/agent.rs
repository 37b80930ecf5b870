//! The identity of the one agent that the cluster presents, and of its servers.

use std::net::IpAddr;
use std::sync::Arc;

use raft_node::MemberInfo;
use url::Url;
use uuid::Uuid;

use super::settings::ConsulSettings;
use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::store::Revision;
use crate::store::consul::{AGENT, Instance, Service};

/// The service whose instances are the members.
pub(crate) const SERVER_SERVICE: &str = "consul";

#[derive(Debug)]
pub(crate) struct Agent {
    /// In lowercase.
    pub(crate) datacenter: Arc<str>,
    pub(crate) node_name: String,
    /// The host of this member, which it reports as the address of the agent's node.
    pub(crate) address: String,
}

impl Agent {
    /// The address is the first host among this member's `urls` that is not a wildcard.
    pub(super) fn new(settings: &ConsulSettings, urls: [String; 2]) -> Self {
        let hosts = urls.iter().filter_map(|url| host_and_port(url)).map(|(host, _)| host);
        let mut hosts =
            hosts.filter(|host| !host.parse().is_ok_and(|it: IpAddr| it.is_unspecified()));
        Self {
            datacenter: settings.datacenter.to_ascii_lowercase().into(),
            node_name: settings.node_name.clone(),
            address: hosts.next().unwrap_or_else(|| "127.0.0.1".to_owned()),
        }
    }

    /// Returns the name under which a node is stored.
    pub(crate) fn stored_name(&self, node: &str) -> String {
        if node.eq_ignore_ascii_case(&self.node_name) {
            AGENT.to_owned()
        } else {
            node.to_lowercase()
        }
    }

    pub(crate) fn is_local(&self, datacenter: &str) -> bool {
        datacenter.is_empty() || datacenter.eq_ignore_ascii_case(&self.datacenter)
    }

    pub(crate) fn node_id(cluster_id: u64) -> String {
        Uuid::from_u64_pair(cluster_id, 0).to_string()
    }
}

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
    pub(crate) is_leader: bool,
    pub(crate) is_voter: bool,
    /// Only the leader can know that a member is unreachable.
    pub(crate) is_reachable: bool,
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
        let (create_index, modify_index) = (Revision::FIRST, Revision::FIRST);
        Instance { service, is_native: true, create_index, modify_index, ..Instance::default() }
    }
}

/// Returns the members as this node knows them.
pub(crate) async fn servers(coordinator: &Coordinator) -> Result<Vec<Server>, Failure> {
    let status = coordinator.status().await?;
    let (_, membership) = &status.settled;
    let describe = |node: consensus::NodeId| {
        let info = MemberInfo::decode(membership.info.get(&node)?)?;
        let (host, port) = host_and_port(&info.peer_url)?;
        Some(Server {
            id: Uuid::from_u64_pair(coordinator.cluster_id(), node.0).to_string(),
            member_id: node.0,
            name: info.name,
            host,
            port,
            is_leader: status.leader == Some(node),
            is_voter: membership.is_voter(node),
            is_reachable: status.peers.iter().all(|peer| peer.node != node || peer.reachable),
        })
    };
    Ok(membership.members().into_iter().filter_map(describe).collect())
}

/// Returns the host of a URL without brackets, and its port.
fn host_and_port(url: &str) -> Option<(String, u16)> {
    let url = Url::parse(url).ok()?;
    Some((url.host_str()?.trim_matches(['[', ']']).to_owned(), url.port_or_known_default()?))
}
