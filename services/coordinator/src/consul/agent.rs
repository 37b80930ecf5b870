//! The identity of the one agent that the cluster presents.

use std::net::IpAddr;
use std::sync::Arc;

use mutex::Mutex;
use url::Url;
use uuid::Uuid;

use super::settings::ConsulSettings;
use crate::store::consul::AGENT;

#[derive(Debug)]
pub(crate) struct Agent {
    /// In lowercase.
    pub(crate) datacenter: Arc<str>,
    pub(crate) node_name: String,
    /// The labels of the DNS domain.
    pub(crate) domain: Vec<String>,
    /// The host of this member.
    pub(crate) member_address: String,
    /// True if this member requires credentials even while the store has no users.
    pub(crate) has_tokens_file: bool,
    node_address: Mutex<String>,
}

impl Agent {
    /// `urls` are this member's client URL and peer URL.
    pub(super) fn new(settings: &ConsulSettings, urls: &[String], has_tokens_file: bool) -> Self {
        let member_address = first_host(urls);
        Self {
            datacenter: settings.datacenter.to_ascii_lowercase().into(),
            node_name: settings.node_name.clone(),
            domain: settings.domain_labels(),
            node_address: Mutex::new(member_address.clone()),
            member_address,
            has_tokens_file,
        }
    }

    /// Returns the address of the agent's node, which is that of the same member on all members.
    pub(crate) fn node_address(&self) -> String {
        self.node_address.lock().clone()
    }

    pub(super) fn set_node_address(&self, address: String) {
        *self.node_address.lock() = address;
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

/// Returns the first host among `urls` that is not a wildcard.
pub(super) fn first_host(urls: &[String]) -> String {
    let mut hosts = urls.iter().filter_map(|url| host_and_port(url)).map(|(host, _)| host);
    let host =
        hosts.find(|host| !host.parse().is_ok_and(|address: IpAddr| address.is_unspecified()));
    host.unwrap_or_else(|| "127.0.0.1".to_owned())
}

/// Returns the host of a URL without brackets, and its port.
pub(super) fn host_and_port(url: &str) -> Option<(String, u16)> {
    let url = Url::parse(url).ok()?;
    Some((url.host_str()?.trim_matches(['[', ']']).to_owned(), url.port_or_known_default()?))
}
