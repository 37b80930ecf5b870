//! Transactions in a [salvage](crate::salvage).
//!
//! A transaction keeps its intact records if its commit marker is intact. If its marker is lost, it stays
//! open until its coordinator ends it, or until the next transaction of its producer aborts it.

use super::TransactionId;
use crate::ids::{Millis, Offset};
use crate::partition::{AppendBatch, BatchOrigin, Partition, RecordSequence};

/// The number of a transaction whose opening entry is lost. Coordinators count from 1.
const UNKNOWN_NUMBER: u64 = 0;

impl Partition {
    /// Prepares for an entry after a lost one, which may have opened the entry's transaction.
    pub(in crate::partition) fn assume_lost_opening(&mut self, payload: &[u8]) {
        let Some(entry) = AppendBatch::decode(payload) else { return };
        match entry.command.origin {
            BatchOrigin::Transactional(sequence) => {
                match self.transactions_mut().open.get_mut(&sequence.producer_id) {
                    Some(open) if open.id.epoch >= sequence.epoch => open.is_interrupted = false,
                    _ => self.assume_open(sequence, entry.stamp),
                }
            }
            BatchOrigin::Marker(marker) => {
                let ended = marker.transaction;
                let assumed = TransactionId { number: UNKNOWN_NUMBER, ..ended };
                let transactions = self.transactions_mut();
                let last = transactions.ended.get(&ended.producer_id);
                let is_duplicate = last.is_some_and(|last| last.id >= ended);
                if let Some(open) = transactions.open.get_mut(&ended.producer_id)
                    && open.id == assumed
                    && !is_duplicate
                {
                    open.id = ended;
                }
            }
            _ => (),
        }
    }

    fn assume_open(&mut self, sequence: RecordSequence, stamp: Millis) {
        if self.transactions_mut().check_epoch(sequence).is_ok() {
            let id = TransactionId::new(sequence.producer_id, sequence.epoch, UNKNOWN_NUMBER);
            self.replace_open_transaction(id, stamp);
        }
    }

    /// Finds the aborted transactions whose markers were in lost entries.
    pub(in crate::partition) fn find_lost_markers(&mut self) {
        let Some(log) = &mut self.log else { return };
        let spans = &self.state.spans;
        let is_stored =
            |offset| spans.at(Offset(offset)).is_some_and(|span| span.first.0 <= offset);
        log.transactions.aborted.find_lost_markers(is_stored);
    }
}
