//! The transactions that commit offsets of one group.
//!
//! The transaction coordinator opens a producer's transaction, the producer adds pending offsets, and a
//! marker commits or drops them. This state is ahead of the log, because it decides the order of those
//! steps. Each method returns the records that bring the log up to date.
//!
//! **Invariant:** of two commits to one partition, the one that was received later wins, as in Kafka.
//! **Invariant:** the records of a marker can be stored in several writes. If only the first ones are
//! durable, the transaction is still open, and the repeated marker finishes it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ENTRY_BYTES;
use super::stored::{self, Key, Record, UnknownFormat};
use super::transaction_ref::{Marker, TransactionRef};
use super::types::{Offset, Partition};
use crate::ErrorCode;

/// The latest transaction of a producer. Its encoding is part of the stored format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Transaction {
    id: TransactionRef,
    /// `None` while it is open. An ended one is kept to reject the requests that arrive late.
    ended_ms: Option<u64>,
}

/// Its encoding is part of the stored format.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct PendingOffset {
    /// Orders the pending offsets of different producers in one partition.
    sequence: u64,
    /// `None` once a later commit or a deletion has taken effect.
    offset: Option<Offset>,
}

impl PendingOffset {
    fn size(&self, (topic, _): &Partition) -> usize {
        let metadata = self.offset.as_ref().map_or(0, |offset| offset.committed.metadata.len());
        // The set of unstable partitions has an entry too.
        2 * (ENTRY_BYTES + topic.len()) + metadata
    }

    fn record(&self, producer_id: i64, partition: &Partition) -> Record {
        (Key::PendingOffset { producer_id, partition: partition.clone() }, stored::encode(self))
    }
}

#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// By producer ID.
    latest: BTreeMap<i64, Transaction>,
    /// By partition and producer ID.
    pending: BTreeMap<Partition, BTreeMap<i64, PendingOffset>>,
    pending_bytes: usize,
}

impl Transactions {
    pub(super) fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.pending.is_empty()
    }

    pub(super) fn has_pending_offsets(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn knows(&self, producer_id: i64) -> bool {
        self.latest.contains_key(&producer_id)
    }

    pub(super) fn size(&self) -> usize {
        self.latest.len() * ENTRY_BYTES + self.pending_bytes
    }

    pub(super) fn open_ones(&self) -> impl Iterator<Item = TransactionRef> {
        let open = self.latest.values().filter(|transaction| transaction.ended_ms.is_none());
        open.map(|transaction| transaction.id)
    }

    /// Applies a stored record, unless it concerns no transaction.
    pub(super) fn load(&mut self, key: &Key, value: &[u8]) -> Result<(), UnknownFormat> {
        match key {
            Key::Transaction { producer_id } => {
                self.latest.remove(producer_id);
                if let Some(transaction) = stored::decode(value)? {
                    self.latest.insert(*producer_id, transaction);
                }
            }
            Key::PendingOffset { producer_id, partition } => {
                self.remove_pending(*producer_id, partition);
                if let Some(pending) = stored::decode(value)? {
                    self.insert_pending(*producer_id, partition, pending);
                }
            }
            Key::Generation | Key::Offset(_) | Key::Epoch | Key::Member(_) => {}
        }
        Ok(())
    }

    /// An older transaction that is still open has lost its coordinator's record, so it is aborted.
    pub(super) fn open(&mut self, id: TransactionRef) -> Result<Vec<Record>, ErrorCode> {
        if let Some(latest) = self.latest.get(&id.producer_id) {
            if id.producer_epoch < latest.id.producer_epoch {
                return Err(ErrorCode::InvalidProducerEpoch);
            }
            let is_retry = id == latest.id && latest.ended_ms.is_none();
            if id <= latest.id && !is_retry {
                return Err(ErrorCode::InvalidTxnState);
            }
            if is_retry {
                return Ok(Vec::new());
            }
        }
        let mut records = self.resolve_pending(id.producer_id, Marker::Abort);
        records.push(self.set_latest(Transaction { id, ended_ms: None }));
        Ok(records)
    }

    /// Checks that a producer has an open transaction in this epoch.
    pub(super) fn check_open(&self, producer_id: i64, epoch: i16) -> Result<(), ErrorCode> {
        let latest = self.latest.get(&producer_id).ok_or(ErrorCode::InvalidTxnState)?;
        if epoch < latest.id.producer_epoch {
            return Err(ErrorCode::InvalidProducerEpoch);
        }
        if epoch > latest.id.producer_epoch || latest.ended_ms.is_some() {
            return Err(ErrorCode::InvalidTxnState);
        }
        Ok(())
    }

    /// Adds offsets to an open transaction.
    pub(super) fn add(
        &mut self,
        producer_id: i64,
        offsets: Vec<(Partition, Offset)>,
    ) -> Vec<Record> {
        let mut records = Vec::new();
        for (partition, offset) in offsets {
            self.remove_pending(producer_id, &partition);
            let others = self.pending.get(&partition).into_iter().flat_map(BTreeMap::values);
            let sequence = others.map(|other| other.sequence + 1).max().unwrap_or(0);
            let pending = PendingOffset { sequence, offset: Some(offset) };
            records.push(pending.record(producer_id, &partition));
            self.insert_pending(producer_id, &partition, pending);
        }
        records
    }

    /// Applies a marker. It aborts an older open transaction, and has no effect on a later one.
    pub(super) fn end(&mut self, id: TransactionRef, marker: Marker, now_ms: u64) -> Vec<Record> {
        let mut outcome = Marker::Abort;
        if let Some(latest) = self.latest.get(&id.producer_id) {
            let is_duplicate = id == latest.id && latest.ended_ms.is_some();
            if id < latest.id || is_duplicate {
                return Vec::new();
            }
            if id.number == latest.id.number {
                outcome = marker;
            }
        }
        let mut records = self.resolve_pending(id.producer_id, outcome);
        records.push(self.set_latest(Transaction { id, ended_ms: Some(now_ms) }));
        records
    }

    /// Keeps the offsets that are now pending in a partition from taking effect.
    pub(super) fn supersede(&mut self, partition: &Partition) -> Vec<Record> {
        self.supersede_before(partition, u64::MAX)
    }

    /// Drops the transactions that ended before `before_ms`.
    pub(super) fn forget(&mut self, before_ms: u64) -> Vec<Record> {
        let forgotten = self.latest.extract_if(.., |_, transaction| {
            transaction.ended_ms.is_some_and(|ended_ms| ended_ms < before_ms)
        });
        forgotten.map(|(producer_id, _)| Key::Transaction { producer_id }.tombstone()).collect()
    }

    fn set_latest(&mut self, transaction: Transaction) -> Record {
        let producer_id = transaction.id.producer_id;
        self.latest.insert(producer_id, transaction);
        (Key::Transaction { producer_id }, stored::encode(&transaction))
    }

    /// Commits or drops the pending offsets of a producer.
    fn resolve_pending(&mut self, producer_id: i64, marker: Marker) -> Vec<Record> {
        let mut partitions = Vec::new();
        for (partition, producers) in &self.pending {
            if producers.contains_key(&producer_id) {
                partitions.push(partition.clone());
            }
        }
        let mut records = Vec::new();
        for partition in partitions {
            if let Some(pending) = self.remove_pending(producer_id, &partition)
                && let Some(offset) = &pending.offset
                && marker == Marker::Commit
            {
                records.push((Key::Offset(partition.clone()), stored::encode_offset(offset)));
                records.extend(self.supersede_before(&partition, pending.sequence));
            }
            records.push(Key::PendingOffset { producer_id, partition }.tombstone());
        }
        records
    }

    fn supersede_before(&mut self, partition: &Partition, sequence: u64) -> Vec<Record> {
        let mut records = Vec::new();
        for (producer_id, pending) in self.pending.get_mut(partition).into_iter().flatten() {
            if pending.sequence < sequence
                && let Some(offset) = pending.offset.take()
            {
                self.pending_bytes -= offset.committed.metadata.len();
                records.push(pending.record(*producer_id, partition));
            }
        }
        records
    }

    fn insert_pending(&mut self, producer_id: i64, partition: &Partition, pending: PendingOffset) {
        self.pending_bytes += pending.size(partition);
        self.pending.entry(partition.clone()).or_default().insert(producer_id, pending);
    }

    fn remove_pending(&mut self, producer_id: i64, partition: &Partition) -> Option<PendingOffset> {
        let producers = self.pending.get_mut(partition)?;
        let pending = producers.remove(&producer_id)?;
        if producers.is_empty() {
            self.pending.remove(partition);
        }
        self.pending_bytes -= pending.size(partition);
        Some(pending)
    }
}
