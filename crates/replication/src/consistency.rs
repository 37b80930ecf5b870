//! Whether a node may serve a read: session tokens and measured lag.

use std::collections::VecDeque;

use crate::mutants::{self, Mutant};
use crate::{Epochs, Index, Position};

/// What a session token asks of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Session {
    /// The node has what the session has seen.
    Satisfied,
    /// Not yet; ask again when more is visible or a newer primary is known.
    Wait,
    /// It never will: the token's entry was given up when another primary took over.
    Lost,
}

/// Compares `token` with a history that is visible up to `visible` and committed up to `commit`.
///
/// Only what is committed can tell that the token is lost: the rest of this node's own history may yet
/// be given up for the one that the token belongs to.
#[must_use]
pub fn session(epochs: &Epochs, visible: Position, commit: Index, token: Position) -> Session {
    let reached = token.index <= visible.index;
    if reached && epochs.contains(token) {
        return Session::Satisfied;
    }
    if mutants::is(Mutant::BareTokens) && reached {
        return Session::Satisfied;
    }
    // Epochs never fall along a history: an old one has no entries to come.
    match epochs.at(commit) {
        Some(newest) if token.epoch < newest => Session::Lost,
        // The entry is on its way, or a newer primary wrote it of which we have not heard.
        Some(_) | None => Session::Wait,
    }
}

/// Heartbeats remembered while the entries they speak of are still on their way.
const PENDING_MAX: usize = 1024;

/// How far a replica is behind its primary, in time.
///
/// The primary stamps "at my time T my log ended at index I". Once I is visible here, this node
/// shows at least the state of T. The clocks of the two need not agree: the smallest difference
/// between stamp and arrival seen so far stands for their offset and the shortest way, so what
/// remains is delay, also the delay of a stamp that sat in a buffer.
///
/// "Last contact" would not do: a node that hears heartbeats and no entries is stale.
#[derive(Clone, Debug, Default)]
pub struct LagClock {
    /// The smallest difference, and when it was seen.
    offset: Option<(i64, u64)>,
    fresh_as_of_ms: Option<u64>,
    pending: VecDeque<(Index, u64)>,
}

/// Two clocks may run apart by a millisecond in this many, so much is forgiven: a difference that
/// only grows would else count as lag one day.
const DRIFT_ONE_IN: u64 = 10_000;

impl LagClock {
    /// Takes a stamp of the primary that arrived at `now_ms` of the local clock.
    pub fn stamped(&mut self, last: Index, stamp_ms: u64, now_ms: u64) {
        self.told(stamp_ms, now_ms);
        self.ended(last, stamp_ms);
    }

    /// The primary's clock shows `primary_ms`, or did a moment ago.
    pub fn told(&mut self, primary_ms: u64, now_ms: u64) {
        let offset = now_ms.cast_signed().wrapping_sub(primary_ms.cast_signed());
        let (known, at_ms) = self.offset.unwrap_or((offset, now_ms));
        let drifted = known + (now_ms.saturating_sub(at_ms) / DRIFT_ONE_IN).cast_signed();
        if offset <= drifted {
            self.offset = Some((offset, now_ms));
        }
    }

    /// At `stamp_ms` of the primary's clock, its log ended at `last`.
    pub fn ended(&mut self, last: Index, stamp_ms: u64) {
        if self.pending.len() == PENDING_MAX {
            // Forgetting the newest overstates the lag; forgetting the oldest could hide it.
            self.pending.pop_back();
        }
        self.pending.push_back((last, stamp_ms));
    }

    /// How far the local clock is ahead of the primary's, as far as that can be told.
    #[must_use]
    pub fn offset_ms(&self) -> Option<i64> {
        self.offset.map(|(offset, _)| offset)
    }

    /// Takes how far this node's state goes by now.
    pub fn visible(&mut self, visible: Index) {
        while let Some(&(last, stamp_ms)) = self.pending.front()
            && (last <= visible || mutants::is(Mutant::ContactIsFreshness))
        {
            self.pending.pop_front();
            self.fresh_as_of_ms = Some(stamp_ms);
        }
    }

    /// What is known, to be kept by readers; nothing before the first stamp has become visible.
    #[must_use]
    pub fn freshness(&self) -> Option<Freshness> {
        Some(Freshness { offset_ms: self.offset_ms()?, as_of_ms: self.fresh_as_of_ms? })
    }
}

/// How new a replica's state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    offset_ms: i64,
    /// By the primary's clock.
    as_of_ms: u64,
}

impl Freshness {
    /// The primary's time at which its log went no further than this node's.
    #[must_use]
    pub const fn as_of_ms(&self) -> u64 {
        self.as_of_ms
    }

    /// What the primary's clock shows at `now_ms` of the local one.
    #[must_use]
    pub const fn primary_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add_signed(self.offset_ms.wrapping_neg())
    }

    /// Milliseconds behind at `now_ms` of the local clock.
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
        [at(1, 1), at(1, 4), at(3, 5), at(3, 8)].into_iter().for_each(|p| epochs.push(p));
        epochs
    }

    #[test]
    fn a_token_is_met_by_its_own_history_only() {
        let check = |token| session(&history(), at(3, 8), Index(6), token);
        assert_eq!(check(at(0, 0)), Session::Satisfied);
        assert_eq!(check(at(1, 4)), Session::Satisfied);
        assert_eq!(check(at(3, 8)), Session::Satisfied);
        assert_eq!(check(at(3, 9)), Session::Wait);
        assert_eq!(check(at(1, 5)), Session::Lost, "its tail was given up");
        assert_eq!(check(at(1, 9)), Session::Lost, "epoch 1 has no more entries");
        assert_eq!(check(at(4, 7)), Session::Wait, "a newer primary we have not met");
    }

    #[test]
    fn only_what_is_committed_tells_that_a_token_is_lost() {
        // Epoch 3 may have written on this node alone, and the next primary may go on from epoch 1.
        let check = |commit, token| session(&history(), at(3, 8), Index(commit), token);
        assert_eq!(check(4, at(1, 6)), Session::Wait);
        assert_eq!(check(5, at(1, 6)), Session::Lost);
        assert_eq!(check(0, at(1, 9)), Session::Wait);
    }

    #[test]
    fn clocks_that_run_apart_slowly_are_no_lag() {
        let mut lag = LagClock::default();
        // For ten days the local clock gains 50 ms in a thousand seconds.
        for round in 0..864 {
            lag.stamped(Index(1), round * 1_000_000, round * 1_000_050);
        }
        lag.visible(Index(1));
        let now_ms = 863 * 1_000_050;
        assert_eq!(lag.freshness().map(|fresh| fresh.lag_ms(now_ms)), Some(0));
    }

    #[test]
    fn lag_counts_from_what_is_visible_not_from_the_last_contact() {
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
    fn a_stamp_that_sat_in_a_buffer_is_as_old_as_it_is() {
        let mut lag = LagClock::default();
        lag.stamped(Index(1), 1_000, 9_000);
        lag.stamped(Index(1), 2_000, 13_000);
        lag.visible(Index(1));
        assert_eq!(lag.freshness().map(|fresh| fresh.lag_ms(13_000)), Some(3_000));
    }
}
