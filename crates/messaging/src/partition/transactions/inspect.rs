//! The queries on the transactions of a partition.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{TransactionId, Transactions};
use crate::ids::{Millis, Offset};
use crate::partition::Partition;

/// The state of a Kafka producer in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ProducerSummary {
    /// The ID of the producer.
    pub producer_id: u64,
    /// Its highest known epoch.
    pub epoch: u16,
    /// The sequence number of its last record in that epoch.
    pub last_sequence: Option<u32>,
    /// The time of its last batch or marker.
    pub last_ms: Millis,
    /// True if one of its transactions has ended.
    pub has_marker: bool,
    /// Its open transaction.
    pub transaction: Option<TransactionId>,
    /// The first offset of that transaction, once it has records.
    pub first_offset: Option<Offset>,
}

impl ProducerSummary {
    fn raise_epoch(&mut self, epoch: u16) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.last_sequence = None;
        }
    }
}

impl Partition {
    pub(super) fn transactions(&self) -> Option<&Transactions> {
        self.log.as_ref().map(|log| &log.transactions)
    }

    /// Returns the first offset of the oldest open transaction, or else the end of the log.
    #[must_use]
    pub fn stable_end(&self) -> Offset {
        Offset(self.offsets().next)
    }

    /// Returns the offset before which one response to a `read_committed` consumer must end, if it
    /// starts at `from`. It is almost always the [stable end](Self::stable_end).
    #[must_use]
    pub fn committed_read_end(&self, from: Offset) -> Offset {
        let stable_end = self.stable_end();
        let unmarked = self.transactions().and_then(|all| all.aborted.next_unmarked_end(from.0));
        unmarked.map_or(stable_end, |end| stable_end.min(Offset(end)))
    }

    /// Returns the producer ID and the first offset of each aborted transaction that overlaps
    /// `offsets`.
    #[must_use]
    pub fn aborted_in(&self, offsets: Range<u64>) -> Vec<(u64, u64)> {
        let Some(transactions) = self.transactions() else { return Vec::new() };
        let overlapping = transactions.aborted.overlapping(offsets);
        overlapping.iter().map(|aborted| (aborted.producer_id, aborted.first)).collect()
    }

    /// Iterates over the open transactions, including those without records.
    pub fn open_transactions(&self) -> impl Iterator<Item = TransactionId> + '_ {
        self.transactions().into_iter().flat_map(|all| all.open.values()).map(|open| open.id)
    }

    /// Returns the time at which the oldest open transaction was opened.
    #[must_use]
    pub fn oldest_transaction_ms(&self) -> Option<Millis> {
        self.transactions()?.open.values().map(|open| open.opened_ms).min()
    }

    /// Returns the Kafka producers that the partition remembers, ascending by ID.
    #[must_use]
    pub fn kafka_producers(&self) -> Vec<ProducerSummary> {
        let mut producers = BTreeMap::new();
        for producer in self.state.producers.kafka_producers() {
            producers.insert(producer.producer_id, producer);
        }
        let Some(transactions) = self.transactions() else {
            return producers.into_values().collect();
        };
        let unknown = |producer_id| ProducerSummary { producer_id, ..ProducerSummary::default() };
        for (id, ended) in &transactions.ended {
            let producer = producers.entry(*id).or_insert_with(|| unknown(*id));
            producer.raise_epoch(ended.id.epoch);
            producer.last_ms = producer.last_ms.max(ended.ended_ms);
            producer.has_marker = true;
        }
        for (id, open) in &transactions.open {
            let producer = producers.entry(*id).or_insert_with(|| unknown(*id));
            producer.raise_epoch(open.id.epoch);
            producer.last_ms = open.written_ms;
            producer.transaction = Some(open.id);
            producer.first_offset = open.first_offset().map(Offset);
        }
        producers.into_values().collect()
    }
}
