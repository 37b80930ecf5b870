//! The instances that answer a DNS query, prepared so that a response costs only its own records.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::net::IpAddr;

use rand::RngExt as _;

/// The estimated memory of a target in a [`TargetSet`], besides its strings.
const TARGET_BYTES: usize = 192;

/// An instance that is not critical.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) node: String,
    pub(super) node_address: String,
    /// Empty if the instance has the address of its node.
    pub(super) address: String,
    pub(super) port: u16,
    pub(super) weight: u16,
}

impl Target {
    pub(super) fn host(&self) -> &str {
        if self.address.is_empty() { &self.node_address } else { &self.address }
    }
}

/// The targets of one service and tag.
#[derive(Debug)]
pub(super) struct TargetSet {
    pub(super) targets: Pool<Target>,
    pub(super) hosts: HostSet,
    /// The estimated memory of the set.
    pub(super) bytes: usize,
}

impl TargetSet {
    pub(super) fn new(targets: &[Target]) -> Self {
        let bytes = |target: &Target| {
            TARGET_BYTES + target.node.len() + target.node_address.len() + 2 * target.host().len()
        };
        let identity =
            |target: &Target| (target.host().to_owned(), target.port, target.node.clone());
        Self {
            targets: Pool::new(targets.iter().cloned(), identity),
            hosts: HostSet::new(targets.iter().map(Target::host)),
            bytes: targets.iter().map(bytes).sum(),
        }
    }
}

/// Hosts by their kind.
#[derive(Debug)]
pub(super) struct HostSet {
    pub(super) ipv4: Pool<IpAddr>,
    pub(super) ipv6: Pool<IpAddr>,
    pub(super) any_ip: Pool<IpAddr>,
    pub(super) names: Pool<String>,
}

impl HostSet {
    pub(super) fn new<'a>(hosts: impl Iterator<Item = &'a str>) -> Self {
        let mut addresses = Vec::new();
        let mut names = Vec::new();
        for host in hosts {
            match ip(host) {
                Some(address) => addresses.push(address),
                None => names.push(host.to_owned()),
            }
        }
        Self {
            ipv4: Pool::new(addresses.iter().copied().filter(IpAddr::is_ipv4), IpAddr::clone),
            ipv6: Pool::new(addresses.iter().copied().filter(IpAddr::is_ipv6), IpAddr::clone),
            any_ip: Pool::new(addresses.into_iter(), IpAddr::clone),
            names: Pool::new(names.into_iter(), String::clone),
        }
    }
}

/// Values to draw in random order. One that occurs several times tends to come earlier.
#[derive(Debug)]
pub(super) struct Pool<T> {
    distinct: Vec<T>,
    /// For each occurrence, the position of its value in `distinct`.
    occurrences: Vec<usize>,
}

impl<T> Pool<T> {
    /// Values with the same `identity` count as one.
    fn new<I: Eq + Hash>(values: impl Iterator<Item = T>, identity: impl Fn(&T) -> I) -> Self {
        let mut pool = Self { distinct: Vec::new(), occurrences: Vec::new() };
        let mut positions = HashMap::new();
        for value in values {
            let position = *positions.entry(identity(&value)).or_insert(pool.distinct.len());
            if position == pool.distinct.len() {
                pool.distinct.push(value);
            }
            pool.occurrences.push(position);
        }
        pool
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.distinct.is_empty()
    }

    /// Returns each value once. This is a Fisher-Yates shuffle that advances only as far as the
    /// caller reads, and records its swaps instead of copying the list.
    pub(super) fn shuffled(&self) -> impl Iterator<Item = &T> {
        let len = self.occurrences.len();
        let mut swapped: HashMap<usize, usize> = HashMap::new();
        let mut returned = HashSet::new();
        let positions = (0..len).map(move |first| {
            let drawn = rand::rng().random_range(first..len);
            let replacement = swapped.get(&first).copied().unwrap_or(first);
            let occurrence = swapped.insert(drawn, replacement).unwrap_or(drawn);
            self.occurrences[occurrence]
        });
        let new_positions = positions.filter(move |position| returned.insert(*position));
        new_positions.take(self.distinct.len()).map(|position| &self.distinct[position])
    }
}

/// Returns `None` for a host name.
pub(super) fn ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok().map(|address: IpAddr| address.to_canonical())
}
