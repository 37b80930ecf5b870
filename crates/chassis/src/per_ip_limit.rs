//! Per-IP concurrency limit, which keeps one client from using all connections or long polls.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use mutex::Mutex;

/// The /64 mask. A provider assigns one customer at least that much of the IPv6 address space.
const IPV6_NETWORK_MASK: u128 = !0 << 64;

/// Returns the key that identifies a client: its IPv4 address or its IPv6 /64 network.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & IPV6_NETWORK_MASK).into(),
        address => address,
    }
}

/// Counts the permits that each client address holds.
#[derive(Debug)]
pub struct PerIpLimit {
    /// Maximum permits per address.
    max: usize,
    counts: Mutex<HashMap<IpAddr, usize>>,
}

/// One permit of an address, released on drop.
#[derive(Debug)]
pub struct IpPermit {
    limit: Arc<PerIpLimit>,
    address: IpAddr,
}

impl PerIpLimit {
    /// Creates a limit of `max` permits per address.
    #[must_use]
    pub fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, counts: Mutex::default() })
    }

    /// Takes a permit, or returns `None` if the address is at its limit.
    #[must_use]
    pub fn admit(self: &Arc<Self>, address: IpAddr) -> Option<IpPermit> {
        let address = network(address);
        let mut counts = self.counts.lock();
        let count = counts.entry(address).or_default();
        if *count >= self.max {
            return None;
        }
        *count += 1;
        Some(IpPermit { limit: Arc::clone(self), address })
    }
}

impl Drop for IpPermit {
    fn drop(&mut self) {
        let mut counts = self.limit.counts.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_applies_per_address_and_released_entries_are_removed() {
        let limit = PerIpLimit::new(2);
        let admit = |address: &str| limit.admit(address.parse().unwrap());
        let first = admit("10.0.0.1").unwrap();
        let second = admit("::ffff:10.0.0.1").unwrap();
        assert!(admit("10.0.0.1").is_none());
        let other = admit("10.0.0.2").unwrap();
        drop(first);
        let third = admit("10.0.0.1").unwrap();
        drop((second, third, other));
        assert!(limit.counts.lock().is_empty());
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_network() {
        let of = |address: &str| network(address.parse().unwrap()).to_string();
        assert_eq!(of("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::");
        assert_eq!(of("::ffff:10.0.0.1"), "10.0.0.1");
    }
}
