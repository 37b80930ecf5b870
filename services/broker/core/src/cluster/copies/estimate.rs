//! Combines the reports of the brokers into the bytes left of each replica and each broker.

use std::collections::{BTreeMap, BTreeSet};

use api::broker::ReplicaCopies;
use api::copy_progress::CopyProgress;
use chassis::copy_progress::CopyKind;
use consensus::{GroupId, NodeId};
use messaging::catalog::Catalog;
use messaging::placement::admission::WaitingMove;
use raft_node::GroupCopy;

use super::query::CopiesReply;

type Replies = BTreeMap<NodeId, CopiesReply>;

/// The copies of all brokers at one moment.
#[derive(Debug, Default)]
pub struct ClusterCopies {
    /// One copy for each incomplete replica, by group and receiver.
    replicas: BTreeMap<GroupId, BTreeMap<NodeId, GroupCopy>>,
    /// The progress of each replica that is leaving a broker.
    outgoing: BTreeMap<NodeId, Vec<CopyProgress>>,
    /// The moves that have yet to start, each with the size of its group.
    waiting: Vec<(WaitingMove, Option<u64>)>,
    /// The number of running and waiting moves.
    moves_left: u64,
    pace: Pace,
}

/// The rates from which the time for many small groups follows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    pub(super) moves_per_second: Option<u64>,
    pub(super) limit_bytes_per_second: u64,
}

impl ClusterCopies {
    pub(super) fn estimate(
        catalog: &Catalog,
        replies: &Replies,
        waiting: &[WaitingMove],
        pace: Pace,
    ) -> Self {
        let moves_left = (catalog.moving().len() + waiting.len()) as u64;
        let mut copies = Self { moves_left, pace, ..Self::default() };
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
        for planned in waiting {
            copies.waiting.push((*planned, largest_size(replies, planned.group)));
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
        let running = copies.map(|copy| copy.progress).collect();
        self.total(running, &|planned| planned.add == Some(broker))
    }

    pub fn outgoing(&self, broker: NodeId) -> Option<ReplicaCopies> {
        let running = self.outgoing.get(&broker).cloned().unwrap_or_default();
        self.total(running, &|planned| planned.remove == Some(broker))
    }

    /// Adds up the running copies in `parts` and the selected waiting moves.
    fn total(
        &self,
        mut parts: Vec<CopyProgress>,
        is_selected: &dyn Fn(&WaitingMove) -> bool,
    ) -> Option<ReplicaCopies> {
        let running = parts.len();
        let waiting = self.waiting.iter().filter(|(planned, _)| is_selected(planned));
        parts.extend(waiting.map(|(_, size)| CopyProgress::new(0, *size, 0)));
        let mut total = ReplicaCopies::total(&parts)?;
        total.waiting = unless_zero(parts.len() - running);
        // The copies of small groups end before they have a meaningful rate of their own.
        if let Some(moves_per_second) = self.moves_per_second()
            && !total.progress.stalled
        {
            let progress = &mut total.progress;
            let bytes_per_second = progress.bytes_per_second.max(self.pace.limit_bytes_per_second);
            let for_bytes = progress.bytes_left.unwrap_or(0).div_ceil(bytes_per_second.max(1));
            let for_groups = self.moves_left.div_ceil(moves_per_second.max(1));
            progress.seconds_left = Some(for_bytes.max(for_groups));
        }
        Some(total)
    }

    /// Returns the number of moves that have yet to start, if there are any.
    pub fn waiting(&self) -> Option<u64> {
        unless_zero(self.waiting.len())
    }

    /// Returns the rate at which moves finish, while some are left.
    pub fn moves_per_second(&self) -> Option<u64> {
        self.pace.moves_per_second.filter(|_| self.moves_left > 0)
    }

    pub fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }
}

fn unless_zero(count: usize) -> Option<u64> {
    (count > 0).then_some(count as u64)
}

/// Adds the replicas on draining brokers that a forecast lacks, because they cannot move yet.
pub(super) fn with_blocked_drains(
    catalog: &Catalog,
    mut waiting: Vec<WaitingMove>,
) -> Vec<WaitingMove> {
    let known: BTreeSet<_> =
        waiting.iter().map(|planned| (planned.group, planned.remove)).collect();
    for (group, broker) in replicas_to_drain(catalog) {
        if !known.contains(&(group, Some(broker))) {
            waiting.push(WaitingMove::leaving(group, broker));
        }
    }
    waiting
}

/// Returns the replicas on draining brokers that have not started to move.
fn replicas_to_drain(catalog: &Catalog) -> impl Iterator<Item = (GroupId, NodeId)> {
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
