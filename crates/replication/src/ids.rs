//! Epochs, log positions and member IDs.

use std::fmt;

pub use consensus::Index;
use serde::{Deserialize, Serialize};

/// The tenure of one primary, like a Raft term. Epochs only increase. The WAL stores them as terms.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl Epoch {
    /// Returns the next epoch.
    ///
    /// # Panics
    ///
    /// After 2^64 - 1 epochs.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("an epoch fits 64 bits"))
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A position in a history. It also serves as a record version and as a session token.
///
/// Within one history, positions are ordered like their indexes, because epochs never decrease
/// along a log.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Position {
    /// The epoch of the primary that wrote the entry.
    pub epoch: Epoch,
    /// The log index. 0 precedes the first entry.
    pub index: Index,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.epoch, self.index)
    }
}

/// Identifies a replica by its position in the configured member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u32);
