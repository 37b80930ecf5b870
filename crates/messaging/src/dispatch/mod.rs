//! The delivery engine of queues and subscriptions: leases, redelivery, priorities and FIFO message
//! groups.
//!
//! This state is *not* replicated. Only the leader delivers, and a delivery must not wait for the
//! disk. Delivery counts and lease deadlines reach later leaders asynchronously, in batches from
//! [`Dispatcher::take_progress`].
//!
//! A message is identified by a number: its id in a queue, or its offset in a subscription. Lower
//! numbers are delivered first.
//!
//! Most messages of a long queue are *plain*: ready, never delivered, without a group or a TTL. A
//! plain message costs one bit in the ready set of its priority.
//!
//! **Invariant:** a message is in exactly one `State`, and only in the index of that state.
//!
//! **Invariant:** a message is in `tracked` if and only if it is not plain.
//!
//! **Invariant:** only the first message of a group is ready or delayed. The others are blocked,
//! leased in the same batch or pipeline, or awaiting dead-lettering.
//!
//! **Invariant:** a message is not delivered before `spec.due`, even if it was blocked.

mod blocked;
mod condemn;
mod deliver;
mod group;
mod lease;
mod ownership;
mod pipeline;
mod ready;
mod weighted;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::config::Policy;
use crate::ids::{Epoch, Millis};
use crate::mutants::{self, Mutant};

pub use deliver::{LeasedMessage, PerGroup};
pub use lease::{ActiveLease, PendingDeadLetter, Release, Verdict};
pub(crate) use ownership::RECLAIM_MS;
pub(crate) use pipeline::Rank;
pub use pipeline::pipelined_group;
pub use ready::Depth;
pub(crate) use weighted::HIGH_PRIORITY;

/// Number of priority levels.
pub const LEVELS: usize = 32;
/// Maximum duration of a lease, including extensions: 7 days.
pub const MAX_HOLD_MS: Millis = 7 * 86_400_000;
/// Longest [`Release::Failed::reason`], in bytes: it is kept in memory.
pub const MAX_REASON_BYTES: usize = 256;

/// The delivery attributes of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spec {
    /// The priority, below [`LEVELS`]. Higher is delivered first.
    pub priority: u8,
    /// The message group, within which [`Dispatcher::take`] preserves order.
    pub group: Option<u64>,
    /// The earliest delivery time; 0 means immediately.
    pub due: Millis,
    /// The expiry time; 0 means never.
    pub expires: Millis,
}

impl Spec {
    fn is_expired(&self, now: Millis) -> bool {
        self.expires > 0 && self.expires <= now
    }
}

/// The replicated delivery state of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of deliveries.
    pub attempts: u32,
    /// The number of deliveries that were nacked or timed out.
    pub failed: u32,
    /// The epoch of the leader that last delivered it.
    pub epoch: Epoch,
    /// The lease deadline if `held`, or else the earliest redelivery time.
    pub until: Millis,
    /// True if the message is leased.
    pub held: bool,
    /// The time of the first delivery.
    pub first_ms: Millis,
    /// The start of the current lease, or 0 if there is none.
    pub since_ms: Millis,
    /// The reason given with the last nack.
    pub reason: Option<Box<str>>,
    /// The message group, for subscriptions, which store it nowhere else.
    pub group: Option<u64>,
}

/// The operation needs the leader, which alone delivers messages and tracks leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this broker is not the leader")]
pub struct NotLeading;

/// The reason why a message is dead-lettered or discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// It failed `max_deliveries` times.
    MaxDeliveries,
    /// Its TTL ended.
    Expired,
}

impl Reason {
    /// Returns the name that the API uses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::MaxDeliveries => "max-deliveries",
            Self::Expired => "expired",
        }
    }
}

/// Returns true if `delivery` was superseded by a reported redelivery, so it must not settle.
pub(crate) fn is_superseded(delivery: u32, reported_attempts: u32) -> bool {
    if mutants::is(Mutant::LateAckSettles) {
        return false;
    }
    delivery < reported_attempts
}

impl Progress {
    /// Merges this report with the `previous` one. Counts never decrease, even if the report is
    /// stale.
    #[must_use]
    pub fn following(&self, previous: Option<&Self>) -> Self {
        let Some(previous) = previous else { return self.clone() };
        let first_ms = if previous.first_ms == 0 { self.first_ms } else { previous.first_ms };
        if mutants::is(Mutant::AttemptsGoBack) {
            return self.clone();
        }
        Self {
            attempts: previous.attempts.max(self.attempts),
            failed: previous.failed.max(self.failed),
            first_ms,
            ..self.clone()
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Deliverable now. Indexed in `ready`.
    Ready,
    /// Deliverable at `due`. Indexed in `timers`.
    Delayed { due: Millis },
    /// In flight or reserved. Indexed in `timers`.
    Leased { until: Millis, epoch: Epoch, since: Millis },
    /// Blocked by an earlier message of its group. Indexed in `blocked`.
    Blocked,
    /// Waiting for its removal to be replicated. Indexed in `doomed`.
    DeadLettering(Reason),
}

#[derive(Clone, Copy, Debug)]
struct Tracked {
    spec: Spec,
    attempts: u32,
    failed: u32,
    first_ms: Millis,
    /// True if this value of `attempts` was reported and may have been replicated.
    reported: bool,
    state: State,
}

impl Tracked {
    /// Returns the implicit state of a plain message.
    fn plain(priority: u8) -> Self {
        let spec = Spec { priority, ..Spec::default() };
        Self { spec, attempts: 0, failed: 0, first_ms: 0, reported: false, state: State::Ready }
    }

    /// Returns true if the priority alone describes the message. A past due time is irrelevant.
    fn is_plain(&self) -> bool {
        let Self { spec, attempts, state, .. } = self;
        *state == State::Ready && *attempts == 0 && spec.group.is_none() && spec.expires == 0
    }
}

/// Tracks the delivery state of all messages of a queue or subscription.
#[derive(Clone, Debug, Default)]
pub struct Dispatcher {
    tracked: BTreeMap<u64, Tracked>,
    /// The number of messages, including plain ones.
    len: usize,
    ready: ready::Ready,
    /// Present only if the priorities are weighted.
    turn: Option<weighted::Turn>,
    /// The time and message id of each delay and lease deadline.
    timers: BTreeSet<(Millis, u64)>,
    /// The expiry time and id of each message that has a TTL.
    expiries: BTreeSet<(Millis, u64)>,
    is_expiry_suspended: bool,
    groups: group::Groups,
    blocked: blocked::BlockedIndex,
    followers: BTreeSet<Rank>,
    doomed: BTreeMap<u64, Reason>,
    /// The dead letters that the leader has not started to move.
    unclaimed: BTreeSet<u64>,
    /// The dead letters that the log does not show as such.
    unlogged: BTreeSet<u64>,
    /// The latest nack reason of each message.
    reasons: BTreeMap<u64, Box<str>>,
    /// Messages with progress to report.
    unreported: BTreeSet<u64>,
    /// Messages whose local state may differ from the replicated state.
    diverged: BTreeSet<u64>,
    ownership: ownership::Ownership,
    now: Millis,
}

impl Dispatcher {
    /// Adds a message that has never been delivered.
    pub fn add(&mut self, id: u64, spec: Spec) {
        let message = Tracked { spec, ..Tracked::plain(spec.priority) };
        if message.is_plain() && spec.due <= self.now {
            self.len += 1;
            self.ready.insert(spec.priority, id);
            self.ready.count(&message, 1);
        } else {
            self.insert(id, Tracked { state: State::Blocked, ..message });
        }
    }

    /// Adds or replaces a message with its replicated progress.
    pub fn restore(&mut self, id: u64, spec: Spec, progress: &Progress) {
        self.forget(id);
        let due = if progress.held { 0 } else { progress.until };
        let spec = Spec { due: spec.due.max(due), ..spec };
        let Progress { attempts, failed, first_ms, until, epoch, .. } = *progress;
        self.insert(
            id,
            Tracked { spec, attempts, failed, first_ms, reported: true, state: State::Blocked },
        );
        if let Some(reason) = &progress.reason {
            self.reasons.insert(id, reason.clone());
        }
        let forgets_leases = mutants::is(Mutant::HoldersForgotten);
        if progress.held && !forgets_leases {
            self.enter(id, State::Leased { until, epoch, since: progress.since_ms });
            if until == ownership::OWNED {
                self.ownership.await_owner(id);
            }
        }
    }

    /// Stops reporting after a loss of leadership. Returns the messages whose local state may
    /// differ from the replicated state; the caller must [`put`](Self::put) each of them.
    pub fn disown(&mut self) -> BTreeSet<u64> {
        self.unreported.clear();
        std::mem::take(&mut self.diverged)
    }

    /// Resets a message to its replicated state.
    pub fn put(&mut self, id: u64, spec: Spec, progress: Option<&Progress>) {
        match progress {
            Some(progress) => self.restore(id, spec, progress),
            None => {
                self.forget(id);
                self.add(id, spec);
            }
        }
    }

    /// Removes a message and unblocks the next one of its group.
    pub fn forget(&mut self, id: u64) {
        let Some(message) = self.lookup(id) else { return };
        self.leave(id, &message);
        self.tracked.remove(&id);
        self.ownership.end(id);
        self.len -= 1;
        self.unreported.remove(&id);
        self.diverged.remove(&id);
        self.reasons.remove(&id);
        if message.spec.expires > 0 {
            self.expiries.remove(&(message.spec.expires, id));
        }
        if let Some(group) = message.spec.group
            && let Some(next) = self.groups.remove(group, id)
        {
            self.unblock(next);
        }
        self.review_followers(id, &message);
    }

    /// Removes every message below `id`.
    pub fn forget_below(&mut self, id: u64) {
        while let Some((&first, _)) = self.tracked.range(..id).next() {
            self.forget(first);
        }
        while let Some(first) = self.ready.below(id) {
            self.forget(first);
        }
    }

    /// Returns the messages among `ids`, in no particular order.
    pub(crate) fn ids_within(&self, ids: &std::ops::Range<u64>) -> Vec<u64> {
        let ready = self.ready.iter().map(|(_, id)| id).filter(|id| ids.contains(id));
        self.tracked.range(ids.clone()).map(|(id, _)| *id).chain(ready).collect()
    }

    /// Removes all messages.
    pub fn clear(&mut self) {
        let now = self.now;
        let mut ownership = std::mem::take(&mut self.ownership);
        ownership.end_all();
        let is_expiry_suspended = self.is_expiry_suspended;
        let turn = self.turn;
        *self = Self { turn, is_expiry_suspended, ownership, now, ..Self::default() };
    }

    pub(crate) const fn is_expiry_suspended(&self) -> bool {
        self.is_expiry_suspended
    }

    /// Stops or continues the expiry of messages.
    pub(crate) fn set_expiry_suspended(&mut self, is_suspended: bool) {
        self.is_expiry_suspended = is_suspended;
        // A message that expired during its lease has no timer, and may have been requeued since.
        for (id, message) in &self.tracked {
            if message.spec.expires > 0 {
                self.expiries.insert((message.spec.expires, *id));
            }
        }
    }

    /// Returns the time with which expiry times are compared at `now`. No message has expired at 0.
    const fn expiry_time(&self, now: Millis) -> Millis {
        if self.is_expiry_suspended { 0 } else { now }
    }

    /// Advances the clock: delayed messages become ready, leases time out, and messages expire. A
    /// timeout counts as a failure only for a lease of the epoch `own`.
    pub fn advance(&mut self, now: Millis, policy: &Policy, own: Epoch) {
        self.now = self.now.max(now);
        self.blocked.advance(self.now);
        while let Some(&(at, id)) = self.timers.first()
            && at <= self.now
        {
            match self.tracked[&id].state {
                State::Leased { epoch: lease::RESERVATION, .. } => self.unreserve(id),
                State::Leased { until: ownership::OWNED, .. } if self.ownership.is_awaited(id) => {
                    self.await_owner(id, self.now.saturating_add(RECLAIM_MS));
                }
                // Neither a missing claim nor a slow commit is a failure of the message.
                State::Leased { .. } if self.ownership.is_awaited(id) => self.put_back(id, 0),
                State::Leased { epoch, .. } if epoch == own => self.fail(id, None, policy),
                // The consumer may have released the message to the previous leader.
                State::Leased { .. } => {
                    let failed = self.tracked[&id].failed.saturating_add(1);
                    self.put_back(id, policy.backoff.after(id, failed));
                }
                _ => self.enter(id, State::Ready),
            }
        }
        while let Some(&(at, id)) = self.expiries.first()
            && at <= self.expiry_time(self.now)
        {
            self.expiries.pop_first();
            // A leased message can still be acked. `put_back` checks the expiry again.
            let is_queued =
                !matches!(self.tracked[&id].state, State::Leased { .. } | State::DeadLettering(_));
            let ignores_expiry = mutants::is(Mutant::ExpiredGoes);
            if is_queued && !ignores_expiry {
                self.enter(id, State::DeadLettering(Reason::Expired));
            }
        }
    }

    /// Returns the next time at which [`Self::advance`] has work to do.
    #[must_use]
    pub fn next_due(&self) -> Option<Millis> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let expiry = self.expiries.first().map(|(at, _)| *at).filter(|_| !self.is_expiry_suspended);
        timer.into_iter().chain(expiry).chain(self.blocked.next_due()).min()
    }

    /// Returns the time at which the first delayed message becomes ready.
    #[must_use]
    pub fn next_waiting(&self) -> Option<Millis> {
        let waits = |id: &u64| matches!(self.tracked[id].state, State::Delayed { .. });
        self.timers.iter().find(|(_, id)| waits(id)).map(|(at, _)| *at)
    }

    /// Returns the number of messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there are no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns true if the dispatcher contains this message.
    #[must_use]
    pub fn knows(&self, id: u64) -> bool {
        self.lookup(id).is_some()
    }

    /// Returns the number of messages that have a group, a delay, a TTL or a delivery.
    pub(crate) fn tracked_count(&self) -> usize {
        self.tracked.len()
    }

    pub(crate) fn group_count(&self) -> usize {
        self.groups.count()
    }

    /// Returns the number of messages in `group`.
    #[must_use]
    pub fn len_of(&self, group: u64) -> usize {
        self.groups.len(group)
    }

    /// Returns the highest id in `group`.
    pub(crate) fn last_of(&self, group: u64) -> Option<u64> {
        self.groups.last(group)
    }

    /// Returns the delivery count of a message.
    #[must_use]
    pub fn attempts(&self, id: u64) -> u32 {
        self.tracked.get(&id).map_or(0, |message| message.attempts)
    }

    /// Returns the time of a message's first delivery, or 0 if there was none.
    #[must_use]
    pub fn first_ms(&self, id: u64) -> Millis {
        self.tracked.get(&id).map_or(0, |message| message.first_ms)
    }

    /// Takes the unreported progress of up to `max` messages. Settled messages need no report, so a
    /// fast consumer causes none.
    pub fn take_progress(&mut self, max: usize, epoch: Epoch) -> Vec<(u64, Progress)> {
        let mut batch = Vec::new();
        while batch.len() < max
            && let Some(id) = self.unreported.pop_first()
        {
            batch.push((id, self.progress(id, epoch)));
            if let Some(message) = self.tracked.get_mut(&id) {
                message.reported = true;
            }
        }
        batch
    }

    /// Marks messages as unreported again after their report failed to reach the log.
    pub fn report_again(&mut self, ids: impl Iterator<Item = u64>) {
        for id in ids {
            if self.knows(id) {
                self.report(id);
            }
        }
    }

    /// Returns true if there is progress to report.
    #[must_use]
    pub fn has_progress(&self) -> bool {
        !self.unreported.is_empty()
    }

    fn report(&mut self, id: u64) {
        self.unreported.insert(id);
        self.diverged.insert(id);
    }

    pub(crate) fn progress(&self, id: u64, epoch: Epoch) -> Progress {
        let message = self.lookup(id).expect("a reported message is tracked");
        let Tracked { attempts, failed, first_ms, .. } = message;
        let reason = self.reasons.get(&id).cloned();
        let group = message.spec.group;
        let unleased = Progress {
            attempts,
            failed,
            epoch,
            until: 0,
            held: false,
            first_ms,
            since_ms: 0,
            reason,
            group,
        };
        match message.state {
            State::Leased { .. } if self.is_assigned(id) => unleased,
            State::Leased { since, .. } if self.ownership.contains(id) => {
                Progress { held: true, until: ownership::OWNED, since_ms: since, ..unleased }
            }
            State::Leased { until, epoch, since } => {
                Progress { held: true, until, epoch, since_ms: since, ..unleased }
            }
            State::Delayed { .. } | State::Blocked => {
                Progress { until: message.spec.due, ..unleased }
            }
            State::Ready | State::DeadLettering(_) => unleased,
        }
    }

    fn lookup(&self, id: u64) -> Option<Tracked> {
        let plain = || self.ready.priority(id).map(Tracked::plain);
        self.tracked.get(&id).copied().or_else(plain)
    }

    fn insert(&mut self, id: u64, message: Tracked) {
        self.len += 1;
        self.tracked.insert(id, message);
        self.ready.count(&message, 1);
        if message.spec.expires > 0 {
            self.expiries.insert((message.spec.expires, id));
        }
        let Some(group) = message.spec.group else { return self.unblock(id) };
        let insertion = self.groups.insert(group, id);
        self.blocked.insert(id, &message.spec, self.now);
        self.review_followers(id, &message);
        if insertion.first {
            self.unblock(id);
        }
        // Only a replay inserts an earlier message after a later one.
        if let Some(overtaken) = insertion.overtaken
            && matches!(self.tracked[&overtaken].state, State::Ready | State::Delayed { .. })
        {
            self.enter(overtaken, State::Blocked);
        }
    }

    /// Makes a blocked message ready, or delayed if it is not due.
    fn unblock(&mut self, id: u64) {
        let due = self.tracked[&id].spec.due;
        if self.tracked[&id].state == State::Blocked {
            let ignores_delay = mutants::is(Mutant::DelayIgnored);
            let ready = due <= self.now || ignores_delay;
            self.enter(id, if ready { State::Ready } else { State::Delayed { due } });
        }
    }

    /// Moves a message to `state` and updates the indexes. All transitions go through here.
    fn enter(&mut self, id: u64, state: State) {
        let message = self.lookup(id).expect("a message that changes state is tracked");
        self.leave(id, &message);
        if matches!(message.state, State::Leased { .. }) && !matches!(state, State::Leased { .. }) {
            self.ownership.end(id);
        }
        if let Some(turn) = &mut self.turn
            && message.state == State::Ready
            && message.attempts == 0
        {
            *turn = turn.next();
        }
        let message = Tracked { state, ..message };
        match state {
            State::Ready => self.ready.insert(message.spec.priority, id),
            State::Delayed { due: at } | State::Leased { until: at, .. } => {
                self.timers.insert((at, id));
            }
            State::DeadLettering(reason) => {
                self.doomed.insert(id, reason);
                self.unclaimed.insert(id);
                self.unlogged.insert(id);
            }
            State::Blocked => self.blocked.insert(id, &message.spec, self.now),
        }
        self.ready.count(&message, 1);
        if message.is_plain() {
            self.tracked.remove(&id);
        } else {
            self.tracked.insert(id, message);
        }
        self.review_followers(id, &message);
    }

    /// Removes a message from the index of its current state.
    fn leave(&mut self, id: u64, message: &Tracked) {
        match message.state {
            State::Ready => self.ready.remove(message.spec.priority, id),
            State::Delayed { due: at } | State::Leased { until: at, .. } => {
                self.timers.remove(&(at, id));
            }
            State::DeadLettering(_) => {
                self.doomed.remove(&id);
                self.unclaimed.remove(&id);
                self.unlogged.remove(&id);
            }
            State::Blocked => {
                self.blocked.remove(id, &message.spec);
                self.followers.remove(&message.rank(id));
            }
        }
        self.ready.count(message, -1);
    }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Doomed, Held, Taken};

#[cfg(test)]
mod tests;
