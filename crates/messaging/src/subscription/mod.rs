//! The state of one subscription in one partition: its acked offsets and in-flight messages.
//!
//! The settled offsets (a floor and ranges above it) and the progress of unsettled deliveries are
//! replicated. The rest, notably the scan position, is local to the leader and restarts from the
//! floor.
//!
//! To avoid head-of-line blocking by one key, the leader tracks only a limited number of messages
//! per key. It defers the others and rescans the log for them when the key makes progress.
//!
//! **Invariant:** a settled offset is never redelivered, except after a seek.
//!
//! **Invariant:** the state is bounded regardless of the topic's length. The leader tracks at most
//! [`MAX_OUTSTANDING`] messages of the topic and [`MAX_REDRIVEN`] redriven ones, and the number of
//! settled ranges exceeds [`MAX_RANGES`] by no more than that. Compaction gaps next to a settled
//! message count as settled.

mod extension;
pub(crate) mod leader;
mod parking;

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::config::SubscriptionConfig;
use crate::dispatch::{Dispatcher, Progress, Spec, is_superseded};
use crate::ids::{Epoch, Name};
use crate::mutants::{self, Mutant};
use crate::offset_index::offsets::Offsets;
use crate::ranges::Ranges;

pub use extension::{DropCounters, MAX_REDRIVEN, RedrivenMessage};
pub(crate) use extension::{FIRST_REDRIVEN_ID, SubscriptionExtension};
pub use leader::{Pulled, ScannedMessage};

/// Maximum number of unsettled messages that a subscription tracks per partition. At the limit, a
/// pull returns no new messages.
pub const MAX_OUTSTANDING: usize = 10_000;

/// Number of settled ranges at which the scan pauses. The gaps between them are messages of blocked
/// keys.
pub const MAX_RANGES: usize = 100_000;

/// A start or seek position in a command. Every replica resolves it identically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// The oldest retained message.
    Earliest,
    /// The next message.
    Latest,
    /// This offset, clamped to the retained range.
    Offset(u64),
}

impl Position {
    /// Returns the offset in a partition that holds `earliest..next`.
    #[must_use]
    pub fn resolve(self, earliest: u64, next: u64) -> u64 {
        match self {
            Self::Earliest => earliest,
            Self::Latest => next,
            Self::Offset(offset) => offset.clamp(earliest, next),
        }
    }
}

/// A delivery progress report for later leaders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    /// The [generation](Subscription::generation) to which it applies.
    pub generation: u32,
    /// Messages delivered and not settled.
    pub progress: Vec<(u64, Progress)>,
    /// Inclusive ranges of offsets that the filter rejected.
    pub passed: Vec<(u64, u64)>,
}

/// The reason for settling messages of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleReason {
    /// A consumer acked them.
    Acked,
    /// They are in the dead-letter queue.
    DeadLettered,
    /// They ran out of deliveries, and there is no dead-letter queue.
    Discarded,
}

/// Settles messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    /// The [generation](Subscription::generation) to which it applies.
    pub generation: u32,
    /// The reason.
    pub why: SettleReason,
    /// The offset and delivery number of each message.
    pub items: Vec<(u64, u32)>,
}

/// The result for one message of a [`Settle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleReply {
    /// It is settled.
    Settled,
    /// A redelivery or a seek has happened since that delivery.
    Late,
    /// It is already settled, or never existed.
    Unknown,
}

/// The lifetime counters of a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Messages settled by an ack.
    pub acked: u64,
    /// Deliveries that were not the first of their message.
    pub redelivered: u64,
    /// Messages moved to the dead-letter queue.
    pub dead_lettered: u64,
    /// Messages that ran out of deliveries without a dead-letter queue.
    pub discarded: u64,
}

/// A subscription's state in one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Subscription {
    name: Name,
    version: u64,
    config: SubscriptionConfig,
    generation: u32,
    floor: u64,
    settled: Ranges,
    /// The number of offsets in `settled`, including gaps.
    settled_above: u64,
    progress: BTreeMap<u64, Progress>,
    counters: Counters,
    /// Snapshot version 7 stores it after the state of the partition.
    #[serde(skip)]
    pub(crate) extension: SubscriptionExtension,
    #[serde(skip)]
    local: LocalState,
}

/// The unreplicated state.
#[derive(Clone, Debug, Default)]
struct LocalState {
    dispatcher: Dispatcher,
    /// The first offset not scanned yet.
    scan: u64,
    /// The first deferred offset of each key that has untracked messages below `scan`.
    deferred: BTreeMap<u64, u64>,
    /// Offsets that the filter rejected and that are not reported yet.
    passed: Ranges,
    /// The delivery state of the [parked](parking) messages.
    parked: BTreeMap<u64, Progress>,
}

impl Subscription {
    pub(crate) fn new(name: Name, version: u64, config: SubscriptionConfig, start: u64) -> Self {
        Self {
            name,
            version,
            config,
            generation: 0,
            floor: start,
            settled: Ranges::default(),
            settled_above: 0,
            progress: BTreeMap::new(),
            counters: Counters::default(),
            extension: SubscriptionExtension::default(),
            local: LocalState { scan: start, ..LocalState::default() },
        }
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// The catalog's version of its settings.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Its settings.
    #[must_use]
    pub fn config(&self) -> &SubscriptionConfig {
        &self.config
    }

    /// The number of seeks. An ack from an earlier generation is rejected.
    #[must_use]
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// The offset below which everything is settled.
    #[must_use]
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the lifetime counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The number of unsettled messages, including redriven ones.
    pub(crate) fn lag(&self, offsets: Offsets<'_>) -> u64 {
        let redriven = self.extension.redriven.len() as u64;
        if !offsets.has_gaps() {
            // A seek can put the floor behind an open transaction.
            return offsets.next.saturating_sub(self.floor) - self.settled_above + redriven;
        }
        self.unsettled_in(0..offsets.next, |from, to| offsets.count(from, to)) + redriven
    }

    /// Returns true if `offset` is settled.
    #[must_use]
    pub fn is_settled(&self, offset: u64) -> bool {
        offset < self.floor || self.settled.contains(offset)
    }

    /// The local delivery state.
    #[must_use]
    pub fn dispatcher(&self) -> &Dispatcher {
        &self.local.dispatcher
    }

    pub(crate) fn configure(&mut self, version: u64, config: SubscriptionConfig) {
        // Ignore stale settings from a leader whose catalog lags.
        if version < self.version {
            return;
        }
        self.version = version;
        let needs_rescan = self.config.filter != config.filter
            || self.config.ordered_by_key != config.ordered_by_key;
        self.config = config;
        if needs_rescan {
            // Reported leases stay valid; all other messages are scanned again.
            self.rebuild();
        }
    }

    pub(crate) fn apply_delivered(
        &mut self,
        delivered: &Delivered,
        own_epoch: Option<Epoch>,
        offsets: Offsets<'_>,
    ) {
        if delivered.generation != self.generation {
            return;
        }
        for (offset, progress) in &delivered.progress {
            if self.is_pending(*offset, offsets) {
                self.count_redelivery(*offset, progress.attempts);
                let progress = progress.following(self.progress.get(offset));
                // The leader that wrote the report already has this progress in its dispatcher.
                if Some(progress.epoch) != own_epoch {
                    self.local.restore(*offset, &progress);
                }
                self.progress.insert(*offset, progress);
            }
        }
        for (first, last) in &delivered.passed {
            let first = self.floor.max(*first);
            if first <= *last {
                self.settle_all(first, *last, offsets);
            }
        }
        self.raise_floor(self.floor, offsets);
    }

    pub(crate) fn apply_settle(
        &mut self,
        settle: &Settle,
        offsets: Offsets<'_>,
    ) -> Vec<SettleReply> {
        let ignores_seeks = mutants::is(Mutant::SeekIgnored);
        let precedes_seek = settle.generation != self.generation && !ignores_seeks;
        let mut replies = Vec::with_capacity(settle.items.len());
        for (offset, delivery) in &settle.items {
            let reply = if precedes_seek {
                SettleReply::Late
            } else {
                self.settle_one(settle.why, *offset, *delivery, offsets)
            };
            replies.push(reply);
        }
        self.raise_floor(self.floor, offsets);
        replies
    }

    /// Settles and counts a message, unless it was delivered again after `delivery`.
    fn settle_one(
        &mut self,
        reason: SettleReason,
        offset: u64,
        delivery: u32,
        offsets: Offsets<'_>,
    ) -> SettleReply {
        if !self.is_pending(offset, offsets) {
            return SettleReply::Unknown;
        }
        if is_superseded(delivery, self.attempts(offset)) {
            return SettleReply::Late;
        }
        self.count_redelivery(offset, delivery);
        self.progress.remove(&offset);
        self.local.forget(offset);
        if offset >= FIRST_REDRIVEN_ID {
            self.extension.remove_redriven(offset);
        } else {
            self.settle_all(offset, offset, offsets);
        }
        match reason {
            SettleReason::Acked => self.counters.acked += 1,
            SettleReason::DeadLettered => self.counters.dead_lettered += 1,
            SettleReason::Discarded => self.counters.discarded += 1,
        }
        SettleReply::Settled
    }

    pub(crate) fn seek(&mut self, to: u64) {
        self.generation += 1;
        self.floor = to;
        self.settled = Ranges::default();
        self.settled_above = 0;
        self.progress.clear();
        self.rebuild();
    }

    /// Forgets the messages that retention has removed.
    pub(crate) fn drop_below(&mut self, offsets: Offsets<'_>) {
        let earliest = offsets.earliest;
        if earliest <= self.floor {
            return;
        }
        self.progress = self.progress.split_off(&earliest);
        self.local.parked = self.local.parked.split_off(&earliest);
        self.local.dispatcher.forget_below(earliest);
        self.raise_floor(earliest, offsets);
    }

    /// Forgets the messages that retention or compaction has removed since this clone was made,
    /// and lifts the floor over offsets that have no message.
    pub(crate) fn drop_missing(&mut self, offsets: Offsets<'_>) {
        let exists = |offset: u64| offset >= offsets.earliest && offsets.has(offset);
        self.progress.retain(|id, _| *id >= FIRST_REDRIVEN_ID || exists(*id));
        self.raise_floor(offsets.earliest, offsets);
    }

    /// Lifts the floor over the offsets that the end of a transaction has made absent. None of them
    /// was ever delivered.
    pub(crate) fn skip_absent(&mut self, offsets: Offsets<'_>) {
        self.raise_floor(self.floor, offsets);
    }

    /// Forgets a message that compaction has removed, even if it is in flight.
    pub(crate) fn drop_one(&mut self, offset: u64, offsets: Offsets<'_>) {
        self.progress.remove(&offset);
        self.local.forget(offset);
        // The removal of its neighbor may have settled the whole gap.
        if self.is_settled(offset) {
            return;
        }
        let (first, last) = offsets.with_gaps(offset, offset);
        // Merge the gap with adjacent settled ranges, which would otherwise stay separate forever.
        if self.settled.meets(first.saturating_sub(1), last + 1) {
            self.settle_all(offset, offset, offsets);
        }
        self.raise_floor(self.floor, offsets);
    }

    /// Forgets the messages in `range` that the cleaner has removed, even if they are in flight.
    pub(crate) fn drop_absent(&mut self, range: Range<u64>, offsets: Offsets<'_>) {
        if range.end <= self.floor {
            return;
        }
        self.progress.extract_if(range.clone(), |offset, _| !offsets.has(*offset)).for_each(drop);
        self.local
            .parked
            .extract_if(range.clone(), |offset, _| !offsets.has(*offset))
            .for_each(drop);
        for offset in self.local.dispatcher.ids_within(&range) {
            if !offsets.has(offset) {
                self.local.dispatcher.forget(offset);
            }
        }
        // Merge the new gaps with adjacent settled ranges, which would otherwise stay separate.
        let settled: Vec<_> =
            self.settled.within(range.start.saturating_sub(1), range.end).collect();
        for part in settled {
            self.settle_all(*part.start(), *part.end(), offsets);
        }
        self.raise_floor(offsets.earliest, offsets);
    }

    /// Rebuilds the unreplicated state from the replicated state.
    pub(crate) fn rebuild(&mut self) {
        self.local = LocalState { scan: self.floor, ..LocalState::default() };
        for (offset, progress) in &self.progress {
            self.local.restore(*offset, progress);
        }
        for (id, message) in &self.extension.redriven {
            if !self.progress.contains_key(id) {
                self.local.dispatcher.add(*id, message.spec(self.config.ordered_by_key));
            }
        }
    }

    fn attempts(&self, offset: u64) -> u32 {
        self.progress.get(&offset).map_or(0, |progress| progress.attempts)
    }

    fn count_redelivery(&mut self, offset: u64, attempts: u32) {
        let previous = self.attempts(offset).max(1);
        self.counters.redelivered += u64::from(attempts.saturating_sub(previous));
    }

    fn settle_all(&mut self, first: u64, last: u64, offsets: Offsets<'_>) {
        let (first, last) = offsets.with_gaps(first, last);
        self.settled_above += self.settled.insert(first.max(self.floor), last);
    }

    /// Raises the floor to the first unsettled message at or after `least`.
    fn raise_floor(&mut self, least: u64, offsets: Offsets<'_>) {
        self.floor = self.unsettled(self.floor.max(least), offsets);
        self.settled_above -= self.settled.remove_below(self.floor);
        self.local.scan = self.local.scan.max(self.floor);
    }

    /// Returns the first unsettled message at or after `from`, or the end offset.
    fn unsettled(&self, mut from: u64, offsets: Offsets<'_>) -> u64 {
        loop {
            let offset = offsets.at_or_after(self.settled.first_gap(from));
            if offset == from {
                return offset;
            }
            from = offset;
        }
    }
}

impl LocalState {
    fn forget(&mut self, offset: u64) {
        self.dispatcher.forget(offset);
        self.parked.remove(&offset);
    }

    fn restore(&mut self, offset: u64, progress: &Progress) {
        let spec = Spec { group: progress.group, ..Spec::default() };
        self.dispatcher.restore(offset, spec, progress);
    }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Fed, SubscriptionWhy as Why};
