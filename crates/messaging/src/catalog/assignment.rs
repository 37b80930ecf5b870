//! Zone-aware assignment of replicas to brokers.

use std::cmp::Reverse;

use consensus::NodeId;

use crate::catalog::{BrokerEntry, Brokers, Kind, Load, Placement, Replica};

/// Returns the replica count to use for a replication factor of `wanted` on `brokers` brokers.
///
/// If there are too few brokers, the count is rounded down to an odd number, because an even one
/// tolerates no more failures. It is never rounded down to one: a second replica adds no availability,
/// but it survives the loss of the first one's disk.
#[must_use]
pub fn target(wanted: u8, brokers: usize) -> usize {
    odd_target(wanted, brokers).max(min_replicas(wanted, brokers))
}

/// Returns the fewest replicas with which a group may start on `brokers` brokers.
pub(crate) fn min_replicas(wanted: u8, brokers: usize) -> usize {
    usize::from(wanted).min(brokers).min(2)
}

fn odd_target(wanted: u8, brokers: usize) -> usize {
    let wanted = usize::from(wanted);
    if wanted <= brokers {
        wanted
    } else if brokers % 2 == 1 {
        brokers
    } else {
        brokers.saturating_sub(1)
    }
}

/// Assigns the replicas of a new group. Returns `None` if no broker is eligible.
///
/// Brokers that are down are chosen last, and only as a minority, so that the group can bootstrap
/// without them. Costs O(brokers), independent of the number of groups.
#[must_use]
pub fn place(brokers: &Brokers, load: &Load, wanted: u8, kind: Kind) -> Option<Placement> {
    place_on(Vec::new(), brokers, load, wanted, kind, &|_| true)
}

/// Like [`place`], for a group whose replicas include the `assigned` brokers. The first of them that
/// is up becomes the preferred leader.
///
/// A group that would have one replica gets a second on a broker for which `takes_second` holds, and on
/// a draining one if no other is up.
pub(crate) fn place_on(
    assigned: Vec<NodeId>,
    brokers: &Brokers,
    load: &Load,
    wanted: u8,
    kind: Kind,
    takes_second: &dyn Fn(NodeId) -> bool,
) -> Option<Placement> {
    let is_up = |node: &NodeId| brokers.get(node).is_some_and(|broker| broker.up);
    let assigned_leader = assigned.iter().copied().find(is_up);
    let eligible: Vec<_> = brokers.iter().filter(|(_, broker)| !broker.draining).collect();
    let up = eligible.iter().filter(|(_, broker)| broker.up).count();
    // The largest group in which the brokers that are up form a majority.
    let max_with_quorum = (2 * up).saturating_sub(1);
    let count = odd_target(wanted, eligible.len().min(max_with_quorum));
    let mut initial_members = assigned;
    for _ in initial_members.len()..count {
        if let Some(node) = choose(brokers, load, &initial_members, |_, broker| !broker.draining) {
            initial_members.push(node);
        }
    }
    if initial_members.len() == 1 && wanted > 1 {
        let second = |is_draining: bool| {
            choose(brokers, load, &initial_members, |node, broker| {
                broker.up && broker.draining == is_draining && takes_second(node)
            })
        };
        if let Some(node) = second(false).or_else(|| second(true)) {
            initial_members.push(node);
        }
    }
    let candidates = initial_members.iter().copied().filter(is_up);
    let least_loaded =
        candidates.min_by_key(|node| (brokers[node].draining, load.of(*node).preferred, *node));
    let preferred = assigned_leader.or(least_loaded)?;
    let replicas =
        initial_members.iter().map(|node| Replica { node: *node, since: 0, damaged: false });
    Some(Placement {
        kind,
        wanted,
        replicas: replicas.collect(),
        founders: initial_members,
        preferred,
        move_: None,
        generation: 0,
        left: Vec::new(),
    })
}

/// Chooses the broker for one more replica in addition to those on `beside`. Prefers one that is
/// up, then one in an unused zone, then the least loaded.
pub(crate) fn choose(
    brokers: &Brokers,
    load: &Load,
    beside: &[NodeId],
    allowed: impl Fn(NodeId, &BrokerEntry) -> bool,
) -> Option<NodeId> {
    let others = brokers.iter().filter(|(node, _)| !beside.contains(node));
    let allowed = others.filter(|(node, broker)| allowed(**node, broker));
    let best = allowed.min_by_key(|(node, broker)| {
        let same_zone = shares_zone(brokers, beside, **node);
        let share = load.of(**node);
        (Reverse(broker.up), same_zone, share.replicas, share.preferred, **node)
    });
    best.map(|(node, _)| *node)
}

/// Returns true if another broker of `beside` is in the zone of `node`.
fn shares_zone(brokers: &Brokers, beside: &[NodeId], node: NodeId) -> bool {
    zone_peers(brokers, beside, node) > 0
}

/// Counts the other brokers of `beside` that are in the zone of `node`.
pub(crate) fn zone_peers(brokers: &Brokers, beside: &[NodeId], node: NodeId) -> usize {
    let zone = zone(brokers, node);
    beside.iter().filter(|other| **other != node && self::zone(brokers, **other) == zone).count()
}

fn zone(brokers: &Brokers, node: NodeId) -> &str {
    brokers.get(&node).map_or("", |broker| broker.announced.zone.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::BrokerRegistration;

    fn brokers(zones: &[&str]) -> Brokers {
        let broker = |(node, zone): (u64, &&str)| {
            let announced = BrokerRegistration {
                name: format!("b{node}"),
                client_url: String::new(),
                peer_url: String::new(),
                zone: (*zone).to_owned(),
                version: 1,
            };
            (NodeId(node), BrokerEntry { announced, up: true, since_ms: 0, draining: false })
        };
        (1..).zip(zones).map(broker).collect()
    }

    fn placed(brokers: &Brokers, wanted: u8) -> Option<Placement> {
        let kind = Kind::Queue { name: "q".parse().unwrap() };
        place(brokers, &Load::default(), wanted, kind)
    }

    #[test]
    fn target_with_too_few_brokers_is_odd_or_two() {
        let cases = [
            (3, 0, 0),
            (3, 1, 1),
            (3, 2, 2),
            (1, 2, 1),
            (2, 2, 2),
            (3, 3, 3),
            (5, 4, 3),
            (4, 9, 4),
        ];
        for (wanted, brokers, expected) in cases {
            assert_eq!(target(wanted, brokers), expected, "{wanted} of {brokers}");
        }
    }

    #[test]
    fn placement_prefers_distinct_zones() {
        let brokers = brokers(&["a", "a", "a", "b", "c"]);
        let placement = placed(&brokers, 3).unwrap();
        assert_eq!(placement.founders, [NodeId(1), NodeId(4), NodeId(5)]);
    }

    #[test]
    fn down_brokers_get_only_minority_of_replicas() {
        let mut brokers = brokers(&["", "", "", "", ""]);
        for node in [1, 2, 3] {
            brokers.get_mut(&NodeId(node)).unwrap().up = false;
        }
        let placement = placed(&brokers, 5).unwrap();
        assert_eq!(placement.founders, [NodeId(4), NodeId(5), NodeId(1)]);
        assert_eq!(placement.preferred, NodeId(4));
        for broker in [4, 5] {
            brokers.get_mut(&NodeId(broker)).unwrap().draining = true;
        }
        assert_eq!(placed(&brokers, 3), None);
    }
}
