//! The fields of a Kafka batch that a [salvage](crate::salvage) reads,
//! <https://kafka.apache.org/documentation/#recordbatch>. The state machine itself never decodes a batch.

use super::TransactionOutcome;

/// The positions of fields in a batch.
const MAGIC_AT: usize = 16;
const ATTRIBUTES_AT: usize = 21;
const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
const RECORD_COUNT_AT: usize = 57;
/// The position of the type in a marker. The broker writes all markers, with one layout.
const CONTROL_TYPE_AT: usize = 68;

const MAGIC: u8 = 2;
const TRANSACTIONAL_BIT: u16 = 0x10;
const CONTROL_BIT: u16 = 0x20;
const COMMIT_TYPE: u16 = 1;

/// A batch that has records of a transaction, or ends one.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransactionalBatch {
    pub(super) producer_id: u64,
    pub(super) epoch: u16,
    /// Present if the batch is a marker.
    pub(super) outcome: Option<TransactionOutcome>,
}

fn field<const LEN: usize>(batch: &[u8], at: usize) -> Option<[u8; LEN]> {
    batch.get(at..)?.first_chunk().copied()
}

/// Returns the number of records that the header states.
pub(super) fn record_count(batch: &[u8]) -> Option<u32> {
    field(batch, RECORD_COUNT_AT).map(u32::from_be_bytes)
}

impl TransactionalBatch {
    /// Returns `None` for a batch outside a transaction, and for one without records.
    pub(super) fn decode(batch: &[u8]) -> Option<Self> {
        let attributes = u16::from_be_bytes(field(batch, ATTRIBUTES_AT)?);
        let is_transactional = batch[MAGIC_AT] == MAGIC && attributes & TRANSACTIONAL_BIT != 0;
        if !is_transactional || record_count(batch)? == 0 {
            return None;
        }
        let outcome = if attributes & CONTROL_BIT == 0 {
            None
        } else if u16::from_be_bytes(field(batch, CONTROL_TYPE_AT)?) == COMMIT_TYPE {
            Some(TransactionOutcome::Commit)
        } else {
            Some(TransactionOutcome::Abort)
        };
        Some(Self {
            producer_id: u64::from_be_bytes(field(batch, PRODUCER_ID_AT)?),
            epoch: u16::from_be_bytes(field(batch, PRODUCER_EPOCH_AT)?),
            outcome,
        })
    }
}
