//! The addresses that Sentinel replies, `ROLE` and `INFO` report for a node's Redis listeners.
//!
//! A listener's `advertise` is reported as it is, because only the operator knows about port mappings.
//! Without it, the address is inferred, and a loopback host is used only if there is no other.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use chassis::config::{ProtocolListener, advertised_address};
use serde::{Deserialize, Serialize};

use super::{Member, Settings};

/// The advertised addresses of all Redis listeners of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct RedisAddresses {
    pub(crate) default: Option<RedisAddress>,
    pub(crate) named: BTreeMap<String, RedisAddress>,
}

impl RedisAddresses {
    pub(crate) fn is_empty(&self) -> bool {
        self.default.is_none() && self.named.is_empty()
    }

    /// Returns the address for the clients of the listener `name`, which is `None` for the default one.
    ///
    /// A node without that listener, such as one with release 0.2.0, has the address of its default
    /// listener. Clients that can reach it then keep finding the primary during an upgrade.
    pub(crate) fn for_listener(&self, name: Option<&str>) -> Option<&RedisAddress> {
        name.and_then(|name| self.named.get(name)).or(self.default.as_ref())
    }

    fn all(&self) -> impl Iterator<Item = &RedisAddress> {
        self.default.iter().chain(self.named.values())
    }
}

/// The advertised address of a Redis listener. Members exchange it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RedisAddress {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The listener is on all interfaces, and its node knows only a loopback name for itself.
    pub(crate) is_host_unknown: bool,
}

impl RedisAddress {
    /// Returns the host for a client that has reached this machine at `local_ip`. An unknown host
    /// is this machine: a member that has only loopback URLs runs beside the other members.
    pub(crate) fn host_for(&self, local_ip: IpAddr) -> String {
        // A certificate may have the name `localhost` without its address.
        let is_usable_name = local_ip.is_loopback() && self.host.parse::<IpAddr>().is_err();
        if self.is_host_unknown && !is_usable_name {
            local_ip.to_string()
        } else {
            self.host.clone()
        }
    }

    /// Replaces an unknown host with the one at which this node reaches `member`, unless that is a
    /// loopback host too.
    pub(crate) fn with_host_of(self, member: &Member) -> Self {
        match member_hosts(member).find(|host| !is_loopback(host)) {
            Some(host) if self.is_host_unknown => {
                Self { host, port: self.port, is_host_unknown: false }
            }
            Some(_) | None => self,
        }
    }
}

impl Settings {
    /// Returns the addresses that clients get for this node, and logs a warning for each that some clients
    /// may be unable to reach. `bound_addresses` returns those of the listener with a key.
    pub(crate) fn redis_addresses(
        &self,
        bound_addresses: impl Fn(&'static str) -> Vec<SocketAddr>,
    ) -> Result<RedisAddresses, String> {
        let listeners = self.redis.all_listeners();
        let mut addresses = RedisAddresses::default();
        let mut is_reached_from_outside = self.own_member_hosts().any(|host| !is_loopback(&host));
        for listener in &listeners {
            let bound = bound_addresses(listener.key);
            let Some(address) = self.advertised_redis(listener, &bound)? else { continue };
            is_reached_from_outside |= bound.iter().any(|address| !address.ip().is_loopback());
            if address.is_host_unknown {
                warn_of_unknown_host(listener);
            }
            match &listener.name {
                Some(name) => {
                    addresses.named.insert(name.clone(), address);
                }
                None => addresses.default = Some(address),
            }
        }
        if is_reached_from_outside {
            warn_if_only_loopback(&addresses);
        }
        Ok(addresses)
    }

    /// Returns the address that clients get for `listener`, unless it is off. `bound` has its sockets.
    pub(super) fn advertised_redis(
        &self,
        listener: &ProtocolListener,
        bound: &[SocketAddr],
    ) -> Result<Option<RedisAddress>, String> {
        let external = bound.iter().find(|address| !address.ip().is_loopback());
        let Some(&socket) = external.or(bound.first()) else { return Ok(None) };
        let hosts = self.own_hosts();
        let external_host = hosts.iter().find(|host| !is_loopback(host));
        let host = external_host.or(hosts.first()).cloned();
        let host = host.unwrap_or_else(|| Ipv4Addr::LOCALHOST.to_string());
        // Only the host of the node's address counts.
        let node_address = format!("{host}:1");
        let (host, port) =
            advertised_address(&listener.table, &listener.advertise, socket, &node_address)?;
        let is_inferred = listener.advertise.trim().is_empty();
        let is_host_unknown = is_inferred && socket.ip().is_unspecified() && is_loopback(&host);
        let host = if is_inferred { self.base.verifiable_host(&host, port) } else { host };
        Ok(Some(RedisAddress { host, port, is_host_unknown }))
    }

    /// Returns the hosts under which this node is known, in order of preference.
    fn own_hosts(&self) -> Vec<String> {
        let advertised = url_host(self.base.advertise.trim());
        advertised.into_iter().chain(self.own_member_hosts()).collect()
    }

    fn own_member_hosts(&self) -> impl Iterator<Item = String> {
        let members = self.replication.members.iter();
        members.filter(|member| member.name == self.base.node).flat_map(member_hosts)
    }
}

fn warn_of_unknown_host(listener: &ProtocolListener) {
    let table = &listener.table;
    tracing::warn!(
        "{table}.listen is a wildcard address and {table}.advertise is not set, so each Sentinel \
         client gets the address that it connected to; behind NAT or a port mapping, set \
         {table}.advertise to HOST:PORT"
    );
}

/// A loopback address is intended if another listener serves the other machines.
fn warn_if_only_loopback(addresses: &RedisAddresses) {
    let is_local_only =
        |address: &RedisAddress| !address.is_host_unknown && is_loopback(&address.host);
    if addresses.all().all(is_local_only)
        && let Some(address) = addresses.all().next()
    {
        tracing::warn!(
            host = address.host,
            port = address.port,
            "the advertised Redis address is a loopback address, which Sentinel clients on other \
             machines cannot use; for them, set redis.listen and redis.advertise to an external \
             address, or add a listener under redis.listeners"
        );
    }
}

fn member_hosts(member: &Member) -> impl Iterator<Item = String> {
    [&member.url, &member.peer_url].into_iter().filter_map(|url| url_host(url))
}

/// Returns the host of a URL or of `HOST:PORT`, unless it is a wildcard address.
fn url_host(url: &str) -> Option<String> {
    let url: http::Uri = url.parse().ok()?;
    let host = url.host()?.trim_matches(['[', ']']);
    let is_wildcard = host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified());
    (!is_wildcard).then(|| host.to_owned())
}

fn is_loopback(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => host.trim_end_matches('.').eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WILDCARD: &str = "0.0.0.0:6379";

    fn advertised(settings: &Settings, listeners: &[&str]) -> RedisAddress {
        let bound: Vec<SocketAddr> = listeners.iter().map(|text| text.parse().unwrap()).collect();
        settings.redis_addresses(|_| bound.clone()).unwrap().default.unwrap()
    }

    /// Returns the address that a client of `local_ip` gets.
    fn reported(address: &RedisAddress, local_ip: &str) -> String {
        format!("{} {}", address.host_for(local_ip.parse().unwrap()), address.port)
    }

    fn member(name: &str, host: &str) -> Member {
        Member {
            name: name.to_owned(),
            url: format!("http://{host}:6300"),
            peer_url: format!("http://{host}:6301"),
        }
    }

    #[test]
    fn wildcard_listener_without_known_host_reports_address_that_client_used() {
        let mut settings = Settings::default();
        assert_eq!(reported(&advertised(&settings, &[WILDCARD]), "10.0.0.5"), "10.0.0.5 6379");
        assert_eq!(reported(&advertised(&settings, &["[::]:6379"]), "fd00::5"), "fd00::5 6379");
        settings.base.advertise = "localhost:6300".into();
        assert_eq!(reported(&advertised(&settings, &[WILDCARD]), "10.0.0.5"), "10.0.0.5 6379");
        assert_eq!(reported(&advertised(&settings, &[WILDCARD]), "127.0.0.1"), "localhost 6379");
    }

    #[test]
    fn wildcard_listener_reports_first_external_host_of_node() {
        let mut settings = Settings::default();
        settings.replication.members = vec![member(&settings.base.node, "[fd00::1]")];
        settings.base.advertise = "127.0.0.1:6300".into();
        assert_eq!(reported(&advertised(&settings, &["[::]:6379"]), "::1"), "fd00::1 6379");
        settings.base.advertise = "replica-1:6300".into();
        assert_eq!(reported(&advertised(&settings, &[WILDCARD]), "10.0.0.5"), "replica-1 6379");
    }

    #[test]
    fn external_listener_is_preferred_to_loopback_listener() {
        let address = advertised(&Settings::default(), &["127.0.0.1:6379", "10.0.0.5:6380"]);
        assert_eq!(reported(&address, "127.0.0.1"), "10.0.0.5 6380");
    }

    #[test]
    fn configured_address_is_never_replaced() {
        let mut settings = Settings::default();
        settings.redis.advertise = " [::1]:16379 ".into();
        let address = advertised(&settings, &[WILDCARD]).with_host_of(&member("b", "10.0.0.6"));
        assert_eq!(reported(&address, "10.0.0.5"), "::1 16379");
    }

    #[test]
    fn unknown_host_of_other_member_is_host_in_member_list() {
        let address = advertised(&Settings::default(), &[WILDCARD]);
        let remote = address.clone().with_host_of(&member("b", "10.0.0.6"));
        assert_eq!(reported(&remote, "10.0.0.5"), "10.0.0.6 6379");
        let local = address.with_host_of(&member("b", "127.0.0.1"));
        assert_eq!(reported(&local, "10.0.0.5"), "10.0.0.5 6379");
    }
}
