//! Identifies the host of a client, and with it the node that its calls to the agent API affect.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use http::HeaderMap;
use ipnet::IpNet;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

use super::agent::Agent;
use super::settings::{ConsulSettings, is_label};
use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::store::consul::{AGENT, NodeDefinition};

/// The start of a node name that is derived from an IP address.
const ADDRESS_PREFIX: &str = "ip-";
const MAX_NAME_BYTES: usize = 128;
/// The command version of the first release that has host nodes by default.
const DEFAULT_SINCE_VERSION: u8 = 10;

/// The node that a client's registrations belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeMode {
    Shared,
    PerHost,
}

#[derive(Debug)]
pub(crate) struct Hosts {
    has_nodes: bool,
    trusted_proxies: Vec<IpNet>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    /// The stored name of its node.
    pub(crate) node: String,
    /// The address of an instance that is registered without one.
    pub(crate) address: String,
    /// Its IP address, unless it is this member's host.
    pub(crate) remote_address: Option<IpAddr>,
}

impl Host {
    /// Returns `None` for a host that uses the agent's node.
    pub(crate) fn definition(&self) -> Option<NodeDefinition> {
        (self.node != AGENT).then(|| NodeDefinition {
            name: self.node.clone(),
            id: Uuid::from_u128(xxh3_128(self.node.as_bytes())).to_string(),
            address: self.address.clone(),
            tagged_addresses: ["lan", "wan"].map(|tag| (tag.into(), self.address.clone())).into(),
            meta: BTreeMap::new(),
        })
    }
}

impl Hosts {
    pub(super) fn new(settings: &ConsulSettings) -> Result<Self, String> {
        Ok(Self { has_nodes: settings.host_nodes, trusted_proxies: settings.trusted_networks()? })
    }

    /// Returns the address of the client behind the trusted proxies.
    pub(crate) fn client_address(&self, headers: &HeaderMap, peer: IpAddr) -> IpAddr {
        let is_trusted = |address: IpAddr| {
            self.trusted_proxies.iter().any(|net| net.contains(&address.to_canonical()))
        };
        chassis::forwarded::client_address(headers, peer, &is_trusted).to_canonical()
    }

    /// A member of an older release would look for a client's checks on the shared node. Hosts
    /// therefore share that node until the last one is upgraded, unless some have their own already.
    pub(crate) async fn mode(&self, coordinator: &Coordinator) -> Result<NodeMode, Failure> {
        let is_per_host = self.has_nodes
            && (coordinator.members_support(DEFAULT_SINCE_VERSION).await?
                || coordinator.recent().await.mvcc.catalog().nodes().any(|(_, node)| node.is_host));
        Ok(if is_per_host { NodeMode::PerHost } else { NodeMode::Shared })
    }

    /// `stated` is the name or IP address that the client has given for its host.
    pub(crate) fn identify(
        &self,
        agent: &Agent,
        mode: NodeMode,
        client: Option<IpAddr>,
        stated: Option<&str>,
    ) -> Result<Host, String> {
        let stated = stated.map(str::trim).filter(|text| !text.is_empty());
        if stated.is_some() && !self.has_nodes {
            return Err("the request names its host, but consul.host_nodes is off".to_owned());
        }
        // A client that names its host expects a node of its own.
        let has_nodes = mode == NodeMode::PerHost || stated.is_some();
        let stated_address = stated.and_then(|text| text.trim_matches(['[', ']']).parse().ok());
        let client = stated_address.map(|address: IpAddr| address.to_canonical()).or(client);
        let remote_address = client.filter(|address| !address.is_loopback());
        // With host nodes, another loopback address such as 127.0.0.2 is a host of its own.
        let is_member_host = |address: &IpAddr| {
            let is_localhost = *address == Ipv4Addr::LOCALHOST || *address == Ipv6Addr::LOCALHOST;
            if has_nodes { is_localhost } else { address.is_loopback() }
        };
        let address = match client.filter(|address| !is_member_host(address)) {
            Some(address) => address.to_string(),
            // Members on one machine have different loopback addresses, but one host.
            None if has_nodes && is_loopback(&agent.member_address) => {
                Ipv4Addr::LOCALHOST.to_string()
            }
            None => agent.member_address.clone(),
        };
        let stated_name = if stated_address.is_none() { stated } else { None };
        let node = match stated_name {
            _ if !has_nodes => AGENT.to_owned(),
            Some(name) => agent.stored_name(validate_name(name)?),
            None => name_of_address(&address),
        };
        Ok(Host { node, address, remote_address })
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

fn name_of_address(address: &str) -> String {
    match address.parse::<IpAddr>() {
        Ok(_) => format!("{ADDRESS_PREFIX}{}", address.replace(['.', ':'], "-")),
        Err(_) => address.to_ascii_lowercase(),
    }
}

/// A name must not be that of an address, or a client could occupy the node of another host.
fn validate_name(name: &str) -> Result<&str, String> {
    let spelled = name.to_ascii_lowercase();
    let is_address = spelled.strip_prefix(ADDRESS_PREFIX).is_some_and(|rest| {
        [".", ":"].iter().any(|separator| rest.replace('-', separator).parse::<IpAddr>().is_ok())
    });
    if !is_address && name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label) {
        return Ok(name);
    }
    Err(format!(
        "the host must be an IP address, or a host name of at most {MAX_NAME_BYTES} bytes other than \
         {ADDRESS_PREFIX}ADDRESS"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_follows_from_client_address_unless_stated() {
        let settings = ConsulSettings::default();
        let agent = Agent::new(&settings, &["http://10.0.0.1:2379".to_owned()], false);
        let hosts = Hosts::new(&settings).unwrap();
        for (client, stated, expected) in [
            ("10.0.0.7", None, Some(("ip-10-0-0-7", "10.0.0.7"))),
            ("2001:db8::1", Some(" "), Some(("ip-2001-db8--1", "2001:db8::1"))),
            ("127.0.0.1", None, Some(("ip-10-0-0-1", "10.0.0.1"))),
            ("10.0.0.7", Some("192.168.1.5"), Some(("ip-192-168-1-5", "192.168.1.5"))),
            ("10.0.0.7", Some("Web-1.example"), Some(("web-1.example", "10.0.0.7"))),
            ("10.0.0.7", Some("quartet"), Some((AGENT, "10.0.0.7"))),
            ("10.0.0.7", Some("IP-10-0-0-8"), None),
            ("10.0.0.7", Some("a/b"), None),
        ] {
            let host = hosts.identify(&agent, NodeMode::PerHost, client.parse().ok(), stated).ok();
            assert_eq!(
                host.as_ref().map(|host| (&*host.node, &*host.address)),
                expected,
                "{stated:?}"
            );
        }
    }
}
