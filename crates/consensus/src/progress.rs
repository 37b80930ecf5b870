//! The leader's replication progress and flow control for one follower.

use std::collections::VecDeque;

use crate::ids::Index;
use crate::mutants::{self, Mutant};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Mode {
    /// The match point is unknown: the leader sends one append at a time.
    Probe,
    /// The match point is known: the leader pipelines appends.
    Replicate,
    /// The follower is downloading a snapshot that ends at this index.
    Snapshot(Index),
}

/// Window of unacknowledged appends to one follower.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct InFlight {
    /// Last index and size of each append.
    appends: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl InFlight {
    pub(crate) fn push(&mut self, last: Index, bytes: usize) {
        self.appends.push_back((last, bytes));
        self.bytes += bytes;
    }

    pub(crate) fn free_through(&mut self, matched: Index) {
        while let Some((_, bytes)) = self.appends.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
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
        }
    }

    /// Records that the follower's log matches up to `matched`. Returns true if the match index
    /// advanced.
    pub(crate) fn handle_matched(&mut self, matched: Index) -> bool {
        self.in_flight.free_through(matched);
        let advanced = self.matched < matched;
        self.matched = self.matched.max(matched);
        if mutants::is(Mutant::MatchGoesBack) {
            self.matched = matched;
        }
        self.next = self.next.max(matched.next());
        match self.mode {
            Mode::Probe => self.replicate(),
            // The follower has reached the snapshot, whichever one it installed.
            Mode::Snapshot(index) if index <= self.matched => self.replicate(),
            Mode::Snapshot(_) | Mode::Replicate => {}
        }
        advanced
    }

    fn replicate(&mut self) {
        self.mode = Mode::Replicate;
        self.paused = false;
        self.in_flight.clear();
        self.next = self.matched.next();
    }

    /// Restarts probing for the match point at `next`.
    pub(crate) fn probe_from(&mut self, next: Index) {
        self.mode = Mode::Probe;
        self.paused = false;
        self.must_send = true;
        self.in_flight.clear();
        self.next = next.max(self.matched.next());
    }

    /// Resends everything unacknowledged, because it may have been lost.
    pub(crate) fn retry(&mut self) {
        match self.mode {
            Mode::Probe | Mode::Snapshot(_) => {
                self.paused = false;
                self.must_send = true;
            }
            Mode::Replicate => self.probe_from(self.matched.next()),
        }
    }

    pub(crate) fn fetch(&mut self, snapshot: Index) {
        self.mode = Mode::Snapshot(snapshot);
        self.paused = true;
        self.in_flight.clear();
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
