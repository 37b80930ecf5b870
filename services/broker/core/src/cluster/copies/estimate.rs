//! Combines the reports of the brokers into the bytes left of each replica and each broker.

use std::collections::BTreeMap;

use api::broker::ReplicaCopies;
use api::copy_progress::CopyProgress;
use chassis::copy_progress::CopyKind;
use consensus::{GroupId, NodeId};
use messaging::catalog::Catalog;
use raft_node::GroupCopy;

use super::query::CopiesReply;

type Replies = BTreeMap<NodeId, CopiesReply>;

/// The copies of all brokers at one moment.
#[derive(Debug, Default)]
pub struct ClusterCopies {
    /// One copy for each incomplete replica, by group and receiver.
    replicas: BTreeMap<GroupId, BTreeMap<NodeId, GroupCopy>>,
    /// The progress of each replica that is leaving a broker or will leave it.
    outgoing: BTreeMap<NodeId, Vec<CopyProgress>>,
}

impl ClusterCopies {
    pub(super) fn estimate(catalog: &Catalog, replies: &Replies) -> Self {
        let mut copies = Self::default();
        for (receiver, reply) in replies {
            let mut by_group: BTreeMap<GroupId, Vec<&GroupCopy>> = BTreeMap::new();
            for copy in &reply.copies {
                by_group.entry(copy.group).or_default().push(copy);
            }
            for (group, phases) in by_group {
                copies.insert(replies, group, *receiver, &phases);
            }
        }
        for group in catalog.moving() {
            let moving = catalog.groups().get(group).and_then(|placement| placement.move_);
            let Some(moving) = moving.filter(|moving| !moving.cancelled) else { continue };
            let progress = match moving.add {
                Some(receiver) => copies.insert(replies, *group, receiver, &[]),
                None => CopyProgress::new(0, Some(0), 0),
            };
            if let Some(sender) = moving.remove {
                copies.outgoing.entry(sender).or_default().push(progress);
            }
        }
        for (group, broker) in replicas_to_drain(catalog) {
            let progress = CopyProgress::new(0, largest_size(replies, group), 0);
            copies.outgoing.entry(broker).or_default().push(progress);
        }
        copies
    }

    /// Adds the copy of a replica unless it is known, and returns its progress.
    fn insert(
        &mut self,
        replies: &Replies,
        group: GroupId,
        receiver: NodeId,
        phases: &[&GroupCopy],
    ) -> CopyProgress {
        let own_size = replies.get(&receiver).and_then(|reply| reply.sizes.get(&group));
        let sizes = ReplicaSizes {
            own: own_size.copied().unwrap_or_default(),
            largest: largest_size(replies, group),
        };
        let receivers = self.replicas.entry(group).or_default();
        receivers.entry(receiver).or_insert_with(|| combine(group, phases, sizes)).progress
    }

    /// Returns the copies of a group with their receivers.
    pub fn of_group(&self, group: GroupId) -> impl Iterator<Item = (&NodeId, &GroupCopy)> {
        self.replicas.get(&group).into_iter().flatten()
    }

    pub fn incoming(&self, broker: NodeId) -> Option<ReplicaCopies> {
        let copies = self.replicas.values().filter_map(|receivers| receivers.get(&broker));
        let progress: Vec<_> = copies.map(|copy| copy.progress).collect();
        ReplicaCopies::total(&progress)
    }

    pub fn outgoing(&self, broker: NodeId) -> Option<ReplicaCopies> {
        ReplicaCopies::total(self.outgoing.get(&broker)?)
    }

    pub fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }
}

/// Returns the replicas on draining brokers that have not started to move.
pub(super) fn replicas_to_drain(catalog: &Catalog) -> impl Iterator<Item = (GroupId, NodeId)> {
    let draining = catalog.brokers().iter().filter(|(_, broker)| broker.draining);
    draining.flat_map(move |(&broker, _)| {
        let waiting = catalog.groups().iter().filter(move |(_, placement)| {
            placement.replica(broker).is_some() && placement.planned().any(|node| node == broker)
        });
        waiting.map(move |(group, _)| (*group, broker))
    })
}

fn largest_size(replies: &Replies, group: GroupId) -> Option<u64> {
    replies.values().filter_map(|reply| reply.sizes.get(&group)).copied().max()
}

/// The sizes of the messages that the replicas of a group refer to.
#[derive(Clone, Copy, Debug)]
struct ReplicaSizes {
    /// That of the receiver.
    own: u64,
    /// That of the most advanced replica, if any has reported.
    largest: Option<u64>,
}

/// Merges the running phases of one replica's copy. Without any, the copy has not started or is
/// waiting for the membership change.
fn combine(group: GroupId, phases: &[&GroupCopy], sizes: ReplicaSizes) -> GroupCopy {
    let phase = |kind: CopyKind| phases.iter().find(|copy| copy.kind == kind.name());
    let snapshot = phase(CopyKind::Snapshot);
    let backfill = phase(CopyKind::Backfill);
    let log = phase(CopyKind::Log);
    let snapshot_left = snapshot.and_then(|copy| copy.progress.bytes_left);
    let backfill_left = backfill.and_then(|copy| {
        let not_copied = sizes.largest.map(|size| size.saturating_sub(copy.progress.bytes_copied));
        copy.progress.bytes_left.or(not_copied)
    });
    let log_left = log.and_then(|copy| copy.progress.bytes_left);
    let size_difference = sizes.largest.map(|largest| largest.saturating_sub(sizes.own));
    // Each of the three extends to the leader's newest message, so they overlap.
    let messages_left = backfill_left.max(log_left).max(size_difference);
    let parts = [snapshot_left, messages_left];
    let bytes_left = parts.into_iter().flatten().reduce(u64::saturating_add);

    let total = CopyProgress::total(phases.iter().map(|copy| copy.progress));
    let mut copy = match backfill.or(snapshot).or(log) {
        Some(current) => GroupCopy::clone(current),
        None => GroupCopy::queued(group),
    };
    copy.progress = CopyProgress::new(total.bytes_copied, bytes_left, total.bytes_per_second)
        .with_stalled(total.stalled);
    copy
}
