//! Simulated time, and node clocks that each have an offset and a drift.

use std::collections::BTreeMap;

use replication::consistency::LagClock;
use replication::wire::{FromPrimary, Stamp};
use replication::{Epoch, Index};
use sim::Rng;

/// Exceeds the drift of a typical quartz oscillator.
const DRIFT_MAX_PPM: u64 = 50;

/// The true simulation time in milliseconds, which no node can read.
pub(crate) struct Time {
    pub(crate) now_ms: u64,
    /// For each epoch: the times at which its primary's log grew, with the new last index.
    lengths: BTreeMap<Epoch, Vec<(u64, Index)>>,
}

impl Time {
    pub(crate) const fn new() -> Self {
        Self { now_ms: 1000, lengths: BTreeMap::new() }
    }

    pub(crate) fn advance(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    pub(crate) fn note(&mut self, epoch: Epoch, last: Index) {
        let lengths = self.lengths.entry(epoch).or_default();
        if lengths.last().is_none_or(|(_, known)| *known < last) {
            lengths.push((self.now_ms, last));
        }
    }

    /// Returns the last index of an epoch's log at `at_ms`.
    pub(crate) fn length(&self, epoch: Epoch, at_ms: u64) -> Index {
        let lengths = self.lengths.get(&epoch).map_or(&[][..], Vec::as_slice);
        let past = lengths.partition_point(|(since, _)| *since <= at_ms);
        past.checked_sub(1).map_or(Index::ZERO, |newest| lengths[newest].1)
    }
}

/// A node's clock and its lag estimator.
pub(crate) struct Clock {
    ahead_ms: u64,
    drift_ppm: u64,
    pub(crate) lag: LagClock,
    /// The epoch of the primary whose stamps `lag` holds.
    pub(crate) epoch: Epoch,
    /// The shortest network delay of a stamp. A replica cannot distinguish it from clock offset.
    pub(crate) min_delay_ms: u64,
}

impl Clock {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        Self {
            ahead_ms: rng.range(0..1_000_000),
            drift_ppm: rng.range(0..2 * DRIFT_MAX_PPM),
            lag: LagClock::default(),
            epoch: Epoch::default(),
            min_delay_ms: u64::MAX,
        }
    }

    /// Converts true time to this clock's time.
    pub(crate) const fn read(&self, now_ms: u64) -> u64 {
        now_ms + self.ahead_ms + now_ms * self.drift_ppm / 1_000_000
    }

    /// Resets the lag estimator if the primary has changed.
    pub(crate) fn follows(&mut self, epoch: Epoch) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.lag = LagClock::default();
            self.min_delay_ms = u64::MAX;
        }
    }

    /// Records a message that the primary sent at `sent_ms`.
    pub(crate) fn record_message(&mut self, message: &FromPrimary, sent_ms: u64, now_ms: u64) {
        match message {
            FromPrimary::Welcome { epoch, .. } => self.follows(*epoch),
            FromPrimary::Entries { stamp, .. } | FromPrimary::Heartbeat { stamp, .. } => {
                let Stamp { last, now_ms: stamp_ms } = *stamp;
                self.min_delay_ms = self.min_delay_ms.min(now_ms - sent_ms);
                self.lag.stamped(last, stamp_ms, self.read(now_ms));
            }
            _ => (),
        }
    }
}
