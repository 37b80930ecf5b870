//! Creates groups and keeps the broker load in step with their placements.

use std::sync::Arc;

use consensus::{GroupId, NodeId};

use super::CatalogRejection;
use crate::catalog::assignment::{min_replicas, place_on};
use crate::catalog::{COMEBACK_MS, MAX_GROUPS, MAX_REPLICAS};
use crate::catalog::{Catalog, ChangedItem, Kind, Placement, ReplicationFactor};

/// The cluster version from which a new group has a second replica wherever that is possible.
const SECOND_REPLICA_VERSION: u32 = 15;

impl Catalog {
    /// Validates and returns the replication factor, given the `current` one of an existing
    /// resource.
    pub(super) fn replication_factor(
        &self,
        copies: ReplicationFactor,
        current: Option<u8>,
    ) -> Result<u8, CatalogRejection> {
        let Some(asked) = copies.asked else {
            return Ok(current.unwrap_or(copies.default.clamp(1, MAX_REPLICAS)));
        };
        if !(1..=MAX_REPLICAS).contains(&asked) {
            return Err(CatalogRejection::Replicas);
        }
        let has = self.state.brokers.values().filter(|broker| !broker.draining).count();
        // An unchanged factor stays valid even if brokers have left since.
        if current != Some(asked) && has < usize::from(asked) {
            return Err(CatalogRejection::TooFewBrokers { asked, has });
        }
        Ok(asked)
    }

    /// Checks that `more` groups are within the limit and that enough brokers are up to host them.
    pub(super) fn check_groups(&self, more: usize, wanted: u8) -> Result<(), CatalogRejection> {
        if self.state.groups.len() + more > MAX_GROUPS {
            let what = "partitions and queues in total";
            return Err(CatalogRejection::Limit { what, max: MAX_GROUPS });
        }
        if more == 0 {
            return Ok(());
        }
        let brokers = &self.state.brokers;
        let hosts = || brokers.iter().filter(|(node, _)| self.takes_second_replica(**node));
        let up = hosts().filter(|(_, broker)| broker.up).count();
        if brokers.values().all(|broker| !broker.up || broker.draining)
            || up < min_replicas(wanted, hosts().count())
        {
            return Err(CatalogRejection::NoBrokers);
        }
        Ok(())
    }

    /// Returns true if a new group gets a replica on `node` rather than start with a single one.
    fn takes_second_replica(&self, node: NodeId) -> bool {
        self.state.min_version >= SECOND_REPLICA_VERSION && !self.reduces_replicas(node)
    }

    /// Creates a group. Call [`check_groups`](Self::check_groups) first.
    pub(super) fn create_group(&mut self, kind: Kind, wanted: u8) -> GroupId {
        self.create_group_on(Vec::new(), kind, wanted)
    }

    /// Creates a group whose replicas include the `assigned` brokers, of which one must be up.
    pub(super) fn create_group_on(
        &mut self,
        assigned: Vec<NodeId>,
        kind: Kind,
        wanted: u8,
    ) -> GroupId {
        let group = GroupId(self.state.next_group);
        self.state.next_group += 1;
        let takes_second = |node| self.takes_second_replica(node);
        let placement =
            place_on(assigned, &self.state.brokers, &self.load, wanted, kind, &takes_second);
        let placement = placement.expect("check_groups found an eligible broker");
        self.load.add(&placement);
        self.state.groups.insert(group, Arc::new(placement));
        self.touch(ChangedItem::Group(group));
        group
    }

    /// Changes the replication factor of a group. The planner then adds or removes replicas.
    pub(super) fn set_replication_factor(&mut self, group: GroupId, wanted: u8) {
        self.change_group(group, |placement| placement.wanted = wanted);
    }

    /// Modifies the placement of `group`, if it exists, and updates the derived state.
    pub(in crate::catalog) fn change_group(
        &mut self,
        group: GroupId,
        change: impl FnOnce(&mut Placement),
    ) {
        let Some(placement) = self.state.groups.get_mut(&group) else { return };
        let now = self.state.now;
        self.load.remove(placement);
        let placement = Arc::make_mut(placement);
        change(placement);
        placement.left.retain(|(_, at)| now < at.saturating_add(COMEBACK_MS));
        self.load.add(placement);
        match placement.move_ {
            Some(_) => self.moving.insert(group),
            None => self.moving.remove(&group),
        };
        self.touch(ChangedItem::Group(group));
    }
}
