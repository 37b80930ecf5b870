//! The network between the members, with partitions, latency and bandwidth limits.
//!
//! Where network namespaces are available, each member has its own and a partition really drops
//! packets. Otherwise, and for latency, the members communicate through [`proxies`].

mod namespaces;
mod proxies;

use std::time::Duration;

use crate::member::Location;
use namespaces::Namespaces;
use proxies::Proxies;

/// The number of members, unless a scenario needs more.
pub(crate) const MEMBERS: usize = 3;

/// One direction between two members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) from: usize,
    pub(crate) to: usize,
}

/// The faults that a scenario needs from the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Links that can be cut.
    Cuttable,
    /// Links that can also be delayed.
    Slowable,
}

pub(crate) enum Network {
    Namespaces(Namespaces),
    Proxies(Proxies),
}

impl Network {
    pub(crate) async fn new(kind: Kind, members: usize) -> Self {
        if kind == Kind::Slowable {
            println!("network: proxies between the members");
            return Self::Proxies(Proxies::new(members).await);
        }
        match Namespaces::new(members) {
            Ok(namespaces) => {
                println!("network: one namespace per member");
                Self::Namespaces(namespaces)
            }
            Err(reason) => {
                println!("network: proxies between the members, because {reason}");
                Self::Proxies(Proxies::new(members).await)
            }
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Namespaces(_) => Kind::Cuttable,
            Self::Proxies(_) => Kind::Slowable,
        }
    }

    /// Returns the addresses of each member.
    pub(crate) fn locations(&self) -> Vec<Location> {
        match self {
            Self::Namespaces(namespaces) => namespaces.locations(),
            Self::Proxies(proxies) => proxies.locations(),
        }
    }

    /// Blocks one direction of a link until [`Network::heal`].
    pub(crate) fn cut(&self, link: Link) {
        match self {
            Self::Namespaces(namespaces) => namespaces.cut(link),
            Self::Proxies(proxies) => proxies.cut(link),
        }
    }

    /// Delays all traffic on a link by `delay` plus up to `jitter`.
    pub(crate) fn slow(&self, link: Link, delay: Duration, jitter: Duration) {
        match self {
            Self::Namespaces(_) => panic!("latency requires {:?} links", Kind::Slowable),
            Self::Proxies(proxies) => proxies.slow(link, delay, jitter),
        }
    }

    /// Limits each direction between `member` and its `peers` until [`Network::unthrottle`].
    ///
    /// In namespaces, the connections share the bandwidth. A proxy gives it to each connection.
    pub(crate) fn throttle(&self, member: usize, peers: &[usize], kbit_per_second: u32) {
        match self {
            Self::Namespaces(namespaces) => namespaces.throttle(member, peers, kbit_per_second),
            Self::Proxies(proxies) => {
                for link in peers.iter().flat_map(|peer| between(member, *peer)) {
                    proxies.throttle(link, kbit_per_second);
                }
            }
        }
    }

    pub(crate) fn unthrottle(&self, member: usize) {
        match self {
            Self::Namespaces(namespaces) => namespaces.unthrottle(member),
            Self::Proxies(proxies) => proxies.heal(),
        }
    }

    pub(crate) fn heal(&self) {
        match self {
            Self::Namespaces(namespaces) => namespaces.heal(),
            Self::Proxies(proxies) => proxies.heal(),
        }
    }

    /// Registers the process of a member, so that the proxies can attribute its connections.
    pub(crate) fn register_process(&self, member: usize, pid: Option<u32>) {
        if let Self::Proxies(proxies) = self {
            proxies.register_process(member, pid);
        }
    }
}

/// Both directions between two members.
pub(crate) fn between(one: usize, other: usize) -> [Link; 2] {
    [Link { from: one, to: other }, Link { from: other, to: one }]
}

/// Every link of one member.
pub(crate) fn around(member: usize) -> Vec<Link> {
    links(MEMBERS).filter(|link| link.from == member || link.to == member).collect()
}

/// Every link.
pub(crate) fn all() -> Vec<Link> {
    links(MEMBERS).collect()
}

/// Returns every link between `members` members.
pub(crate) fn links(members: usize) -> impl Iterator<Item = Link> {
    let all = (0..members).flat_map(move |from| (0..members).map(move |to| Link { from, to }));
    all.filter(|link| link.from != link.to)
}
