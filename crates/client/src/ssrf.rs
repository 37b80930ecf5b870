//! SSRF protection: restricts the addresses that a user-supplied URL can reach.
//!
//! The resolver checks the addresses that a connection is about to use, because a name can resolve
//! differently each time. reqwest does not resolve IP literals, so
//! [`crate::webhook::Caller::check`] checks those.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use mutex::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use crate::descriptors::Priority;

/// The set of IP addresses that may be contacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressPolicy {
    /// Only public internet addresses.
    Public,
    /// Public and loopback addresses.
    Loopback,
    /// All addresses.
    Everything,
}

/// Error for an address that the [`AddressPolicy`] does not allow.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{host} is a private, loopback, link-local or otherwise reserved address ({address})")]
pub struct Forbidden {
    /// The host in the URL.
    pub host: String,
    /// The address that the host resolved to.
    pub address: IpAddr,
}

impl AddressPolicy {
    /// Returns true if `address` may be contacted.
    #[must_use]
    pub fn allows(self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        match self {
            Self::Everything => true,
            Self::Loopback => address.is_loopback() || is_public(address),
            Self::Public => is_public(address),
        }
    }
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    let [a, b, c, _] = address.octets();
    // The /8 and larger blocks: "this network", private, loopback, multicast, reserved and
    // broadcast.
    let in_large_block = matches!(a, 0 | 10 | 127 | 224..);
    // Carrier-grade NAT, link-local (including cloud metadata services), private and benchmarking.
    let in_medium_block = matches!(
        (a, b),
        (100, 64..=127) | (169, 254) | (172, 16..=31) | (192, 168) | (198, 18 | 19)
    );
    // The /24 blocks: protocol assignments, 6to4 relays and documentation.
    let in_small_block =
        matches!((a, b, c), (192, 0, 0 | 2) | (192, 88, 99) | (198, 51, 100) | (203, 0, 113));
    !(in_large_block || in_medium_block || in_small_block)
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    let [a, b, ..] = address.segments();
    // Only global unicast addresses are public. The exceptions are reserved blocks, documentation
    // blocks, and blocks that embed an IPv4 address (Teredo and 6to4).
    let global = a & 0xe000 == 0x2000;
    let reserved = match a {
        0x2001 => b < 0x0200 || b == 0x0db8,
        _ => matches!(a, 0x2002 | 0x3fff),
    };
    global && !reserved
}

/// DNS resolver that returns only allowed addresses.
#[derive(Debug)]
pub(crate) struct Resolver {
    address_policy: AddressPolicy,
    priority: Priority,
    by_host: Mutex<BTreeMap<String, Arc<crate::resolve::Resolver>>>,
}

impl Resolver {
    /// With more names, the resolver forgets all its lookups.
    const MAX_HOSTS: usize = 256;

    pub(crate) fn new(address_policy: AddressPolicy, priority: Priority) -> Self {
        Self { address_policy, priority, by_host: Mutex::default() }
    }

    fn lookups_of(&self, host: &str) -> Arc<crate::resolve::Resolver> {
        let mut by_host = self.by_host.lock();
        if by_host.len() > Self::MAX_HOSTS {
            by_host.clear();
        }
        Arc::clone(by_host.entry(host.to_owned()).or_default())
    }
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let Self { address_policy, priority, .. } = *self;
        let lookups = self.lookups_of(name.as_str());
        Box::pin(async move {
            let host = name.as_str().to_owned();
            let resolved = lookups.resolve(&format!("{host}:0")).await?;
            // Other connections may have taken the free descriptors during the lookup.
            priority.available().await;
            let (allowed, forbidden): (Vec<SocketAddr>, Vec<_>) =
                resolved.iter().partition(|resolved| address_policy.allows(resolved.ip()));
            match (allowed.is_empty(), forbidden.first()) {
                (true, Some(forbidden)) => Err(Forbidden { host, address: forbidden.ip() }.into()),
                _ => Ok(Box::new(allowed.into_iter()) as Addrs),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(public: bool, addresses: &[&str]) {
        for address in addresses {
            let parsed = address.parse().unwrap();
            assert_eq!(AddressPolicy::Public.allows(parsed), public, "{address}");
        }
    }

    #[test]
    fn public_policy_rejects_reserved_addresses() {
        let v4 = ["0.0.0.0", "10.1.2.3", "100.64.0.1", "127.0.0.1", "127.255.0.9", "240.0.0.1"];
        check(false, &v4);
        check(false, &["169.254.169.254", "172.16.0.1", "172.31.255.255", "192.168.0.1"]);
        check(false, &["192.0.2.1", "198.18.0.1", "203.0.113.7", "224.0.0.1", "255.255.255.255"]);
        check(false, &["::", "::1", "fc00::1", "fd12::1", "fe80::1", "ff02::1", "2001:db8::1"]);
        check(false, &["::ffff:127.0.0.1", "::ffff:10.0.0.1", "::127.0.0.1", "64:ff9b::a00:1"]);
        check(false, &["2002:7f00:1::1", "2001:0:7f00:1::1"]);
    }

    #[test]
    fn public_policy_allows_internet_addresses() {
        check(true, &["1.1.1.1", "172.15.0.1", "172.32.0.1", "100.63.0.1", "192.0.1.1"]);
        check(true, &["2606:4700::1111", "2a00:1450::1", "::ffff:1.1.1.1"]);
    }

    #[test]
    fn loopback_policy_allows_loopback_but_not_private_addresses() {
        for (address, allowed) in [("127.0.0.1", true), ("::1", true), ("10.0.0.1", false)] {
            assert_eq!(
                AddressPolicy::Loopback.allows(address.parse().unwrap()),
                allowed,
                "{address}"
            );
            assert!(AddressPolicy::Everything.allows(address.parse().unwrap()));
        }
    }
}
