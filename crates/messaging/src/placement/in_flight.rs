//! The bytes of the running moves, by sender, by receiver and by link.
//!
//! Each broker has one window for sending and one for receiving. A large group counts 3/8 of a window,
//! so two of them leave capacity for small ones. A link may fill 5/8, so a slow peer leaves capacity
//! for a large group of another peer.
//!
//! A stuck move transfers nothing, and counts only its overhead on its link. It therefore delays no
//! other link, and the number of stuck moves stays bounded.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{GroupId, NodeId};

use super::admission::{MOVE_OVERHEAD_BYTES, Observations};
use crate::catalog::{Catalog, Move, Placement};
use crate::ids::Millis;

/// A window holds 1 s at the copy limit, within these bounds.
const MIN_WINDOW_BYTES: u64 = 4 << 20;
const MAX_WINDOW_BYTES: u64 = 128 << 20;
/// The overhead of one batch fills at most this fraction of a window, which keeps bursts short.
const BATCHES_PER_WINDOW: u64 = 4;
/// The move of a small group is stuck after this long.
const OVERDUE_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Link {
    sender: NodeId,
    /// The leader itself if the move only removes a replica.
    receiver: NodeId,
}

pub(super) struct InFlight<'a> {
    catalog: &'a Catalog,
    observed: &'a Observations,
    window_bytes: u64,
    sending: BTreeMap<NodeId, u64>,
    receiving: BTreeMap<NodeId, u64>,
    links: BTreeMap<Link, u64>,
    /// The links with a stuck move.
    stuck: BTreeSet<Link>,
}

impl<'a> InFlight<'a> {
    pub(super) fn new(catalog: &'a Catalog, observed: &'a Observations, now_ms: Millis) -> Self {
        let mut in_flight = Self {
            catalog,
            observed,
            window_bytes: observed.bytes_per_second.clamp(MIN_WINDOW_BYTES, MAX_WINDOW_BYTES),
            sending: BTreeMap::new(),
            receiving: BTreeMap::new(),
            links: BTreeMap::new(),
            stuck: BTreeSet::new(),
        };
        for group in catalog.moving() {
            let Some(placement) = catalog.groups().get(group) else { continue };
            let Some(moving) = placement.move_ else { continue };
            if in_flight.is_stuck(*group, moving, now_ms) {
                let link = in_flight.link(placement, moving.add);
                *in_flight.links.entry(link).or_default() += MOVE_OVERHEAD_BYTES;
                in_flight.stuck.insert(link);
            } else {
                in_flight.charge(*group, placement, moving.add);
            }
        }
        in_flight
    }

    /// Returns true if a batch that starts this many moves can take no other.
    pub(super) const fn fills_batch(&self, moves: usize) -> bool {
        moves as u64 * MOVE_OVERHEAD_BYTES >= self.window_bytes / BATCHES_PER_WINDOW
    }

    /// Returns true if the windows have capacity for a move that adds a replica on `add`.
    pub(super) fn admits(
        &self,
        group: GroupId,
        placement: &Placement,
        add: Option<NodeId>,
    ) -> bool {
        let link = self.link(placement, add);
        let cost = self.cost(group, add);
        let fits = |used: Option<&u64>, limit: u64| used.copied().unwrap_or(0) + cost <= limit;
        fits(self.sending.get(&link.sender), self.window_bytes)
            && fits(self.receiving.get(&link.receiver), self.window_bytes)
            && fits(self.links.get(&link), self.window_bytes - self.max_cost())
    }

    pub(super) fn charge(&mut self, group: GroupId, placement: &Placement, add: Option<NodeId>) {
        let link = self.link(placement, add);
        let cost = self.cost(group, add);
        *self.sending.entry(link.sender).or_default() += cost;
        *self.receiving.entry(link.receiver).or_default() += cost;
        *self.links.entry(link).or_default() += cost;
    }

    /// Returns true if a move to `node` would have to wait, on a link that has stuck moves.
    pub(super) fn is_blocked(&self, group: GroupId, placement: &Placement, node: NodeId) -> bool {
        let add = Some(node);
        self.stuck.contains(&self.link(placement, add)) && !self.admits(group, placement, add)
    }

    /// Returns true if the group counts with its whole size.
    pub(super) fn is_small(&self, group: GroupId) -> bool {
        self.copy_cost(group) < self.max_cost()
    }

    fn is_stuck(&self, group: GroupId, moving: Move, now_ms: Millis) -> bool {
        let is_overdue = now_ms.saturating_sub(moving.since_ms) >= OVERDUE_MS;
        let Some(node) = moving.add else { return is_overdue };
        let is_suspect = self.is_small(group)
            || self.observed.stalled.contains(&group)
            || self.observed.impaired.contains(&node);
        moving.cancelled || !self.is_up(node) || (is_overdue && is_suspect)
    }

    /// The sender is the group's leader, which the catalog does not record. This is the likeliest one.
    fn link(&self, placement: &Placement, add: Option<NodeId>) -> Link {
        let mut candidates = std::iter::once(placement.preferred).chain(placement.nodes());
        let sender = candidates.find(|node| self.is_up(*node)).unwrap_or(placement.preferred);
        Link { sender, receiver: add.unwrap_or(sender) }
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.catalog.brokers().get(&node).is_some_and(|broker| broker.up)
    }

    fn cost(&self, group: GroupId, add: Option<NodeId>) -> u64 {
        if add.is_some() { self.copy_cost(group) } else { MOVE_OVERHEAD_BYTES }
    }

    fn copy_cost(&self, group: GroupId) -> u64 {
        let size = self.observed.sizes.get(&group).copied().unwrap_or(u64::MAX);
        size.saturating_add(MOVE_OVERHEAD_BYTES).min(self.max_cost())
    }

    const fn max_cost(&self) -> u64 {
        self.window_bytes / 8 * 3
    }
}
