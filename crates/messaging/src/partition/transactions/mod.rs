//! The transactions of Kafka producers in one partition.
//!
//! A coordinator [opens](TransactionId::open_payload) a transaction in the partition's log, the producer
//! appends batches, and a [marker](Marker) ends it. The partition rejects a transactional batch outside an
//! open transaction, so a delayed batch cannot start one that no coordinator would end.
//!
//! For readers of single messages, the partition ends at the first record of the oldest open transaction,
//! which Kafka calls the last stable offset. Markers and aborted records are absent offsets. A Kafka
//! consumer instead receives all batches, and drops those that the [`aborted`] index lists.
//!
//! **Invariant:** the last stable offset never decreases, and nothing below it changes its outcome.
//!
//! **Invariant:** a partition never ends a transaction because of a timeout or a restore. Only the
//! coordinator knows the outcome in the other partitions.

mod aborted;
mod apply;
mod entry;
mod history;
mod inspect;
mod salvage;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::{Fenced, MAX_PRODUCERS, RecordSequence};
use crate::ids::Millis;
use aborted::AbortedIndex;
pub use entry::Marker;
pub(crate) use entry::decode_open;
pub(super) use history::StableHistory;
pub use inspect::ProducerSummary;
pub(crate) use salvage::{Gap, LostOutcomes, TransactionSalvage};

/// Maximum number of open transactions per partition. Their producers cannot be evicted, so it is below
/// [`MAX_PRODUCERS`].
pub const MAX_OPEN_TRANSACTIONS: usize = 5_000;

/// One transaction of a producer. A later transaction of the same producer compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionId {
    /// The ID of the Kafka producer.
    pub producer_id: u64,
    /// The epoch of the producer.
    pub epoch: u16,
    /// Counts the transactions of the producer ID from 1. The epoch does not change between them, so
    /// without it a delayed marker would end the next transaction.
    pub number: u64,
}

impl TransactionId {
    /// Creates the ID.
    #[must_use]
    pub const fn new(producer_id: u64, epoch: u16, number: u64) -> Self {
        Self { producer_id, epoch, number }
    }
}

/// The decision on a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TransactionOutcome {
    /// Its records become visible.
    Commit,
    /// Its records never become visible.
    Abort,
}

impl Fenced {
    /// A transactional batch is outside an open transaction, or another batch is within one. This
    /// released enum cannot get a variant for that, and no producer reaches this sequence number.
    pub const TRANSACTION_STATE: Self = Self::Gap { expected: u64::MAX };
}

/// The transactions of a partition. The order of the fields in this module is part of the snapshot format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Transactions {
    /// By producer ID.
    open: BTreeMap<u64, OpenTransaction>,
    /// The first offset of each open transaction that has records.
    first_offsets: BTreeSet<u64>,
    /// The last transaction of up to [`MAX_PRODUCERS`] producers, by producer ID.
    ended: OrdMap<u64, EndedTransaction>,
    /// The time and the producer ID of each of those, in the order of their eviction.
    ended_by_time: OrdSet<(Millis, u64)>,
    aborted: AbortedIndex,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct OpenTransaction {
    id: TransactionId,
    opened_ms: Millis,
    /// The time of its last batch, or else `opened_ms`.
    written_ms: Millis,
    /// The offsets of its records, ascending.
    records: Vec<Range<u64>>,
    /// Set by a restore or forced recovery, which may have lost batches. It then accepts no more.
    is_interrupted: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct EndedTransaction {
    id: TransactionId,
    ended_ms: Millis,
}

impl OpenTransaction {
    fn first_offset(&self) -> Option<u64> {
        self.records.first().map(|offsets| offsets.start)
    }
}

impl Transactions {
    /// Returns the first offset of the oldest open transaction that has records.
    pub(super) fn first_unstable(&self) -> Option<u64> {
        self.first_offsets.first().copied()
    }

    /// Forgets the aborted transactions that have no offset at or after `offset`.
    pub(super) fn forget_aborted_before(&mut self, offset: u64) {
        self.aborted.forget_before(offset);
    }

    /// Makes the open transactions reject further batches.
    pub(super) fn interrupt(&mut self) {
        for open in self.open.values_mut() {
            open.is_interrupted = true;
        }
    }

    /// Checks a batch that is not transactional.
    pub(super) fn check_outside(&self, sequence: RecordSequence) -> Result<(), Fenced> {
        self.check_epoch(sequence)?;
        if self.open.contains_key(&sequence.producer_id) {
            return Err(Fenced::TRANSACTION_STATE);
        }
        Ok(())
    }

    /// Checks a transactional batch.
    fn check_within(&self, sequence: RecordSequence) -> Result<(), Fenced> {
        self.check_epoch(sequence)?;
        match self.open.get(&sequence.producer_id) {
            Some(open) if open.id.epoch == sequence.epoch && !open.is_interrupted => Ok(()),
            _ => Err(Fenced::TRANSACTION_STATE),
        }
    }

    fn check_epoch(&self, sequence: RecordSequence) -> Result<(), Fenced> {
        match self.newest(sequence.producer_id) {
            Some(newest) if sequence.epoch < newest.epoch => {
                Err(Fenced::Stale { known: newest.epoch.into() })
            }
            _ => Ok(()),
        }
    }

    /// Returns the open transaction of a producer, or else its last one.
    fn newest(&self, producer_id: u64) -> Option<TransactionId> {
        let open = self.open.get(&producer_id).map(|open| open.id);
        open.or_else(|| self.ended.get(&producer_id).map(|ended| ended.id))
    }

    /// Adds a transaction, whose producer must have no open one.
    fn insert_open(&mut self, id: TransactionId, now: Millis) {
        let open = OpenTransaction {
            id,
            opened_ms: now,
            written_ms: now,
            records: Vec::new(),
            is_interrupted: false,
        };
        self.open.insert(id.producer_id, open);
    }

    fn add_records(&mut self, producer_id: u64, offsets: Range<u64>, now: Millis) {
        let Some(open) = self.open.get_mut(&producer_id) else { return };
        open.written_ms = now;
        if open.records.is_empty() {
            self.first_offsets.insert(offsets.start);
        }
        match open.records.last_mut() {
            Some(last) if last.end == offsets.start => last.end = offsets.end,
            _ => open.records.push(offsets),
        }
    }

    fn remove_open(&mut self, producer_id: u64) -> Option<OpenTransaction> {
        let open = self.open.remove(&producer_id)?;
        if let Some(first) = open.first_offset() {
            self.first_offsets.remove(&first);
        }
        Some(open)
    }

    /// Records that a transaction has ended, unless a later one of its producer has.
    fn record_end(&mut self, id: TransactionId, now: Millis) {
        let producer_id = id.producer_id;
        if let Some(previous) = self.ended.get(&producer_id) {
            if previous.id >= id {
                return;
            }
            self.ended_by_time.remove(&(previous.ended_ms, producer_id));
        }
        self.ended.insert(producer_id, EndedTransaction { id, ended_ms: now });
        self.ended_by_time.insert((now, producer_id));
        if self.ended.len() > MAX_PRODUCERS
            && let Some((_, oldest)) = self.ended_by_time.remove_min()
        {
            self.ended.remove(&oldest);
        }
    }
}
