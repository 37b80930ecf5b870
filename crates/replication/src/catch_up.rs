//! Catch-up state of a member whose disk was replaced or whose log was corrupt.
//!
//! Such a member may have acknowledged entries that it no longer has. Its promise therefore counts
//! towards no majority (see [`crate::promotion`]) until it has the log that the primary had when it
//! connected, which includes every committed entry that it once acknowledged.

use crate::Index;

/// Catch-up progress. Only completion is persisted, not the target index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatchUp {
    Done,
    /// The primary has not reported its last index yet.
    AwaitingTarget,
    Until(Index),
}

impl CatchUp {
    pub(crate) const fn new(is_filling: bool) -> Self {
        if is_filling { Self::AwaitingTarget } else { Self::Done }
    }

    pub(crate) fn is_done(self) -> bool {
        self == Self::Done
    }

    /// Clears the target on a new connection, because another primary may have a longer log.
    pub(crate) fn reset_target(&mut self) {
        *self = Self::new(!self.is_done());
    }

    /// Sets the target to the primary's last index, once per connection.
    pub(crate) fn set_target(&mut self, last: Index) {
        if *self == Self::AwaitingTarget {
            *self = Self::Until(last);
        }
    }

    /// Records the durable index. Returns true if that completes the catch-up.
    pub(crate) fn advance(&mut self, durable: Index) -> bool {
        let completes = matches!(*self, Self::Until(last) if last <= durable);
        if completes {
            *self = Self::Done;
        }
        completes
    }
}
