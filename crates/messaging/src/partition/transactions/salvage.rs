//! Transactions in a [salvage](crate::salvage), from the first gap in the log on.
//!
//! A gap can hold the opening of a transaction, and a rewrite omits it. The salvage then opens the
//! transaction at its first record, with the lowest number that it can have. A gap that damage has caused
//! can also hold a marker, so the records of a producer before and after it may belong to different
//! transactions.
//!
//! **Invariant:** a marker decides a record only if no such gap lies between them, or if the number of the
//! marker proves that both belong to one transaction. All other records are hidden and reported, unless
//! their transaction has a known number and can be left to its coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::aborted::Aborted;
use super::{Marker, TransactionId, TransactionOutcome, Transactions, decode_open};
use crate::frame::Decoded;
use crate::ids::{Millis, Offset};
use crate::partition::kafka_header::TransactionalBatch;
use crate::partition::{AppendBatch, BatchFormat, BatchOrigin, Content, Partition, Rewrite};

/// The cause of a gap between two entries that a salvage applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    /// Log compaction, which keeps the marker of every remaining record.
    Compaction,
    /// Damage, or any other cause that can separate records from their marker.
    Loss,
}

/// Records whose transactions have lost their outcome, by producer ID.
#[derive(Debug, Default)]
pub(crate) struct LostOutcomes {
    /// They are hidden permanently.
    pub(crate) hidden: BTreeMap<u64, Vec<Range<u64>>>,
    /// Their transaction stays open until its coordinator ends it.
    pub(crate) undecided: BTreeMap<u64, Vec<Range<u64>>>,
}

/// The uncertainty that gaps add to the transactions of a partition.
#[derive(Debug, Default)]
pub(crate) struct TransactionSalvage {
    /// The end of the log at the last [`Gap::Loss`].
    last_loss: Option<u64>,
    /// The producers with an opening or a marker since the last gap. Their entries apply as usual.
    synchronized: BTreeSet<u64>,
    /// The producers whose open transaction has only a lower bound as its number.
    unconfirmed: BTreeSet<u64>,
    /// For an open transaction, the end of the last batch that a rewrite lists as aborted.
    aborted_until: BTreeMap<u64, u64>,
    /// The original offset after the sources of the last adopted rewrite.
    adopted_until: u64,
    lost: LostOutcomes,
}

impl TransactionSalvage {
    /// Records a gap before the next entry.
    pub(crate) fn pass_gap(&mut self, partition: &mut Partition, gap: Gap) {
        partition.close_span();
        self.synchronized.clear();
        if gap == Gap::Loss {
            self.last_loss = Some(partition.log_end().0);
            if let Some(log) = &mut partition.log {
                log.transactions.interrupt();
            }
        }
    }

    /// Prepares the partition for an entry that follows a gap.
    pub(crate) fn prepare(&mut self, partition: &mut Partition, payload: &[u8]) {
        if let Some(opening) = decode_open(payload) {
            return self.prepare_opening(partition, opening.command);
        }
        let Some(entry) = AppendBatch::decode(payload) else { return };
        match entry.command.origin {
            BatchOrigin::Transactional(sequence) => {
                self.prepare_records(partition, sequence.producer_id, sequence.epoch, entry.stamp);
            }
            BatchOrigin::Marker(marker) => self.prepare_marker(partition, marker),
            _ => (),
        }
    }

    /// Applies the transactional batches and markers of a rewrite, whose span was just appended at
    /// `first`.
    pub(crate) fn adopt(
        &mut self,
        partition: &mut Partition,
        entry: &Decoded<Rewrite>,
        payload: &[u8],
        first: Offset,
    ) {
        let sources = &entry.command.sources.offsets;
        // The rewrite repeats the markers of another one, which must not end later transactions.
        if sources.start < self.adopted_until {
            self.last_loss = Some(first.0);
            partition.transactions_mut().interrupt();
        }
        self.adopted_until = sources.end;
        self.synchronized.clear();
        for chunk in entry.command.chunks(first, entry.records) {
            let Content::Batch { info, len } = chunk.content else { continue };
            let bytes = payload.get(chunk.at..chunk.at + len as usize);
            let kafka_bytes = bytes.filter(|_| info.format == BatchFormat::Kafka);
            let Some(batch) = kafka_bytes.and_then(TransactionalBatch::decode) else { continue };
            match batch.outcome {
                Some(outcome) => self.adopt_marker(partition, batch, outcome, chunk.first),
                None => self.adopt_records(partition, batch, chunk.first.0..chunk.end()),
            }
        }
        partition.update_stable_end();
    }

    /// Aborts the open transactions that no coordinator can identify.
    pub(crate) fn finish(mut self, partition: &mut Partition) -> LostOutcomes {
        let Some(last_loss) = self.last_loss.filter(|_| partition.has_log_state()) else {
            return self.lost;
        };
        for producer_id in std::mem::take(&mut self.unconfirmed) {
            self.abandon(partition, producer_id);
        }
        let log_end = partition.log_end().0;
        let transactions = partition.transactions_mut();
        for (producer_id, open) in &transactions.open {
            if open.first_offset().is_some_and(|first| first < last_loss) {
                self.lost.undecided.insert(*producer_id, open.records.clone());
            }
        }
        let stable_end = transactions.first_unstable().unwrap_or(log_end);
        transactions.aborted.restore_order(stable_end);
        self.lost
    }

    fn prepare_opening(&mut self, partition: &mut Partition, id: TransactionId) {
        let producer_id = id.producer_id;
        let newest = partition.transactions_mut().newest(producer_id);
        let replaces_assumed = newest == Some(id) && self.unconfirmed.contains(&producer_id);
        if newest < Some(id) || replaces_assumed {
            self.abandon(partition, producer_id);
            self.synchronized.insert(producer_id);
        }
    }

    /// Opens a transaction for a batch, if a gap may hold its opening.
    fn prepare_records(
        &mut self,
        partition: &mut Partition,
        producer_id: u64,
        epoch: u16,
        stamp: Millis,
    ) {
        let transactions = partition.transactions_mut();
        let is_fenced = transactions.newest(producer_id).is_some_and(|newest| newest.epoch > epoch);
        if is_fenced || self.synchronized.contains(&producer_id) {
            return;
        }
        if let Some(open) = transactions.open.get_mut(&producer_id)
            && open.id.epoch == epoch
        {
            if std::mem::take(&mut open.is_interrupted) {
                self.unconfirmed.insert(producer_id);
            }
            return;
        }
        let previous = transactions.ended.get(&producer_id).map_or(0, |ended| ended.id.number);
        self.abandon(partition, producer_id);
        let assumed = TransactionId::new(producer_id, epoch, previous + 1);
        partition.replace_open_transaction(assumed, stamp);
        self.unconfirmed.insert(producer_id);
    }

    /// Leaves only those records in the open transaction that the marker decides.
    fn prepare_marker(&mut self, partition: &mut Partition, marker: Marker) {
        let ended = marker.transaction;
        let producer_id = ended.producer_id;
        let open = partition.transactions_mut().open_id(producer_id);
        // The partition ignores the marker of an earlier transaction.
        let Some(open) = open.filter(|open| *open <= ended) else { return };
        self.synchronized.insert(producer_id);
        let is_identified = open.number == ended.number;
        let is_other = !is_identified && !self.unconfirmed.contains(&producer_id);
        if is_other || (marker.outcome == TransactionOutcome::Commit && open.epoch != ended.epoch) {
            return self.abandon(partition, producer_id);
        }
        let last_loss = if is_identified { None } else { self.last_loss };
        self.hide_uncertain(partition, producer_id, last_loss, marker.outcome);
        if let Some(open) = partition.transactions_mut().open.get_mut(&producer_id) {
            open.id = ended;
        }
    }

    fn adopt_records(
        &mut self,
        partition: &mut Partition,
        batch: TransactionalBatch,
        offsets: Range<u64>,
    ) {
        let producer_id = batch.producer_id;
        let now = partition.state.now;
        self.prepare_records(partition, producer_id, batch.epoch, now);
        let open = partition.transactions_mut().open_id(producer_id);
        if open.is_none_or(|open| open.epoch != batch.epoch) {
            return self.hide(partition, producer_id, &[offsets]);
        }
        // The cleaner leaves at least one message in a committed batch.
        if partition.spans().count(offsets.clone()) == 0 {
            self.aborted_until.insert(producer_id, offsets.end);
        }
        partition.transactions_mut().add_records(producer_id, offsets, now);
    }

    /// Applies a marker of a rewrite, which does not store the number of its transaction.
    fn adopt_marker(
        &mut self,
        partition: &mut Partition,
        batch: TransactionalBatch,
        outcome: TransactionOutcome,
        offset: Offset,
    ) {
        let producer_id = batch.producer_id;
        let Some(open) = partition.transactions_mut().open_id(producer_id) else { return };
        if outcome == TransactionOutcome::Commit && open.epoch != batch.epoch {
            return self.abandon(partition, producer_id);
        }
        if !self.unconfirmed.contains(&producer_id) {
            let now = partition.state.now;
            partition.transactions_mut().record_end(open, now);
        }
        self.hide_uncertain(partition, producer_id, self.last_loss, outcome);
        partition.end_transaction(producer_id, outcome, Some(offset));
    }

    /// Before the end of a transaction, hides its records that precede `last_loss`, and those that are
    /// known to have another outcome.
    fn hide_uncertain(
        &mut self,
        partition: &mut Partition,
        producer_id: u64,
        last_loss: Option<u64>,
        outcome: TransactionOutcome,
    ) {
        self.unconfirmed.remove(&producer_id);
        let aborted_until = self.aborted_until.remove(&producer_id);
        let contradicted_until = aborted_until.filter(|_| outcome == TransactionOutcome::Commit);
        if let Some(end) = last_loss.max(contradicted_until) {
            let records = partition.transactions_mut().take_records_before(producer_id, end);
            self.hide(partition, producer_id, &records);
        }
    }

    /// Hides all records of a producer's open transaction, and ends it.
    fn abandon(&mut self, partition: &mut Partition, producer_id: u64) {
        self.hide_uncertain(partition, producer_id, Some(u64::MAX), TransactionOutcome::Abort);
        partition.end_transaction(producer_id, TransactionOutcome::Abort, None);
    }

    /// Makes ascending `records` an aborted transaction without a marker.
    fn hide(&mut self, partition: &mut Partition, producer_id: u64, records: &[Range<u64>]) {
        let Some((first, last)) = records.first().zip(records.last()) else { return };
        for offsets in records {
            if partition.spans().count(offsets.clone()) > 0 {
                self.lost.hidden.entry(producer_id).or_default().push(offsets.clone());
            }
        }
        let aborted =
            Aborted { producer_id, first: first.start, end: last.end, stable_end: first.start };
        partition.transactions_mut().aborted.push_unmarked(aborted);
        partition.state.spans.mark_absent(records);
        partition.update_stable_end();
    }
}

impl Transactions {
    fn open_id(&self, producer_id: u64) -> Option<TransactionId> {
        self.open.get(&producer_id).map(|open| open.id)
    }

    /// Removes the offsets below `end` from the open transaction of a producer, and returns them.
    fn take_records_before(&mut self, producer_id: u64, end: u64) -> Vec<Range<u64>> {
        let Some(open) = self.open.get_mut(&producer_id) else { return Vec::new() };
        if let Some(first) = open.first_offset() {
            self.first_offsets.remove(&first);
        }
        let mut taken = Vec::new();
        for offsets in std::mem::take(&mut open.records) {
            if offsets.start < end {
                taken.push(offsets.start..offsets.end.min(end));
            }
            if offsets.end > end {
                open.records.push(offsets.start.max(end)..offsets.end);
            }
        }
        if let Some(first) = open.first_offset() {
            self.first_offsets.insert(first);
        }
        taken
    }
}

impl Partition {
    /// Finds the aborted transactions whose markers were in lost entries.
    pub(in crate::partition) fn find_lost_markers(&mut self) {
        let Some(log) = &mut self.log else { return };
        let spans = &self.state.spans;
        let is_stored =
            |offset| spans.at(Offset(offset)).is_some_and(|span| span.first.0 <= offset);
        log.transactions.aborted.find_lost_markers(is_stored);
    }
}
