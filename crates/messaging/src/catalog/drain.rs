//! Drains, which move all replicas off a broker.

use consensus::NodeId;

use super::{Catalog, Placement, Replica};

/// The treatment of a replica on a draining broker that no other broker can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drain {
    /// The replica stays until a broker can take it.
    Keeping,
    /// The replica is removed, unless it is the last one of its group.
    Reducing,
}

/// The replicas that cannot leave a broker until the cluster changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockedReplicas {
    /// Those that no other broker can take.
    pub without_receiver: usize,
    /// Those whose group has no majority of usable replicas, or would have none without them.
    pub without_majority: usize,
}

impl Catalog {
    /// Returns true if the broker's drain is [`Drain::Reducing`].
    #[must_use]
    pub fn reduces_replicas(&self, node: NodeId) -> bool {
        self.reducing_drains.contains(&node)
    }

    /// Returns true if `replica` may be removed without a replacement. A corrupt one is later rebuilt in
    /// place.
    pub(crate) fn may_drop(&self, placement: &Placement, replica: &Replica) -> bool {
        let is_given_up = self.reduces_replicas(replica.node) && !self.has_receiver(placement);
        (replica.damaged || is_given_up) && placement.replicas.len() > 1
    }

    /// Counts the replicas that a drain of `node` cannot move. Costs O(groups).
    #[must_use]
    pub fn blocked_replicas(&self, node: NodeId) -> BlockedReplicas {
        let is_usable = |replica: &Replica| {
            !replica.damaged && self.brokers().get(&replica.node).is_some_and(|broker| broker.up)
        };
        let mut blocked = BlockedReplicas::default();
        for placement in self.groups().values() {
            let Some(replica) = placement.replica(node) else { continue };
            let count = placement.replicas.len();
            let usable = placement.replicas.iter().filter(|replica| is_usable(replica)).count();
            let can_move = placement.move_.is_some() || self.has_receiver(placement);
            if 2 * usable <= count {
                blocked.without_majority += 1;
                continue;
            }
            if can_move || count > usize::from(placement.wanted) {
                continue;
            }
            if !self.may_drop(placement, replica) {
                blocked.without_receiver += 1;
            } else if 2 * (usable - usize::from(is_usable(replica))) < count {
                blocked.without_majority += 1;
            }
        }
        blocked
    }

    /// Returns true if a broker that is up and not draining has no replica of the group.
    fn has_receiver(&self, placement: &Placement) -> bool {
        let mut brokers = self.brokers().iter();
        brokers.any(|(node, broker)| {
            broker.up && !broker.draining && placement.replica(*node).is_none()
        })
    }
}
