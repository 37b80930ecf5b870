//! The placement of a restored cluster in which each broker restores only its own share.
//!
//! The brokers restore without contact, so each computes the same placement from the backup and the list
//! of members. Their node IDs are unknown until they start. The placement uses provisional ones until then.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus::{GroupId, NodeId};

use super::assignment::{place_on, target};
use super::export::placed_on;
use super::{
    BrokerEntry, BrokerRegistration, Brokers, Catalog, Load, MAX_GROUPS, Placement, RestoredIds,
    VERSION,
};
use crate::ids::Millis;

/// Assigns the groups of a backup to the brokers of a new cluster.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[derive(Debug)]
pub struct SharePlanner {
    /// The new brokers by their provisional IDs.
    brokers: Brokers,
    /// The new broker that takes the replicas of each old one.
    successors: BTreeMap<NodeId, NodeId>,
    load: Load,
    placements: BTreeMap<GroupId, Placement>,
}

impl SharePlanner {
    /// `peers` has the peer URL of each new broker by its name, and must not be empty.
    #[must_use]
    pub fn new(backup: &Catalog, peers: &BTreeMap<String, String>) -> Self {
        let old = backup.brokers();
        let are_zones_known = peers.keys().all(|name| find(old, name).is_some());
        let mut brokers = Brokers::new();
        for (number, (name, peer_url)) in (1..).zip(peers) {
            let namesake = find(old, name).filter(|_| are_zones_known);
            // The broker announces its client URL and its actual zone when it starts.
            let announced = BrokerRegistration {
                name: name.clone(),
                client_url: String::new(),
                peer_url: peer_url.clone(),
                zone: namesake.map(|node| old[&node].announced.zone.clone()).unwrap_or_default(),
                version: VERSION,
            };
            brokers.insert(
                NodeId(number),
                BrokerEntry { announced, up: true, since_ms: 0, draining: false },
            );
        }
        let successors = successors(old, &brokers);
        Self { brokers, successors, load: Load::default(), placements: BTreeMap::new() }
    }

    /// Returns the provisional ID of a new broker.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<NodeId> {
        find(&self.brokers, name)
    }

    /// Places a group that has the placement `old` in the backup.
    pub fn add(&mut self, group: GroupId, old: &Placement) {
        let inherited =
            leader_first(old).into_iter().filter_map(|node| self.successors.get(&node).copied());
        let inherited = inherited.take(target(old.wanted, self.brokers.len())).collect();
        let placement =
            place_on(inherited, &self.brokers, &self.load, old.wanted, old.kind.clone(), &|_| true);
        let placement = placement.expect("every new broker is eligible");
        self.load.add(&placement);
        self.placements.insert(group, placement);
    }

    /// Forgets a group that was deleted.
    pub fn remove(&mut self, group: GroupId) {
        if let Some(placement) = self.placements.remove(&group) {
            self.load.remove(&placement);
        }
    }

    /// Returns the brokers of a group that was added, with the preferred leader first.
    #[must_use]
    pub fn nodes(&self, group: GroupId) -> Vec<NodeId> {
        leader_first(&self.placements[&group])
    }

    /// Returns the snapshot of the new cluster's catalog, which has provisional node IDs. Every group of
    /// `catalog` must have been added.
    #[must_use]
    pub fn snapshot(&self, mut catalog: Catalog, ids: RestoredIds) -> Vec<u8> {
        // A member that has read beyond the target has used more ids than the others. The gap covers them.
        let next_group = ids.next_after(catalog.next_group()) + MAX_GROUPS as u64;
        catalog.renumber(ids, &|group| self.nodes(group));
        catalog.state.next_group = next_group;
        catalog.state.brokers = self.brokers.clone();
        catalog.state.min_version = VERSION;
        catalog.snapshot()()
    }
}

impl Catalog {
    /// Replaces the provisional node IDs with those that `members` has by name. Returns `None` if one is
    /// missing. The age of the backup keeps the ids of new groups apart from those of its other restores.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn with_members(
        mut self,
        members: &BTreeMap<String, NodeId>,
        now: Millis,
        backup_age_ms: u64,
    ) -> Option<Self> {
        let mut actual = BTreeMap::new();
        for (provisional, broker) in std::mem::take(&mut self.state.brokers) {
            let node = *members.get(&broker.announced.name)?;
            actual.insert(provisional, node);
            self.state.brokers.insert(node, BrokerEntry { since_ms: now, ..broker });
        }
        self.load = Load::default();
        for (group, provisional) in std::mem::take(&mut self.state.groups) {
            let nodes = provisional.nodes().map(|node| actual.get(&node).copied());
            let placement = placed_on(nodes.collect::<Option<_>>()?, &provisional);
            self.load.add(&placement);
            self.state.groups.insert(group, Arc::new(placement));
        }
        self.state.next_group += backup_age_ms;
        Some(self)
    }
}

fn find(brokers: &Brokers, name: &str) -> Option<NodeId> {
    brokers.iter().find(|(_, broker)| broker.announced.name == name).map(|(node, _)| *node)
}

fn leader_first(placement: &Placement) -> Vec<NodeId> {
    let leader = placement.planned().filter(|node| *node == placement.preferred);
    leader.chain(placement.planned().filter(|node| *node != placement.preferred)).collect()
}

/// Pairs the brokers of two clusters of the same size: equal names first, and then in the order of their
/// names. The old placement is known to fit the disks and the zones.
fn successors(old: &Brokers, new: &Brokers) -> BTreeMap<NodeId, NodeId> {
    let mut successors = BTreeMap::new();
    if old.len() != new.len() {
        return successors;
    }
    let mut renamed = BTreeMap::new();
    for (node, broker) in old {
        if let Some(namesake) = find(new, &broker.announced.name) {
            successors.insert(*node, namesake);
        } else {
            renamed.insert(&broker.announced.name, *node);
        }
    }
    let unpaired = new.iter().filter(|(_, broker)| find(old, &broker.announced.name).is_none());
    successors.extend(renamed.into_values().zip(unpaired.map(|(node, _)| *node)));
    successors
}

#[cfg(test)]
mod tests {
    use super::super::apply::testing::{apply, put_queue, with_brokers};
    use super::*;

    /// Returns a catalog with the brokers `b1` to `b5`, and 70 queues with three replicas each.
    fn backup() -> Catalog {
        let mut catalog = with_brokers(5);
        for number in 0..70 {
            apply(&mut catalog, &put_queue(&format!("q{number}"), None)).unwrap();
        }
        catalog
    }

    /// The brokers get the node IDs from 101 on.
    fn restore(backup: &Catalog, names: &[&str], backup_age_ms: u64) -> Catalog {
        let peers = names.iter().map(|name| (name.to_string(), format!("http://{name}:1")));
        let mut planner = SharePlanner::new(backup, &peers.collect());
        for (group, placement) in backup.groups() {
            planner.add(*group, placement);
        }
        let mut staged = Catalog::default();
        staged.restore(&planner.snapshot(backup.clone(), backup.restored_ids(1))).unwrap();
        let members = names.iter().map(ToString::to_string).zip((101..).map(NodeId));
        staged.with_members(&members.collect(), 1, backup_age_ms).unwrap()
    }

    #[test]
    fn cluster_of_same_size_keeps_placement() {
        let backup = backup();
        let restored = restore(&backup, &["b1", "x", "b3", "y", "b5"], 0);
        for (group, old) in backup.groups() {
            let expected: Vec<_> =
                leader_first(old).iter().map(|node| NodeId(node.0 + 100)).collect();
            assert_eq!(leader_first(&restored.groups()[group]), expected);
        }
    }

    #[test]
    fn cluster_of_other_size_gets_even_shares() {
        let backup = backup();
        let names = ["b1", "b2", "b3", "b4", "b5", "b6", "b7"];
        for (count, share) in [(1, 70), (2, 70), (3, 70), (5, 42), (7, 30)] {
            let restored = restore(&backup, &names[..count], 0);
            for node in restored.brokers().keys() {
                assert_eq!(restored.load().of(*node).replicas, share, "{count} brokers");
            }
        }
    }

    #[test]
    fn later_restore_has_other_ids_for_new_groups() {
        let backup = backup();
        assert!(
            restore(&backup, &["a"], 9).next_group() > restore(&backup, &["a"], 0).next_group()
        );
    }
}
