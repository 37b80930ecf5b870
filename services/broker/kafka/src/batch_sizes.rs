//! The metrics that show how well the batches of producers are compressed.

use kafka::produced_batch::ValidBatch;
use telemetry::metrics::{Counter, Family, Registry};

/// The sizes of the valid batches, by the codec with which they are stored.
pub(crate) struct BatchSizes {
    stored: Family<Counter>,
    expanded: Family<Counter>,
}

impl BatchSizes {
    pub(crate) fn register(metrics: &Registry) -> Self {
        Self {
            stored: metrics.counters(
                "kafka_server_batch_stored_bytes",
                "Size of the valid batches of producers as they are stored, by codec",
                &["codec"],
            ),
            expanded: metrics.counters(
                "kafka_server_batch_expanded_bytes",
                "Size of the records in those batches without compression, by codec",
                &["codec"],
            ),
        }
    }

    pub(crate) fn record(&self, batch: &ValidBatch) {
        let labels = [batch.codec.name()];
        self.stored.with(&labels).add(batch.bytes.len() as u64);
        self.expanded.with(&labels).add(batch.expanded_bytes.into());
    }
}
