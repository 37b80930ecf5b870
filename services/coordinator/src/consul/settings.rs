//! The `[consul]` settings.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use chassis::config::resolve_address;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::datacenters::Datacenters;

/// The name of the HTTP listener, which is the key of its setting.
pub(crate) const LISTENER: &str = "consul.listen";
/// Leaves space in a name for an IPv6 address and a datacenter.
const MAX_DOMAIN_BYTES: usize = 128;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsulSettings {
    /// Addresses of the HTTP API.
    pub(crate) listen: Vec<String>,
    /// Addresses of the DNS server, for UDP and TCP.
    pub(crate) dns_listen: Vec<String>,
    pub(crate) datacenter: String,
    /// The name of the agent's node. It must be the same on all members.
    pub(crate) node_name: String,
    /// Each host that calls the agent API has a node of its own.
    pub(crate) host_nodes: bool,
    /// The addresses and CIDR ranges of the proxies whose `X-Forwarded-For` identifies the client.
    pub(crate) trusted_proxies: Vec<String>,
    /// The delay before a heartbeat's output is published if the status has not changed.
    pub(crate) check_update_interval_seconds: u32,
    pub(crate) dns_domain: String,
    pub(crate) dns_ttl_seconds: u32,
    /// A UDP response that lacks some answers has the truncation bit.
    pub(crate) dns_enable_truncate: bool,
    /// The services that DNS resolves. Empty: all without authentication, and none with it.
    pub(crate) dns_services: Vec<String>,
    /// The token for DNS lookups in other datacenters.
    pub(crate) dns_token: String,
    /// The URLs of the HTTP API in other datacenters, by datacenter name.
    pub(crate) datacenters: BTreeMap<String, Vec<String>>,
}

impl Default for ConsulSettings {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            dns_listen: Vec::new(),
            datacenter: "dc1".to_owned(),
            node_name: "quartet".to_owned(),
            host_nodes: true,
            trusted_proxies: Vec::new(),
            check_update_interval_seconds: 300,
            dns_domain: "consul".to_owned(),
            dns_ttl_seconds: 0,
            dns_enable_truncate: false,
            dns_services: Vec::new(),
            dns_token: String::new(),
            datacenters: BTreeMap::new(),
        }
    }
}

impl ConsulSettings {
    pub(crate) fn is_enabled(&self) -> bool {
        !self.listen.is_empty() || !self.dns_listen.is_empty()
    }

    pub(crate) fn dns_addresses(&self) -> Result<Vec<SocketAddr>, String> {
        let resolve = |text: &String| {
            resolve_address(text).map_err(|reason| format!("consul.dns_listen: {reason}"))
        };
        self.dns_listen.iter().map(resolve).collect()
    }

    /// Returns the labels of the DNS domain in lowercase.
    pub(crate) fn domain_labels(&self) -> Vec<String> {
        self.dns_domain.trim().trim_matches('.').split('.').map(str::to_ascii_lowercase).collect()
    }

    pub(super) fn trusted_networks(&self) -> Result<Vec<IpNet>, String> {
        let parse = |text: &String| {
            let address = || Some(text.trim().parse::<IpAddr>().ok()?.to_canonical().into());
            text.trim().parse().ok().or_else(address).ok_or_else(|| {
                format!("consul.trusted_proxies: {text:?} must be an IP address or a CIDR range")
            })
        };
        self.trusted_proxies.iter().map(parse).collect()
    }

    /// `may_expose` is true if the node has a tokens file or may run without authentication.
    pub(crate) fn validate(&self, may_expose: bool) -> Result<(), String> {
        let others = self.datacenters.keys().map(|name| ("consul.datacenters", name));
        let own = [("consul.datacenter", &self.datacenter), ("consul.node_name", &self.node_name)];
        if let Some((key, name)) = own.into_iter().chain(others).find(|(_, name)| !is_label(name)) {
            return Err(format!("{key}: {name:?} must be 1 to 63 letters, digits, `-` or `_`"));
        }
        if self.dns_token.trim().contains(|c: char| !c.is_ascii_graphic()) {
            return Err("consul.dns_token must be printable ASCII without spaces".into());
        }
        if self.dns_domain.len() > MAX_DOMAIN_BYTES
            || !self.domain_labels().iter().all(|label| is_label(label))
        {
            return Err(format!(
                "consul.dns_domain must be a domain name of at most {MAX_DOMAIN_BYTES} bytes, such as consul"
            ));
        }
        // RFC 2181, section 8.
        if i32::try_from(self.dns_ttl_seconds).is_err() {
            return Err(format!("consul.dns_ttl_seconds must be at most {}", i32::MAX));
        }
        self.trusted_networks()?;
        Datacenters::new(self, &Arc::default())?;
        let is_allowed = may_expose || !self.dns_services.is_empty();
        match self
            .dns_addresses()?
            .iter()
            .find(|address| !address.ip().is_loopback() && !is_allowed)
        {
            Some(address) => Err(format!(
                "consul.dns_listen = {address} is reachable from other machines, and DNS has no \
                 authentication; list the public services in consul.dns_services (\"*\" for all), \
                 listen on 127.0.0.1:{}, or pass --insecure",
                address.port()
            )),
            None => Ok(()),
        }
    }
}

/// Returns true if the name can be one label of a DNS name.
pub(super) fn is_label(name: &str) -> bool {
    let is_allowed = |c: u8| c.is_ascii_alphanumeric() || b"-_".contains(&c);
    (1..=63).contains(&name.len()) && name.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_setting_is_named_in_error() {
        for (settings, key) in [
            (json!({"datacenter": "eu.west"}), "consul.datacenter:"),
            (json!({"node_name": ""}), "consul.node_name"),
            (json!({"dns_listen": ["localhost"]}), "consul.dns_listen"),
            (json!({"dns_listen": ["192.0.2.1:8600"]}), "consul.dns_services"),
            (json!({"dns_domain": "a..b"}), "consul.dns_domain"),
            (json!({"trusted_proxies": ["lb"]}), "consul.trusted_proxies"),
            (json!({"dns_token": "a b"}), "consul.dns_token"),
            (json!({"datacenters": {"dc2": []}}), "consul.datacenters.dc2"),
            (json!({"datacenters": {"dc2": ["ftp://192.0.2.1"]}}), "consul.datacenters.dc2"),
        ] {
            let settings: ConsulSettings = serde_json::from_value(settings).unwrap();
            let error = settings.validate(false).unwrap_err();
            assert!(error.contains(key), "{error}");
        }
        let public = json!({"dns_listen": [":8600"], "dns_services": ["*"]});
        assert_eq!(
            serde_json::from_value::<ConsulSettings>(public).unwrap().validate(false),
            Ok(())
        );
    }
}
