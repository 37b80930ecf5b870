//! The leader's operations on a subscription that need no log entry: pull, scan, extend and
//! release.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{Delivered, LocalState, MAX_OUTSTANDING, MAX_RANGES, Subscription};
use crate::dispatch::{
    LeasedMessage, NotLeading, PendingDeadLetter, PerGroup, Release, Spec, Verdict,
};
use crate::ids::{Epoch, Millis};
use crate::mutants::{self, Mutant};
use crate::offset_index::offsets::Offsets;

/// Maximum number of messages in one scan.
const MAX_SCAN: u64 = 1_024;
/// One key may use 1/8 of the free capacity, so about 70 blocked keys with any backlog fit before
/// it is exhausted.
const KEY_QUOTA_DIVISOR: usize = 8;

/// The result of a pull.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pulled {
    /// The leader epoch, for the ack ids.
    pub epoch: Epoch,
    /// The delivered messages.
    pub taken: Vec<LeasedMessage>,
    /// Offsets that the caller must scan and pass to [`SubscriptionLeader::feed`] before more can be
    /// delivered.
    pub feed: Option<Range<u64>>,
    /// The next time at which a message may become deliverable.
    pub next_due: Option<Millis>,
}

/// A message whose envelope the caller has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScannedMessage {
    pub offset: u64,
    /// True if it matches the filter.
    pub wanted: bool,
    /// The hash of its key, if the subscription is ordered and it has one.
    pub group: Option<u64>,
}

/// The handle through which a partition's leader delivers the messages of a subscription.
#[derive(Debug)]
pub struct SubscriptionLeader<'a> {
    pub(crate) subscription: &'a mut Subscription,
    pub(crate) offsets: Offsets<'a>,
    pub(crate) epoch: Option<Epoch>,
}

impl SubscriptionLeader<'_> {
    /// Returns the subscription.
    #[must_use]
    pub fn get(&self) -> &Subscription {
        self.subscription
    }

    /// Leases up to `max` messages for `ack_timeout_ms`, or for the policy's timeout.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    pub fn pull(
        &mut self,
        now: Millis,
        max: usize,
        per_group: PerGroup,
        ack_timeout_ms: Option<u64>,
    ) -> Result<Pulled, NotLeading> {
        let epoch = self.epoch.ok_or(NotLeading)?;
        let policy = self.subscription.config.policy;
        let until = now.saturating_add(ack_timeout_ms.unwrap_or(policy.ack_timeout_ms));
        let needs_scan = self.subscription.config.needs_envelopes();
        self.subscription.local.dispatcher.advance(now, &policy, epoch);
        let mut taken = self.subscription.local.dispatcher.take(max, per_group, until, epoch);
        let mut feed = None;
        if needs_scan {
            if taken.len() < max {
                feed = self.next_scan();
            }
        } else {
            while taken.len() < max
                && let Some(offset) = self.next_fresh()
            {
                let dispatcher = &mut self.subscription.local.dispatcher;
                dispatcher.add(offset, Spec::default());
                taken.push(dispatcher.deliver(offset, until, epoch));
            }
        }
        let next_due = self.subscription.local.dispatcher.next_due();
        Ok(Pulled { epoch, taken, feed, next_due })
    }

    /// Returns true if a pull is certain to find nothing to deliver or to scan.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        let LocalState { dispatcher, deferred, scan, .. } = &self.subscription.local;
        self.epoch.is_some()
            && dispatcher.depth().ready == 0
            && deferred.is_empty()
            && (*scan).max(self.offsets.earliest) >= self.offsets.next
    }

    /// Adds the messages `found`, in order, in the range that [`Pulled::feed`] requested.
    pub fn feed(&mut self, scanned: Range<u64>, found: &[ScannedMessage]) {
        let scan = self.subscription.local.scan;
        // Ignore a scan that was requested before a backward seek.
        if self.epoch.is_none() || scan < scanned.start {
            return;
        }
        // The keys of which this scan could not track every message.
        let mut blocked_keys = BTreeSet::new();
        for message in found {
            let is_new = message.offset >= scan;
            // Compaction may have removed the message during the scan.
            if !self.subscription.is_pending(message.offset, self.offsets) {
                continue;
            }
            if !message.wanted {
                if is_new {
                    let (first, last) = self.offsets.with_gaps(message.offset, message.offset);
                    self.subscription.local.passed.insert(first, last);
                }
                continue;
            }
            let LocalState { dispatcher, parked, .. } = &mut self.subscription.local;
            match message.group {
                _ if dispatcher.knows(message.offset) || parked.contains_key(&message.offset) => (),
                Some(key) => self.track_keyed(key, message.offset, &scanned, &mut blocked_keys),
                None if is_new => dispatcher.add(message.offset, Spec::default()),
                None => (),
            }
        }
        let earliest = self.offsets.earliest;
        let LocalState { scan, deferred, .. } = &mut self.subscription.local;
        *scan = (*scan).max(scanned.end);
        for (key, first_deferred) in deferred.iter_mut() {
            // The scan has tracked all deferred messages of this key in its range.
            if !blocked_keys.contains(key) && scanned.contains(&earliest.max(*first_deferred)) {
                *first_deferred = scanned.end;
            }
        }
        // A key that has caught up with the scan position has no deferred messages left.
        deferred.retain(|_, first_deferred| *first_deferred < *scan);
    }

    /// Tracks a keyed message, or defers it and adds the key to `blocked_keys` if the key is at its
    /// quota or has an earlier deferred message.
    fn track_keyed(
        &mut self,
        key: u64,
        offset: u64,
        scanned: &Range<u64>,
        blocked_keys: &mut BTreeSet<u64>,
    ) {
        let key_quota =
            if self.subscription.has_redriven_with_key(key) { 0 } else { self.key_quota() };
        let LocalState { dispatcher, deferred, scan, .. } = &mut self.subscription.local;
        // The messages of a key are tracked in order, so this one must not overtake a deferred one.
        let comes_next = match deferred.get(&key) {
            Some(first_deferred) => scanned.start <= self.offsets.earliest.max(*first_deferred),
            None => offset >= *scan,
        };
        if comes_next && dispatcher.len_of(key) < key_quota {
            dispatcher.add(offset, Spec { group: Some(key), ..Spec::default() });
            return;
        }
        let is_newly_blocked = blocked_keys.insert(key);
        if is_newly_blocked && comes_next {
            deferred.insert(key, offset);
        }
    }

    /// Returns the status of a lease.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    pub fn verdict(
        &self,
        generation: u32,
        offset: u64,
        delivery: u32,
        epoch: Epoch,
    ) -> Result<Verdict, NotLeading> {
        self.epoch.ok_or(NotLeading)?;
        if generation != self.subscription.generation {
            return Ok(Verdict::Late);
        }
        if !self.subscription.is_pending(offset, self.offsets) {
            return Ok(Verdict::Unknown);
        }
        Ok(match self.subscription.local.dispatcher.verdict(offset, delivery, epoch) {
            // The message is unsettled but not scanned since the last restart, so it will be
            // redelivered.
            Verdict::Unknown => Verdict::Late,
            verdict => verdict,
        })
    }

    /// Returns the time of the next possible delivery: 0 for now, or `None` if all messages are in
    /// flight or settled.
    #[must_use]
    pub fn next_turn(&self) -> Option<Millis> {
        let dispatcher = &self.subscription.local.dispatcher;
        let is_ready = dispatcher.upcoming().next().is_some() || self.next_scan().is_some();
        if is_ready { Some(0) } else { dispatcher.next_waiting() }
    }

    /// Returns true if too many messages are unsettled for the subscription to read further ones.
    #[must_use]
    pub fn is_at_unsettled_limit(&self) -> bool {
        self.free_capacity() == 0 || self.subscription.settled.len() >= MAX_RANGES
    }

    /// Advances the dispatcher's clock. Call it before [`Self::verdict`].
    pub fn advance(&mut self, now: Millis) {
        let policy = self.subscription.config.policy;
        if let Some(epoch) = self.epoch {
            self.subscription.local.dispatcher.advance(now, &policy, epoch);
        }
    }

    /// Extends a lease to `at_least` while its ack is being committed.
    pub fn hold_for_ack(&mut self, offset: u64, at_least: Millis) {
        self.subscription.local.dispatcher.hold_for_ack(offset, at_least);
    }

    /// Sets the deadline of a lease.
    pub fn extend(&mut self, offset: u64, until: Millis) {
        self.subscription.local.dispatcher.extend(offset, until);
    }

    /// Returns a leased message for redelivery.
    pub fn release(&mut self, offset: u64, how: Release) {
        let policy = self.subscription.config.policy;
        self.subscription.local.dispatcher.release(offset, how, &policy);
    }

    /// Returns every leased message for immediate redelivery, without counting a failure.
    pub fn release_all(&mut self) {
        for offset in self.subscription.local.dispatcher.ids_within(&(0..u64::MAX)) {
            self.release(offset, Release::Free { delay_ms: 0 });
        }
    }

    /// Rolls back deliveries that did not reach their consumer.
    pub fn untake(&mut self, taken: &[LeasedMessage]) {
        if self.epoch.is_some() {
            self.subscription.local.dispatcher.untake(taken);
        }
    }

    /// Returns up to `max` messages that the leader must dead-letter or discard.
    #[must_use]
    pub fn doomed(&self, max: usize) -> Vec<PendingDeadLetter> {
        match self.epoch {
            Some(_) => self.subscription.local.dispatcher.doomed(max),
            None => Vec::new(),
        }
    }

    /// Returns up to `max` dead letters that no earlier call in this term has returned, oldest first.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn claim_dead_letters(&mut self, max: usize) -> Vec<u64> {
        self.subscription.local.dispatcher.claim_dead_letters(max)
    }

    /// Returns all dead letters in ascending order, claimed or not. They include those of earlier
    /// leaders, which this one knows only by their failures.
    pub fn all_dead_letters(&mut self) -> Vec<u64> {
        let Subscription { config, progress, local, .. } = &mut *self.subscription;
        let dispatcher = &mut local.dispatcher;
        for (id, progress) in &*progress {
            let is_deliverable = dispatcher.knows(*id) && dispatcher.dead_letter(*id).is_none();
            if is_deliverable && config.policy.is_exhausted(progress.failed) {
                dispatcher.withhold(*id);
            }
        }
        dispatcher.doomed_ids().collect()
    }

    /// Takes the unreported delivery progress of up to `max` messages.
    pub fn take_progress(&mut self, max: usize) -> Option<Delivered> {
        let epoch = self.epoch?;
        let generation = self.subscription.generation;
        let progress = self.subscription.local.dispatcher.take_progress(max, epoch);
        let passed = std::mem::take(&mut self.subscription.local.passed);
        let passed: Vec<_> = passed.iter().map(|range| (*range.start(), *range.end())).collect();
        let is_empty = progress.is_empty() && passed.is_empty();
        (!is_empty).then_some(Delivered { generation, progress, passed })
    }

    /// Requeues progress from [`Self::take_progress`] that failed to reach the log.
    pub fn report_again(&mut self, delivered: &Delivered) {
        if self.epoch.is_none() || delivered.generation != self.subscription.generation {
            return;
        }
        let local = &mut self.subscription.local;
        local.dispatcher.report_again(delivered.progress.iter().map(|(offset, _)| *offset));
        for (first, last) in &delivered.passed {
            local.passed.insert(*first, *last);
        }
    }

    /// Returns true if there is progress to report.
    #[must_use]
    pub fn has_progress(&self) -> bool {
        let local = &self.subscription.local;
        local.dispatcher.has_progress() || !local.passed.is_empty()
    }

    /// Advances the scan to the next unsettled, untracked message.
    fn next_fresh(&mut self) -> Option<u64> {
        if self.free_capacity() == 0 {
            return None;
        }
        loop {
            let scan = self.subscription.local.scan;
            let from = scan.max(self.offsets.earliest);
            let offset = if mutants::is(Mutant::SettledAgain) {
                from
            } else {
                self.subscription.unsettled(from, self.offsets)
            };
            if offset >= self.offsets.next {
                self.subscription.local.scan = scan.max(self.offsets.next);
                return None;
            }
            self.subscription.local.scan = offset + 1;
            if !self.subscription.local.dispatcher.knows(offset)
                && !self.subscription.local.parked.contains_key(&offset)
            {
                return Some(offset);
            }
        }
    }

    /// Returns the range to scan next: deferred messages of a key that has made progress, or else
    /// new ones.
    fn next_scan(&self) -> Option<Range<u64>> {
        let Subscription { local: LocalState { dispatcher, deferred, scan, .. }, settled, .. } =
            &*self.subscription;
        let key_quota = self.key_quota();
        // Wait until the key is at half its quota, because a rescan reads the log.
        let can_resume = |key: u64| {
            dispatcher.len_of(key) * 2 <= key_quota && !self.subscription.has_redriven_with_key(key)
        };
        let rescan =
            deferred.iter().filter(|(key, _)| can_resume(**key)).map(|(_, first)| *first).min();
        let new = (settled.len() < MAX_RANGES).then_some(*scan);
        let from = rescan.or(new)?.max(self.offsets.earliest);
        let to = self.offsets.advance(from, MAX_SCAN.min(self.free_capacity() as u64));
        (from < to).then_some(from..to)
    }

    /// Returns the number of further messages that can be tracked.
    fn free_capacity(&self) -> usize {
        let limit = MAX_OUTSTANDING + self.subscription.redriven().len();
        limit.saturating_sub(self.subscription.local.dispatcher.len())
    }

    /// Returns the number of messages that one key may have tracked.
    fn key_quota(&self) -> usize {
        (self.free_capacity() / KEY_QUOTA_DIVISOR).max(1)
    }
}
