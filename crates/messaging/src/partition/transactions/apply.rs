//! Applies the entries of a transaction: its opening, its batches and its marker.

use consensus::Index;

use super::aborted::Aborted;
use super::{MAX_OPEN_TRANSACTIONS, Marker, TransactionId, TransactionOutcome, Transactions};
use crate::ids::{Millis, Offset};
use crate::offset_index::offsets::Offsets;
use crate::partition::apply::Batch;
use crate::partition::{Fenced, Partition, PartitionReply, RecordSequence, State};

/// The time of last use of a producer with an open transaction, which makes it the last to be evicted.
const IN_USE: Millis = Millis::MAX;

impl Partition {
    /// Opens a transaction. An older open one of the same producer is aborted: its coordinator would
    /// have ended it first if it had known it.
    pub(in crate::partition) fn open_transaction(
        &mut self,
        id: TransactionId,
        stamp: Millis,
    ) -> PartitionReply {
        let transactions = self.transactions_mut();
        let open = transactions.open.get(&id.producer_id).map(|open| open.id);
        if open == Some(id) {
            return PartitionReply::Done;
        }
        if let Some(newest) = transactions.newest(id.producer_id).filter(|newest| *newest >= id) {
            return PartitionReply::Fenced(Fenced::Stale { known: newest.epoch.into() });
        }
        if open.is_none() && transactions.open.len() >= MAX_OPEN_TRANSACTIONS {
            return PartitionReply::Fenced(Fenced::TooMany);
        }
        self.convert_to_spans();
        self.replace_open_transaction(id, stamp);
        PartitionReply::Done
    }

    /// Like [`Self::open_transaction`], without any check.
    pub(super) fn replace_open_transaction(&mut self, id: TransactionId, stamp: Millis) {
        self.end_transaction(id.producer_id, TransactionOutcome::Abort, None);
        let now = self.state.now.max(stamp);
        self.transactions_mut().insert_open(id, now);
        self.state.producers.set_last_use(id.producer_id, IN_USE);
    }

    /// Appends the batch of a Kafka producer that is not within a transaction.
    pub(in crate::partition) fn append_idempotent(
        &mut self,
        index: Index,
        sequence: RecordSequence,
        batch: Batch<'_>,
    ) -> PartitionReply {
        match self.transactions_mut().check_outside(sequence) {
            Ok(()) => self.publish_sequence(index, sequence, batch),
            Err(fenced) => self.reject_batch(fenced),
        }
    }

    /// Appends a batch to the open transaction of its producer.
    pub(in crate::partition) fn append_transactional(
        &mut self,
        index: Index,
        sequence: RecordSequence,
        batch: Batch<'_>,
    ) -> PartitionReply {
        if let Err(fenced) = self.transactions_mut().check_within(sequence) {
            return self.reject_batch(fenced);
        }
        let check = self.state.producers.check_records(sequence, batch.count());
        let published = match self.append_checked(index, check, batch) {
            Ok(published) => published,
            Err(rejection) => return rejection,
        };
        self.state.producers.record_records(sequence, published, IN_USE);
        let offsets = published.first.0..published.first.0 + published.count;
        let now = self.state.now;
        self.transactions_mut().add_records(sequence.producer_id, offsets, now);
        self.update_stable_end();
        self.trim();
        PartitionReply::Published(published)
    }

    /// Applies a [`Marker`], whose control batch is `batch`.
    pub(in crate::partition) fn apply_marker(
        &mut self,
        index: Index,
        marker: Marker,
        batch: Batch<'_>,
    ) -> PartitionReply {
        let Marker { transaction, outcome } = marker;
        let producer_id = transaction.producer_id;
        let open = self.transactions_mut().open.get(&producer_id).map(|open| open.id);
        let ends_open = open.is_some_and(|open| match outcome {
            TransactionOutcome::Commit => open == transaction,
            TransactionOutcome::Abort => open <= transaction,
        });
        let reply = if ends_open {
            let published = match self.append(index, batch) {
                Ok(published) => published,
                Err(rejection) => return rejection,
            };
            self.end_transaction(producer_id, outcome, Some(published.first));
            PartitionReply::Published(published)
        } else {
            // The control batch is not appended, so no span may cover it.
            self.state.spans.close();
            // The commit of a later transaction must not make the records of this one visible.
            if open.is_some_and(|open| open < transaction) {
                self.end_transaction(producer_id, TransactionOutcome::Abort, None);
            }
            PartitionReply::Done
        };
        let now = self.state.now;
        self.transactions_mut().record_end(transaction, now);
        self.trim();
        reply
    }

    /// Ends the open transaction of a producer, if it has one. `marker` is the offset of its marker.
    pub(super) fn end_transaction(
        &mut self,
        producer_id: u64,
        outcome: TransactionOutcome,
        marker: Option<Offset>,
    ) {
        let Some(open) = self.transactions_mut().remove_open(producer_id) else { return };
        if open.first_offset().is_some() {
            let stable_end = self.stable_end();
            self.stable_history.record(self.state.now, stable_end);
        }
        self.state.producers.set_last_use(producer_id, self.state.now);
        self.update_stable_end();
        let mut hidden = Vec::new();
        if outcome == TransactionOutcome::Abort
            && let Some(first) = open.first_offset()
        {
            let end = marker.map_or(self.log_end().0, |marker| marker.0 + 1);
            let aborted = Aborted { producer_id, first, end, stable_end: self.stable_end().0 };
            let index = &mut self.transactions_mut().aborted;
            match marker {
                Some(_) => index.push(aborted),
                None => index.push_unmarked(aborted),
            }
            hidden = open.records;
        }
        if let Some(Offset(marker)) = marker {
            hidden.push(marker..marker + 1);
        }
        let State { spans, subscriptions, .. } = &mut self.state;
        spans.mark_absent(&hidden);
        let offsets = Offsets::new(spans, None);
        for subscription in subscriptions.values_mut() {
            subscription.skip_absent(offsets);
        }
    }

    /// Copies the first unstable offset to the spans, where [`Offsets`] finds it.
    pub(in crate::partition) fn update_stable_end(&mut self) {
        self.state.spans.first_unstable =
            self.transactions().and_then(Transactions::first_unstable);
    }

    fn reject_batch(&mut self, fenced: Fenced) -> PartitionReply {
        // The entry has records that were not appended, so no span may cover it.
        self.state.spans.close();
        PartitionReply::Fenced(fenced)
    }

    /// Only an entry of version 11 may call this.
    pub(super) fn transactions_mut(&mut self) -> &mut Transactions {
        &mut self.log_state_mut().transactions
    }
}
