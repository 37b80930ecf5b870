//! The catalog with which one broker continues after the permanent loss of a majority.

use consensus::{GroupId, NodeId};

use crate::catalog::{Catalog, ChangedItem, MAX_FORGOTTEN, Placement};

/// Group and subscription ids that are skipped, because the lost history may have issued them and
/// ack ids contain them.
const ID_GAP: u64 = 1_000_000;

impl Catalog {
    /// Returns true if `group` may have been created after a restore or forced recovery. The lost
    /// history may then have had a resource of the same name.
    #[must_use]
    pub const fn follows_lost_history(group: GroupId) -> bool {
        group.0 > ID_GAP
    }

    /// Removes every broker but `survivor`. This is not a command: the caller stores the result as
    /// a snapshot.
    ///
    /// `survivor` becomes the only replica of each group that it hosts and for which `is_usable`
    /// holds. The other groups are *lost*: their placements name only removed brokers, so they are
    /// unavailable instead of empty.
    pub fn keep_only(&mut self, survivor: NodeId, is_usable: impl Fn(GroupId) -> bool) {
        let groups: Vec<GroupId> = self.state.groups.keys().copied().collect();
        for group in groups {
            let is_usable = is_usable(group);
            self.change_group(group, |placement| shrink(placement, survivor, is_usable));
        }
        // A replica that the survivor was about to remove may now be the only one.
        let leaving = std::mem::take(&mut self.state.leaving);
        for (group, nodes) in leaving {
            if let Some(generation) = nodes.get(&survivor)
                && !self.state.groups.contains_key(&group)
            {
                self.order_removal(group, survivor, *generation);
            }
        }
        let brokers: Vec<NodeId> = self.state.brokers.keys().copied().collect();
        for node in brokers.into_iter().filter(|node| *node != survivor) {
            self.state.brokers.remove(&node);
            self.kafka.brokers.remove(&node);
            self.state.forgotten.push_back(node);
            self.touch(ChangedItem::Broker(node));
        }
        while self.state.forgotten.len() > MAX_FORGOTTEN {
            self.state.forgotten.pop_front();
        }
        self.state.forgotten.retain(|node| *node != survivor);
        if let Some(broker) = self.state.brokers.get_mut(&survivor) {
            broker.draining = false;
        }
        self.reducing_drains.clear();
        self.history.end();
        self.state.next_group += ID_GAP;
        self.state.next_subscription += ID_GAP;
    }
}

/// Reduces a placement to the survivor's replica, or removes that replica if the group is lost.
fn shrink(placement: &mut Placement, survivor: NodeId, is_usable: bool) {
    let continues = placement
        .replica(survivor)
        .is_some_and(|replica| placement.replicas.len() == 1 || (is_usable && !replica.damaged));
    if continues {
        placement.replicas.retain(|replica| replica.node == survivor);
    } else {
        placement.replicas.retain(|replica| replica.node != survivor);
    }
    placement.preferred = placement.replicas[0].node;
    placement.move_ = None;
    placement.left.clear();
    placement.generation += 1;
}

#[cfg(test)]
mod tests {
    use super::super::testing::{apply, put_queue, with_brokers};
    use super::*;

    #[test]
    fn survivor_keeps_usable_groups_and_others_stay_on_removed_brokers() {
        let mut catalog = with_brokers(3);
        let survivor = NodeId(1);
        for name in ["kept", "lost"] {
            apply(&mut catalog, &put_queue(name, None)).unwrap();
        }
        let [kept, lost] = ["kept", "lost"].map(|name| catalog.queues()[name].group);
        catalog.keep_only(survivor, |group| group == kept);

        assert!(catalog.brokers().keys().eq([&survivor]));
        assert!(catalog.groups()[&kept].nodes().eq([survivor]));
        assert_eq!(catalog.groups()[&kept].wanted, 3);
        assert_eq!(catalog.groups()[&lost].replicas.len(), 2);
        assert_eq!(catalog.groups()[&lost].start_mode(survivor), None);
        apply(&mut catalog, &put_queue("new", None)).unwrap();
        assert_eq!(catalog.queues()["new"].group.0, lost.0 + 1 + ID_GAP);
    }
}
