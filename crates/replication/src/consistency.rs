//! Read consistency on replicas: session tokens (read-your-writes) and bounded staleness.

use std::collections::VecDeque;

use crate::mutants::{self, Mutant};
use crate::{Epochs, Index, Position};

/// The result of checking a session token against this node's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Session {
    /// The node has every write that the session has seen.
    Satisfied,
    /// The node is behind. Check again when more entries are visible or a newer primary is known.
    Wait,
    /// The token's entry was discarded in a failover, so the node will never have it.
    Lost,
}

/// Checks `token` against a history that is visible up to `visible` and committed up to `commit`.
///
/// Only committed entries can prove that the token is lost. This node's uncommitted tail may still
/// be replaced by the history that contains the token.
#[must_use]
pub fn session(epochs: &Epochs, visible: Position, commit: Index, token: Position) -> Session {
    let reached = token.index <= visible.index;
    if reached && epochs.contains(token) {
        return Session::Satisfied;
    }
    if mutants::is(Mutant::BareTokens) && reached {
        return Session::Satisfied;
    }
    // Epochs never decrease along a history, so an older epoch gets no further entries.
    match epochs.at(commit) {
        Some(newest) if token.epoch < newest => Session::Lost,
        // The entry is in flight, or comes from a newer primary that this node does not know yet.
        Some(_) | None => Session::Wait,
    }
}

/// Maximum number of stamps that wait for their entries to become visible.
const PENDING_MAX: usize = 1024;

/// Estimates a replica's replication lag in time.
///
/// The primary stamps its messages with its time T and its last index I. Once I is visible, the
/// replica's state is at least as fresh as T. The clocks need not be synchronized: the smallest
/// observed difference between stamp and arrival estimates the clock offset plus the minimum
/// network delay. Any excess counts as lag, including time spent in a buffer.
///
/// Time since the last contact would be wrong: a replica that receives heartbeats but no entries is
/// stale.
#[derive(Clone, Debug, Default)]
pub struct LagClock {
    /// The smallest observed clock difference.
    offset: Option<ClockOffset>,
    fresh_as_of_ms: Option<u64>,
    /// The stamps whose entries are not visible yet, oldest first.
    pending: VecDeque<Stamp>,
}

#[derive(Clone, Copy, Debug)]
struct ClockOffset {
    /// The local time minus the primary's time.
    difference_ms: i64,
    /// The local time of the observation.
    observed_ms: u64,
}

/// The end of the primary's log at a time of its clock.
#[derive(Clone, Copy, Debug)]
struct Stamp {
    last: Index,
    stamp_ms: u64,
}

/// Tolerated clock drift: 1 ms in this many. Without it, steady drift would eventually count as
/// lag.
const DRIFT_ONE_IN: u64 = 10_000;

impl LagClock {
    /// Records a stamp from the primary that arrived at local time `now_ms`.
    pub fn stamped(&mut self, last: Index, stamp_ms: u64, now_ms: u64) {
        self.observe_clock(stamp_ms, now_ms);
        self.ended(last, stamp_ms);
    }

    /// Updates the clock offset from a recent reading of the primary's clock.
    pub fn observe_clock(&mut self, primary_ms: u64, now_ms: u64) {
        let difference_ms = now_ms.cast_signed().wrapping_sub(primary_ms.cast_signed());
        let is_smallest = self.offset.is_none_or(|smallest| {
            let drift_ms = now_ms.saturating_sub(smallest.observed_ms) / DRIFT_ONE_IN;
            difference_ms <= smallest.difference_ms + drift_ms.cast_signed()
        });
        if is_smallest {
            self.offset = Some(ClockOffset { difference_ms, observed_ms: now_ms });
        }
    }

    /// Records that the primary's log ended at `last` at its time `stamp_ms`.
    pub fn ended(&mut self, last: Index, stamp_ms: u64) {
        if self.pending.len() == PENDING_MAX {
            // Dropping the newest stamp can only overstate the lag. Dropping the oldest could hide
            // it.
            self.pending.pop_back();
        }
        self.pending.push_back(Stamp { last, stamp_ms });
    }

    /// Returns the estimated offset of the local clock from the primary's.
    #[must_use]
    pub fn offset_ms(&self) -> Option<i64> {
        self.offset.map(|offset| offset.difference_ms)
    }

    /// Records that entries up to `visible` are visible to readers.
    pub fn visible(&mut self, visible: Index) {
        while let Some(&Stamp { last, stamp_ms }) = self.pending.front()
            && (last <= visible || mutants::is(Mutant::ContactIsFreshness))
        {
            self.pending.pop_front();
            self.fresh_as_of_ms = Some(stamp_ms);
        }
    }

    /// Returns a freshness value that readers can cache, or `None` until the first stamp is
    /// visible.
    #[must_use]
    pub fn freshness(&self) -> Option<Freshness> {
        Some(Freshness { offset_ms: self.offset_ms()?, as_of_ms: self.fresh_as_of_ms? })
    }
}

/// The freshness of a replica's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    offset_ms: i64,
    /// On the primary's clock.
    as_of_ms: u64,
}

impl Freshness {
    /// Returns the primary's latest time at which this node had all of the primary's entries.
    #[must_use]
    pub const fn as_of_ms(&self) -> u64 {
        self.as_of_ms
    }

    /// Converts local time to the primary's time.
    #[must_use]
    pub const fn primary_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add_signed(self.offset_ms.wrapping_neg())
    }

    /// Returns the lag in milliseconds at local time `now_ms`.
    #[must_use]
    pub fn lag_ms(&self, now_ms: u64) -> u64 {
        let lag = now_ms.cast_signed() - self.as_of_ms.cast_signed() - self.offset_ms;
        lag.max(0).cast_unsigned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Epoch;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: Index(index) }
    }

    fn history() -> Epochs {
        let mut epochs = Epochs::default();
        for position in [at(1, 1), at(1, 4), at(3, 5), at(3, 8)] {
            epochs.push(position);
        }
        epochs
    }

    #[test]
    fn token_is_satisfied_only_by_its_own_history() {
        let check = |token| session(&history(), at(3, 8), Index(6), token);
        assert_eq!(check(at(0, 0)), Session::Satisfied);
        assert_eq!(check(at(1, 4)), Session::Satisfied);
        assert_eq!(check(at(3, 8)), Session::Satisfied);
        assert_eq!(check(at(3, 9)), Session::Wait);
        assert_eq!(check(at(1, 5)), Session::Lost, "the tail of epoch 1 was discarded");
        assert_eq!(check(at(1, 9)), Session::Lost, "epoch 1 has no more entries");
        assert_eq!(check(at(4, 7)), Session::Wait, "the token comes from an unknown newer primary");
    }

    #[test]
    fn token_is_lost_only_after_conflicting_commit() {
        // Epoch 3 may exist only on this node, and the next primary may continue from epoch 1.
        let check = |commit, token| session(&history(), at(3, 8), Index(commit), token);
        assert_eq!(check(4, at(1, 6)), Session::Wait);
        assert_eq!(check(5, at(1, 6)), Session::Lost);
        assert_eq!(check(0, at(1, 9)), Session::Wait);
    }

    #[test]
    fn slow_clock_drift_is_not_lag() {
        let mut lag = LagClock::default();
        // For 10 days, the local clock gains 50 ms every 1,000 s.
        for round in 0..864 {
            lag.stamped(Index(1), round * 1_000_000, round * 1_000_050);
        }
        lag.visible(Index(1));
        let now_ms = 863 * 1_000_050;
        assert_eq!(lag.freshness().map(|fresh| fresh.lag_ms(now_ms)), Some(0));
    }

    #[test]
    fn lag_is_measured_from_visible_state_not_last_contact() {
        let mut lag = LagClock::default();
        assert_eq!(lag.freshness(), None);
        lag.stamped(Index(5), 1_000, 50_000);
        assert_eq!(lag.freshness(), None, "nothing of it is visible yet");
        lag.visible(Index(5));
        assert_eq!(lag.freshness().map(|fresh| fresh.lag_ms(50_000)), Some(0));
        lag.stamped(Index(9), 1_200, 50_200);
        lag.visible(Index(8));
        assert_eq!(
            lag.freshness().map(|fresh| fresh.lag_ms(50_300)),
            Some(300),
            "heartbeats without entries do not help"
        );
        lag.visible(Index(9));
        assert_eq!(lag.freshness().map(|fresh| fresh.lag_ms(50_300)), Some(100));
    }

    #[test]
    fn buffered_stamp_counts_as_lag() {
        let mut lag = LagClock::default();
        lag.stamped(Index(1), 1_000, 9_000);
        lag.stamped(Index(1), 2_000, 13_000);
        lag.visible(Index(1));
        assert_eq!(lag.freshness().map(|fresh| fresh.lag_ms(13_000)), Some(3_000));
    }
}
