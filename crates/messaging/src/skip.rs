//! The command that moves a group's offsets and ids past those of a lost history.
//!
//! A restore and a forced recovery append one [`SkipIds`] to the log of each partition, queue and
//! stream group, before the group accepts a write. A broker also proposes it for a topic or
//! stream that reuses the name of a deleted one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::export::ID_GAP;
use crate::frame::{self, Decoded, Records};
use crate::ids::Millis;

/// Takes the place of the variant index, so that no state machine's own command decodes from it.
const TAG: u8 = 127;
/// Limit on the values that derive from a clock. It keeps ids exact as JSON numbers (below 2^53)
/// even if a clock is centuries ahead.
const MAX_FROM_CLOCK: u64 = 3 << 51;

/// Makes a partition, queue or stream group continue far above every id that it has assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipIds {
    tag: u8,
    /// Unix time in microseconds.
    at_least: u64,
}

impl frame::Command for SkipIds {
    fn since(&self) -> u8 {
        Self::VERSION
    }
}

impl SkipIds {
    /// The entry version that introduced this command.
    pub const VERSION: u8 = 6;
    /// Minimum distance by which the command advances a counter.
    pub const MIN_DISTANCE: u64 = ID_GAP;

    /// The log entry for a restore or recovery at the cluster time `stamp` and the Unix time `wall`.
    #[must_use]
    pub fn payload(stamp: Millis, wall: Millis) -> Bytes {
        let command = Self { tag: TAG, at_least: wall.saturating_mul(1_000) };
        frame::encode(stamp, &command, &Records::default())
    }
}

/// A decoded [`SkipIds`], as it applies to one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Skip {
    at_least: u64,
    /// Microseconds since the group's previous command, or 0 if it has had none.
    idle_us: u64,
}

impl Skip {
    /// Decodes `payload` and advances the group's time `now`. Returns `None` for any other entry.
    pub(crate) fn decode(payload: &[u8], now: &mut Millis) -> Option<Self> {
        let Ok(Decoded { stamp, command: SkipIds { tag: TAG, at_least }, .. }) =
            frame::decode(payload)
        else {
            return None;
        };
        let idle_us = if *now == 0 { 0 } else { stamp.saturating_sub(*now).saturating_mul(1_000) };
        *now = stamp.max(*now);
        Some(Self { at_least, idle_us })
    }

    /// The value at which a counter continues whose next value was `next`.
    ///
    /// The result grows by 1 per microsecond, also for a counter that an earlier skip has moved
    /// ahead of the clock. So two restores of one backup never continue at the same value.
    pub(crate) fn advance(self, next: u64) -> u64 {
        let least = next.saturating_add(ID_GAP);
        least.saturating_add(self.idle_us).max(self.at_least).min(MAX_FROM_CLOCK).max(least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = 1_800_000_000_000;

    fn advance(next: u64, mut previous: Millis, now: Millis) -> u64 {
        Skip::decode(&SkipIds::payload(now, now), &mut previous).unwrap().advance(next)
    }

    #[test]
    fn entry_has_stable_encoding_and_needs_version_6() {
        let payload = SkipIds::payload(2, 1);
        assert_eq!(payload[..], [6, 2, 0, 0, 0, 0, 0, 0, 0, 127, 0xe8, 7]);
        assert_eq!(frame::needed(&payload), 6);
    }

    #[test]
    fn counter_continues_at_time_in_microseconds() {
        assert_eq!(advance(7, NOW - 5, NOW), NOW * 1_000);
        assert_eq!(advance(0, 0, NOW), NOW * 1_000);
    }

    #[test]
    fn counter_ahead_of_clock_differs_between_two_restores() {
        let next = NOW * 1_000 + 7;
        assert_eq!(advance(next, NOW, NOW + 1), next + ID_GAP + 1_000);
        assert_eq!(advance(next, NOW, NOW + 2), next + ID_GAP + 2_000);
    }

    #[test]
    fn wrong_clock_neither_lowers_counter_nor_exceeds_53_bits() {
        assert_eq!(advance(7, NOW, 0), 7 + ID_GAP);
        assert_eq!(advance(7, NOW, u64::MAX), MAX_FROM_CLOCK);
        assert_eq!(advance(MAX_FROM_CLOCK, NOW, u64::MAX), MAX_FROM_CLOCK + ID_GAP);
    }
}
