//! One subscription's part in one partition: which messages are settled, and who holds the rest.
//!
//! Replicated are the settled offsets (a floor and ranges above it) and the progress of messages
//! that are delivered but not settled. Everything else, above all how far the leader has looked,
//! is the leader's own and starts again from the floor after a restart.
//!
//! **Invariant:** a settled offset is never handed out again, except after a seek.
//! **Invariant:** the leader tracks at most [`MAX_OUTSTANDING`] messages of the topic and
//! [`MAX_REDRIVEN`] redriven ones, and above the floor
//! there are at most so many settled ranges and [`MAX_RANGES`], so state stays small however long a
//! topic is. Where a compacted partition has gaps, those beside a settled message count as settled
//! too.
//!
//! A key that is held must not hold up others, however many of its messages follow. So of one key the
//! leader keeps only some in mind; the others are left in the log, and looked at again when the key
//! goes on.

mod extension;
mod leader;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::config::SubscriptionConfig;
use crate::dispatch::{Dispatcher, Progress, Spec};
use crate::ids::{Epoch, Name};
use crate::mutants::{self, Mutant};
use crate::partition::Offsets;
use crate::ranges::Ranges;

pub use extension::{DropCounters, MAX_REDRIVEN, RedrivenMessage};
pub(crate) use extension::{FIRST_REDRIVEN_ID, SubscriptionExtension};
pub use leader::{Fed, Pulled};

/// Most messages of one partition that a subscription has delivered, or looked at, and not
/// settled. Beyond it a pull answers nothing new until some are settled.
pub const MAX_OUTSTANDING: usize = 10_000;

/// With so many settled ranges nobody looks further: what is between them waits behind a held key.
pub const MAX_RANGES: usize = 100_000;

/// Where to begin, as it is logged: every leader resolves it the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// The oldest message that is there.
    Earliest,
    /// The next message.
    Latest,
    /// This offset, or the nearest one that is there.
    Offset(u64),
}

impl Position {
    /// The offset it means in a partition that holds `earliest..next`.
    #[must_use]
    pub fn resolve(self, earliest: u64, next: u64) -> u64 {
        match self {
            Self::Earliest => earliest,
            Self::Latest => next,
            Self::Offset(offset) => offset.clamp(earliest, next),
        }
    }
}

/// What later leaders must know of deliveries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    /// Of which position: see [`Subscription::generation`].
    pub generation: u32,
    /// Messages delivered and not settled.
    pub progress: Vec<(u64, Progress)>,
    /// First and last of offsets that the filter does not want.
    pub passed: Vec<(u64, u64)>,
}

/// Why messages are settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Why {
    /// A consumer is done with them.
    Acked,
    /// They are in the dead-letter queue.
    DeadLettered,
    /// They were delivered as often as they may be, and there is no dead-letter queue.
    Discarded,
}

/// Settles messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    /// Of which position: see [`Subscription::generation`].
    pub generation: u32,
    /// Why.
    pub why: Why,
    /// Offsets, each with the delivery that is settled.
    pub items: Vec<(u64, u32)>,
}

/// What became of one message of a [`Settle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleReply {
    /// It is settled.
    Settled,
    /// It was delivered again, or the subscription was moved, since that delivery.
    Late,
    /// It is settled already, or was never there.
    Unknown,
}

/// What has happened so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Messages settled by an ack.
    pub acked: u64,
    /// Deliveries that were not the first of their message.
    pub redelivered: u64,
    /// Messages moved to the dead-letter queue.
    pub dead_lettered: u64,
    /// Messages given up without one.
    pub discarded: u64,
}

/// See the module.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Subscription {
    name: Name,
    version: u64,
    config: SubscriptionConfig,
    generation: u32,
    floor: u64,
    settled: Ranges,
    /// How many offsets `settled` holds, gaps included.
    settled_above: u64,
    progress: BTreeMap<u64, Progress>,
    counters: Counters,
    /// Snapshot version 7 stores it after the state of the partition.
    #[serde(skip)]
    pub(crate) extension: SubscriptionExtension,
    #[serde(skip)]
    local: Local,
}

/// What only a leader has.
#[derive(Clone, Debug, Default)]
struct Local {
    dispatcher: Dispatcher,
    /// The first offset that was not looked at.
    scan: u64,
    /// Keys of which messages below `scan` were left in the log, each with the offset from which on
    /// they were.
    left: BTreeMap<u64, u64>,
    /// Offsets the filter does not want, not reported yet.
    passed: Ranges,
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
            local: Local { scan: start, ..Local::default() },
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

    /// Counts its seeks: a delivery of before a seek settles nothing after it.
    #[must_use]
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// Everything below it is settled.
    #[must_use]
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// What has happened so far.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The number of unsettled messages, including redriven ones.
    pub(crate) fn lag(&self, offsets: Offsets<'_>) -> u64 {
        let redriven = self.extension.redriven.len() as u64;
        if !offsets.has_gaps() {
            return (offsets.next - self.floor) - self.settled_above + redriven;
        }
        self.unsettled_in(0..offsets.next, |from, to| offsets.count(from, to)) + redriven
    }

    /// Whether this offset is settled.
    #[must_use]
    pub fn is_settled(&self, offset: u64) -> bool {
        offset < self.floor || self.settled.contains(offset)
    }

    /// Who holds what, as this leader knows it.
    #[must_use]
    pub fn dispatcher(&self) -> &Dispatcher {
        &self.local.dispatcher
    }

    pub(crate) fn configure(&mut self, version: u64, config: SubscriptionConfig) {
        // A leader may be behind the one before it.
        if version < self.version {
            return;
        }
        self.version = version;
        let relook = self.config.filter != config.filter
            || self.config.ordered_by_key != config.ordered_by_key;
        self.config = config;
        if relook {
            // What is held stays held; what was only looked at is looked at again.
            self.rebuild();
        }
    }

    pub(crate) fn apply_delivered(
        &mut self,
        delivered: &Delivered,
        own: Option<Epoch>,
        offsets: Offsets<'_>,
    ) {
        if delivered.generation != self.generation {
            return;
        }
        for (offset, progress) in &delivered.progress {
            if self.is_pending(*offset, offsets) {
                self.count_redelivery(*offset, progress.attempts);
                let progress = progress.following(self.progress.get(offset));
                if Some(progress.epoch) != own {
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
        let replies = settle.items.iter().map(|(offset, delivery)| {
            if settle.generation != self.generation && !mutants::is(Mutant::SeekIgnored) {
                return SettleReply::Late;
            }
            if !self.is_pending(*offset, offsets) {
                return SettleReply::Unknown;
            }
            if *delivery < self.attempts(*offset) && !mutants::is(Mutant::LateAckSettles) {
                return SettleReply::Late;
            }
            self.count_redelivery(*offset, *delivery);
            self.progress.remove(offset);
            self.local.dispatcher.forget(*offset);
            if *offset >= FIRST_REDRIVEN_ID {
                self.extension.redriven.remove(offset);
            } else {
                self.settle_all(*offset, *offset, offsets);
            }
            match settle.why {
                Why::Acked => self.counters.acked += 1,
                Why::DeadLettered => self.counters.dead_lettered += 1,
                Why::Discarded => self.counters.discarded += 1,
            }
            SettleReply::Settled
        });
        let replies = replies.collect();
        self.raise_floor(self.floor, offsets);
        replies
    }

    pub(crate) fn seek(&mut self, to: u64) {
        self.generation += 1;
        self.floor = to;
        self.settled = Ranges::default();
        self.settled_above = 0;
        self.progress.clear();
        self.rebuild();
    }

    /// Retention has dropped everything below the earliest message.
    pub(crate) fn drop_below(&mut self, offsets: Offsets<'_>) {
        let earliest = offsets.earliest;
        if earliest <= self.floor {
            return;
        }
        self.progress = self.progress.split_off(&earliest);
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

    /// One message is gone from a compacted partition, whoever holds it.
    pub(crate) fn drop_one(&mut self, offset: u64, offsets: Offsets<'_>) {
        if self.is_settled(offset) {
            return;
        }
        self.progress.remove(&offset);
        self.local.dispatcher.forget(offset);
        let (first, last) = offsets.with_gaps(offset, offset);
        // Else every message that goes between two settled ones would part them for good, whether these
        // are still there or went with it.
        if self.settled.meets(first.saturating_sub(1), last + 1) {
            self.settle_all(offset, offset, offsets);
        }
        self.raise_floor(self.floor, offsets);
    }

    /// Makes the leader's part from the replicated one.
    pub(crate) fn rebuild(&mut self) {
        self.local = Local { scan: self.floor, ..Local::default() };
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
        let known = self.attempts(offset).max(1);
        self.counters.redelivered += u64::from(attempts.saturating_sub(known));
    }

    fn settle_all(&mut self, first: u64, last: u64, offsets: Offsets<'_>) {
        let (first, last) = offsets.with_gaps(first, last);
        self.settled_above += self.settled.insert(first.max(self.floor), last);
    }

    /// Lifts the floor to `least`, and over what is settled or missing there.
    fn raise_floor(&mut self, least: u64, offsets: Offsets<'_>) {
        self.floor = self.unsettled(self.floor.max(least), offsets);
        self.settled_above -= self.settled.remove_below(self.floor);
        self.local.scan = self.local.scan.max(self.floor);
    }

    /// The first message from this offset on that is not settled, or the end.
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

impl Local {
    fn restore(&mut self, offset: u64, progress: &Progress) {
        let spec = Spec { group: progress.group, ..Spec::default() };
        self.dispatcher.restore(offset, spec, progress);
    }
}
