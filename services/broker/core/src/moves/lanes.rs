//! The state of a mover: the copies that each waiting message lacks, in one lane per destination.
//!
//! It holds only IDs. A lane has at most one store in flight, which keeps its order.

use std::collections::{BTreeMap, BTreeSet};

use consensus::GroupId;
use tokio::time::Instant;

use super::source::{MAX_BATCH, MoveOutcome};
use crate::retry::Backoff;

/// The delay after a failure of a lane doubles while no message is stored.
const BACKOFF: Backoff = Backoff::doubling_ms(25, 1_000);
/// The factor by which a lane's batches grow after a success.
const BATCH_GROWTH: usize = 8;

/// The cause of a failed store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The destination is at a limit, which blocks the messages of its lane.
    Full,
    Unavailable,
}

#[derive(Default)]
pub(super) struct Lanes {
    messages: BTreeMap<u64, WaitingMessage>,
    lanes: BTreeMap<GroupId, Lane>,
    /// The messages that must be routed, for the first time or again.
    unrouted: BTreeSet<u64>,
    /// The messages that wait for something other than a lane.
    suspended: BTreeMap<u64, Suspension>,
    suspension_reason: String,
    /// The blocked messages whose state the source has not recorded.
    unrecorded: BTreeSet<u64>,
    /// The messages that the source must remove.
    finished: BTreeMap<u64, MoveOutcome>,
}

#[derive(Default)]
struct WaitingMessage {
    lanes: Vec<GroupId>,
    copies: Vec<GroupId>,
    is_blocked: bool,
}

/// The event for which a suspended message waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Suspension {
    CatalogChange,
    /// The source has taken it back. Only its copies are remembered.
    NextClaim,
}

struct Lane {
    ids: BTreeSet<u64>,
    /// The messages that have joined since the destination was last full.
    unblocked: BTreeSet<u64>,
    batch_len: usize,
    is_storing: bool,
    was_full: bool,
    failure: Option<Failure>,
}

struct Failure {
    kind: FailureKind,
    reason: String,
    /// The number of consecutive failures before this one.
    earlier: u32,
    retry_at: Instant,
}

/// The messages of one store.
pub(super) struct LaneBatch {
    pub(super) ids: Vec<u64>,
    pub(super) is_retry: bool,
    pub(super) was_full: bool,
}

impl Lane {
    const fn new() -> Self {
        Self {
            ids: BTreeSet::new(),
            unblocked: BTreeSet::new(),
            batch_len: MAX_BATCH,
            is_storing: false,
            was_full: false,
            failure: None,
        }
    }

    /// Returns the time of the next store, or `None` while one is in flight.
    fn due(&self, now: Instant) -> Option<Instant> {
        (!self.is_storing).then(|| self.failure.as_ref().map_or(now, |failure| failure.retry_at))
    }

    fn is_due(&self, now: Instant) -> bool {
        self.due(now).is_some_and(|due| due <= now)
    }

    fn grow_batch(&mut self) {
        self.batch_len = MAX_BATCH.min(self.batch_len * BATCH_GROWTH);
    }
}

impl Lanes {
    pub(super) fn add(&mut self, id: u64) {
        if !self.finished.contains_key(&id) {
            self.messages.entry(id).or_default();
            self.unrouted.insert(id);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.finished.is_empty()
    }

    /// Returns the next messages to route.
    pub(super) fn unrouted(&self) -> Vec<u64> {
        self.unrouted.iter().copied().take(MAX_BATCH).collect()
    }

    /// Puts a message into the lanes of those `sinks` that lack a copy, and takes it out of all others.
    pub(super) fn assign(&mut self, id: u64, sinks: &[GroupId], logged_copies: &[GroupId]) {
        let Some(message) = self.messages.get_mut(&id) else { return };
        if message.copies.is_empty() {
            message.copies = logged_copies.to_vec();
        }
        let mut needed = sinks.to_vec();
        needed.retain(|group| !message.copies.contains(group));
        let mut former = message.lanes.clone();
        former.retain(|group| !needed.contains(group));
        message.lanes.clone_from(&needed);
        for group in former {
            self.leave_lane(id, group);
        }
        for group in needed {
            let lane = self.lanes.entry(group).or_insert_with(Lane::new);
            lane.ids.insert(id);
            if lane.failure.as_ref().is_some_and(|failure| failure.kind == FailureKind::Full) {
                self.block(id);
            } else {
                lane.unblocked.insert(id);
            }
        }
        self.unrouted.remove(&id);
        self.suspended.remove(&id);
        self.finish_if_stored(id);
    }

    /// Ends the move of a message that has no destination.
    pub(super) fn discard(&mut self, id: u64) {
        let Some(message) = self.messages.get(&id) else { return };
        let outcome =
            if message.copies.is_empty() { MoveOutcome::Discarded } else { MoveOutcome::Stored };
        self.forget(id);
        self.finished.insert(id, outcome);
    }

    /// Keeps a message without a route until the catalog changes, unless some destination has a copy.
    pub(super) fn await_route(&mut self, id: u64, reason: String) {
        if self.messages.get(&id).is_some_and(|message| !message.copies.is_empty()) {
            return self.discard(id);
        }
        self.leave_all_lanes(id);
        self.suspend(id, Suspension::CatalogChange, reason);
    }

    /// Takes a message out of the lane of a destination that cannot accept it with its current settings.
    pub(super) fn await_settings(&mut self, id: u64, group: GroupId, reason: String) {
        if let Some(lane) = self.lanes.get_mut(&group) {
            // The next message may be rejected too, which would waste a long read.
            lane.batch_len = 1;
        }
        self.leave_lane(id, group);
        self.suspend(id, Suspension::CatalogChange, reason);
    }

    /// Stops moving a message that the source has taken back.
    pub(super) fn await_claim(&mut self, id: u64, reason: String) {
        self.leave_all_lanes(id);
        self.suspend(id, Suspension::NextClaim, reason);
    }

    pub(super) fn suspended(&self) -> Vec<u64> {
        self.suspended.keys().copied().collect()
    }

    /// Routes the messages again that wait for a change of the catalog.
    pub(super) fn note_catalog_change(&mut self) {
        for (id, suspension) in &self.suspended {
            if *suspension == Suspension::CatalogChange {
                self.unrouted.insert(*id);
            }
        }
    }

    /// Drops a message that has left the source.
    pub(super) fn forget(&mut self, id: u64) {
        self.leave_all_lanes(id);
        self.messages.remove(&id);
        self.suspended.remove(&id);
        self.unrecorded.remove(&id);
        self.finished.remove(&id);
    }

    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.lanes.keys().copied().collect()
    }

    /// Returns the first messages of a lane that is due. The next call returns more, in case these have
    /// left the source or have another route.
    pub(super) fn head_if_due(&mut self, group: GroupId, now: Instant) -> Option<Vec<u64>> {
        let lane = self.lanes.get_mut(&group).filter(|lane| lane.is_due(now))?;
        let head = lane.ids.iter().copied().take(lane.batch_len).collect();
        lane.grow_batch();
        Some(head)
    }

    /// Starts a store of the leading messages of a lane, if it is due and they have been read.
    pub(super) fn start_store(
        &mut self,
        group: GroupId,
        now: Instant,
        is_read: impl Fn(&u64) -> bool,
    ) -> Option<LaneBatch> {
        let lane = self.lanes.get_mut(&group).filter(|lane| lane.is_due(now))?;
        let ids: Vec<u64> = lane.ids.iter().copied().take_while(is_read).collect();
        lane.is_storing = !ids.is_empty();
        let batch = LaneBatch { ids, is_retry: lane.failure.is_some(), was_full: lane.was_full };
        lane.is_storing.then_some(batch)
    }

    /// Ends a store, of whose messages the destination has `stored`.
    pub(super) fn end_store(&mut self, group: GroupId, stored: &[u64]) {
        for &id in stored {
            self.leave_lane(id, group);
            let Some(message) = self.messages.get_mut(&id) else { continue };
            message.copies.push(group);
            if message.is_blocked {
                self.unrecorded.insert(id);
            }
            self.finish_if_stored(id);
        }
        let Some(lane) = self.lanes.get_mut(&group) else { return };
        lane.is_storing = false;
        if !stored.is_empty() {
            lane.failure = None;
        }
        if lane.ids.is_empty() {
            self.lanes.remove(&group);
        }
    }

    /// Delays a lane whose store has failed. Its next attempt reads only one message.
    pub(super) fn back_off(
        &mut self,
        group: GroupId,
        kind: FailureKind,
        reason: String,
        now: Instant,
    ) {
        let Some(lane) = self.lanes.get_mut(&group) else { return };
        let earlier = lane.failure.as_ref().map_or(0, |last| last.earlier.saturating_add(1));
        let retry_at = now + BACKOFF.delay(earlier);
        lane.failure = Some(Failure { kind, reason, earlier, retry_at });
        lane.batch_len = 1;
        if kind == FailureKind::Full {
            lane.was_full = true;
            for id in std::mem::take(&mut lane.unblocked) {
                self.block(id);
            }
        }
    }

    /// Returns blocked messages that the source must record, each with its copies.
    pub(super) fn unrecorded(&self) -> Vec<(u64, Vec<GroupId>)> {
        let ids = self.unrecorded.iter().take(MAX_BATCH);
        ids.map(|id| (*id, self.messages[id].copies.clone())).collect()
    }

    pub(super) fn note_recorded(&mut self, id: u64) {
        self.unrecorded.remove(&id);
    }

    /// Returns the messages before `end` whose move has this outcome.
    pub(super) fn finished(&self, outcome: MoveOutcome, end: u64) -> Vec<u64> {
        let matching = self.finished.range(..end).filter(|(_, other)| **other == outcome);
        matching.map(|(id, _)| *id).collect()
    }

    pub(super) fn finished_count(&self) -> usize {
        self.finished.len()
    }

    pub(super) fn first_waiting(&self) -> Option<u64> {
        self.messages.keys().next().copied()
    }

    /// Returns the time at which a message must be routed or stored.
    pub(super) fn next_due(&self, now: Instant) -> Option<Instant> {
        if !self.unrouted.is_empty() {
            return Some(now);
        }
        self.lanes.values().filter_map(|lane| lane.due(now)).min()
    }

    /// Returns the reason why some message cannot move.
    pub(super) fn obstacle(&self) -> Option<&str> {
        match self.lanes.values().find_map(|lane| lane.failure.as_ref()) {
            Some(failure) => Some(&failure.reason),
            None if self.suspended.is_empty() => None,
            None => Some(&self.suspension_reason),
        }
    }

    fn suspend(&mut self, id: u64, suspension: Suspension, reason: String) {
        if self.messages.contains_key(&id) {
            self.suspended.insert(id, suspension);
            self.suspension_reason = reason;
            self.block(id);
        }
    }

    fn block(&mut self, id: u64) {
        if let Some(message) = self.messages.get_mut(&id)
            && !message.is_blocked
        {
            message.is_blocked = true;
            self.unrecorded.insert(id);
        }
    }

    fn finish_if_stored(&mut self, id: u64) {
        let is_waiting = self.suspended.contains_key(&id) || self.unrouted.contains(&id);
        if !is_waiting && self.messages.get(&id).is_some_and(|message| message.lanes.is_empty()) {
            self.forget(id);
            self.finished.insert(id, MoveOutcome::Stored);
        }
    }

    fn leave_all_lanes(&mut self, id: u64) {
        self.unrouted.remove(&id);
        let Some(message) = self.messages.get_mut(&id) else { return };
        for group in std::mem::take(&mut message.lanes) {
            self.leave_lane(id, group);
        }
    }

    fn leave_lane(&mut self, id: u64, group: GroupId) {
        if let Some(message) = self.messages.get_mut(&id) {
            message.lanes.retain(|other| *other != group);
        }
        let Some(lane) = self.lanes.get_mut(&group) else { return };
        lane.ids.remove(&id);
        lane.unblocked.remove(&id);
        if lane.ids.is_empty() && !lane.is_storing {
            self.lanes.remove(&group);
        }
    }
}
