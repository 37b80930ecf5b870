//! The types with which the coordinator of transactions addresses a group.

use serde::{Deserialize, Serialize};

/// Identifies one transaction. The order of the fields is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionRef {
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// Grows with each transaction of the producer ID. The epoch does not change between transactions,
    /// so only the number keeps a delayed message away from the next one.
    pub number: u64,
}

impl TransactionRef {
    #[must_use]
    pub const fn new(producer_id: i64, producer_epoch: i16, number: u64) -> Self {
        Self { producer_id, producer_epoch, number }
    }
}

/// The outcome of a transaction. The order of the variants is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Marker {
    Commit,
    Abort,
}
