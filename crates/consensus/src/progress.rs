//! The leader's replication progress and flow control for one follower.

use std::collections::VecDeque;

use crate::ids::Index;
use crate::mutants::internal::InternalMutant;
use crate::mutants::{self, Mutant};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Mode {
    /// The match point is unknown: the leader sends one append at a time.
    Probe,
    /// The match point is known: the leader pipelines appends.
    Replicate,
    /// The follower needs a snapshot. It was offered the one that ends at this index, and may have
    /// been offered newer ones since.
    Snapshot(Index),
}

/// Window of unacknowledged appends to one follower.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct InFlight {
    /// Oldest first.
    appends: VecDeque<SentAppend>,
    /// The total size of `appends`.
    bytes: usize,
    /// In [`Mode::Probe`]: a receipt check follows the entries of the probe.
    is_checked: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SentAppend {
    /// The index of its last entry.
    last: Index,
    bytes: usize,
}

impl InFlight {
    pub(crate) fn push(&mut self, last: Index, bytes: usize) {
        self.appends.push_back(SentAppend { last, bytes });
        self.bytes += bytes;
    }

    pub(crate) fn free_through(&mut self, matched: Index) {
        while let Some(append) = self.appends.pop_front_if(|append| append.last <= matched) {
            self.bytes -= append.bytes;
        }
        if self.appends.is_empty() {
            self.appends = VecDeque::new();
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    fn last(&self) -> Option<Index> {
        self.appends.back().map(|append| append.last)
    }

    pub(crate) fn has_capacity(&self, max_appends: usize, max_bytes: usize) -> bool {
        self.appends.len() < max_appends && self.bytes < max_bytes
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    /// The match index: the follower's log equals the leader's, durably, up to here. Only
    /// `Raft::reset_progress` and a renewal lower it.
    pub(crate) matched: Index,
    pub(crate) next: Index,
    pub(crate) mode: Mode,
    pub(crate) in_flight: InFlight,
    /// In [`Mode::Probe`] and [`Mode::Snapshot`]: a probe or an offer is awaiting its reply.
    pub(crate) paused: bool,
    /// Forces the next append, even if it has no entries.
    pub(crate) must_send: bool,
    /// The highest commit index sent to the follower, and the highest that it has acknowledged.
    pub(crate) sent_commit: Index,
    pub(crate) acked_commit: Index,
    /// The host considers the follower's node reachable.
    pub(crate) reachable: bool,
    /// The last leadership confirmation round that the follower acknowledged.
    pub(crate) confirmed_round: u64,
    /// The follower has replied to an append since the retry timer last fired.
    pub(crate) recently_active: bool,
    /// According to its latest reply, the follower has a snapshot that is not durable yet.
    pub(crate) is_installing: bool,
    /// The follower was offered a snapshot, and has not reached the leader's newest one since.
    pub(crate) is_catching_up: bool,
}

impl Progress {
    pub(crate) fn new(next: Index, reachable: bool) -> Self {
        Self {
            matched: Index::ZERO,
            next,
            mode: Mode::Probe,
            in_flight: InFlight::default(),
            paused: false,
            must_send: true,
            sent_commit: Index::ZERO,
            acked_commit: Index::ZERO,
            reachable,
            confirmed_round: 0,
            recently_active: false,
            is_installing: false,
            is_catching_up: false,
        }
    }

    /// Records that the follower's log matches up to `matched`. Returns true if the match index
    /// advanced. `base` is the leader's last compacted entry.
    pub(crate) fn handle_matched(&mut self, matched: Index, base: Index) -> bool {
        self.in_flight.free_through(matched);
        let advanced = self.matched < matched;
        self.matched = self.matched.max(matched);
        if mutants::is(Mutant::MatchGoesBack) {
            self.matched = matched;
        }
        self.next = self.next.max(matched.next());
        match self.mode {
            Mode::Probe => match self.checked_probe_end() {
                // The follower replies to a receipt check before the probe's entries are durable.
                Some(end) if self.next == matched.next() => self.replicate_after(end),
                _ => self.replicate(),
            },
            // The follower has installed the offered snapshot, or one after which the log continues.
            Mode::Snapshot(index) if self.matched >= index.min(base) => self.replicate(),
            // A follower whose installation is blocked accepts appends, but acknowledges none. Only a
            // probe leads to the offer of a newer snapshot.
            Mode::Replicate if matched == Index::ZERO && self.matched < base => {
                self.probe_from(self.matched.next());
            }
            Mode::Snapshot(_) | Mode::Replicate => {}
        }
        advanced
    }

    fn replicate(&mut self) {
        self.in_flight.clear();
        self.replicate_after(self.matched);
    }

    fn replicate_after(&mut self, sent: Index) {
        self.mode = Mode::Replicate;
        self.paused = false;
        self.in_flight.is_checked = false;
        self.next = sent.next();
    }

    /// Restarts probing for the match point at `next`.
    pub(crate) fn probe_from(&mut self, next: Index) {
        self.mode = Mode::Probe;
        self.paused = false;
        self.must_send = true;
        self.in_flight.clear();
        self.next = next.max(self.matched.next());
    }

    /// Resends everything unacknowledged, after a new connection or a restart of the follower.
    pub(crate) fn retransmit(&mut self) {
        match self.mode {
            Mode::Probe | Mode::Snapshot(_) => {
                self.paused = false;
                self.must_send = true;
                self.in_flight.clear();
            }
            Mode::Replicate => self.probe_from(self.matched.next()),
        }
    }

    /// Forces an append that continues after the last entry sent, even an empty one.
    ///
    /// Silence does not show a loss, because the link or the follower's disk may be slow. This append
    /// travels behind the earlier ones, so the follower rejects it only if one of them was lost. That
    /// costs one round trip after a loss, whereas a retransmission would add to the backlog of a slow link.
    pub(crate) fn check_receipt(&mut self) {
        if mutants::internal::is(InternalMutant::RetransmitsOnSilence) {
            return self.retransmit();
        }
        self.paused = false;
        self.must_send = true;
        self.in_flight.is_checked = self.mode == Mode::Probe && !self.in_flight.is_empty();
    }

    /// Returns the last index of a probe whose receipt is being checked. Until the reply, the leader
    /// sends only empty appends after that index.
    pub(crate) fn checked_probe_end(&self) -> Option<Index> {
        self.in_flight.last().filter(|_| self.in_flight.is_checked)
    }

    /// Waits for the follower to install a snapshot. A follower finishes the download that it has
    /// started, so the earlier offer counts for as long as the log continues after it.
    pub(crate) fn await_snapshot(&mut self, newest: Index, base: Index) {
        if !matches!(self.mode, Mode::Snapshot(offered) if offered >= base) {
            self.mode = Mode::Snapshot(newest);
        }
        self.is_catching_up = true;
        self.paused = true;
        self.must_send = false;
        self.in_flight.clear();
    }

    /// Records whether the follower is installing a snapshot. One that has stopped without reaching
    /// the log gets the next offer immediately.
    pub(crate) fn set_installing(&mut self, is_installing: bool) {
        let has_stopped = self.is_installing && !is_installing;
        if has_stopped && matches!(self.mode, Mode::Snapshot(_)) {
            self.paused = false;
        }
        self.is_installing = is_installing;
    }

    /// Returns the index after which the follower will need the leader's log.
    pub(crate) fn resumes_after(&self) -> Index {
        match self.mode {
            Mode::Snapshot(_) if self.is_installing => self.acked_commit,
            Mode::Snapshot(offered) => offered,
            Mode::Probe => Index(self.next.0 - 1),
            Mode::Replicate => self.matched,
        }
    }

    /// Returns true if the follower is reachable and has not acknowledged everything.
    pub(crate) fn is_waiting(&self, last: Index, commit: Index) -> bool {
        self.reachable
            && (self.paused
                || self.must_send
                || !self.in_flight.is_empty()
                || self.matched < last
                || self.acked_commit < commit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_probe_is_not_sent_again_while_follower_writes_it() {
        let mut progress = Progress::new(Index(5), true);
        progress.in_flight.push(Index(9), 1 << 20);
        progress.check_receipt();
        progress.handle_matched(Index(4), Index::ZERO);
        assert_eq!((progress.mode, progress.next), (Mode::Replicate, Index(10)));
    }

    #[test]
    fn follower_that_acknowledges_nothing_is_probed_once_its_entries_are_compacted() {
        let mut progress = Progress::new(Index(1), true);
        progress.handle_matched(Index::ZERO, Index::ZERO);
        progress.next = Index(11);
        progress.handle_matched(Index::ZERO, Index::ZERO);
        assert_eq!((progress.mode, progress.next), (Mode::Replicate, Index(11)));

        progress.handle_matched(Index::ZERO, Index(5));
        assert_eq!((progress.mode, progress.next), (Mode::Probe, Index(1)));
    }
}
