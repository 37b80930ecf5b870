//! The metrics of the transaction coordinators on this broker.

use std::sync::Arc;
use std::time::Duration;

use erased::join_all;
use kafka::transaction::{EndReason, Reply, Request, Statistics};
use telemetry::metrics::{Counter, Family, Gauge, Registry};

use super::Transactions;
use crate::directory::{PartitionHandle, RouteTarget};
use crate::route::OpContext;

/// Also the longest time until a new leader loads its transactions.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct TransactionMetrics {
    /// By the reason for the end.
    pub(super) ended: Family<Counter>,
    ids: Gauge,
    open: Gauge,
    oldest_age: Gauge,
}

impl TransactionMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        use EndReason::{Aborted, Committed, Fenced, Recovered, Terminated, TimedOut};
        let ended = registry.counters(
            "kafka_server_transactions",
            "Kafka transactions that this broker has decided, by outcome",
            &["outcome"],
        );
        // A rate misses the first event of a series that does not start at 0.
        for reason in [Committed, Aborted, TimedOut, Fenced, Terminated, Recovered] {
            drop(ended.with(&[reason.name()]));
        }
        Self {
            ended,
            ids: registry.gauge(
                "kafka_server_transactional_ids",
                "Transactional IDs that this broker coordinates",
            ),
            open: registry.gauge(
                "kafka_server_open_transactions",
                "Open Kafka transactions that this broker coordinates",
            ),
            oldest_age: registry.gauge(
                "kafka_server_oldest_transaction_age_seconds",
                "Age of the oldest open Kafka transaction that this broker coordinates, or 0",
            ),
        }
    }
}

impl Transactions {
    /// Keeps the gauges current. It never returns.
    ///
    /// This also starts the coordinator of a new leader, which must repeat markers and enforce timeouts
    /// even if no client calls.
    pub(super) async fn sample_shards(self) {
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let partitions = self.topic.led_partitions();
            let mut reads = Vec::new();
            for partition in &partitions {
                reads.push(self.statistics(partition));
            }
            let samples: Vec<Statistics> = join_all(reads).await.into_iter().flatten().collect();
            self.metrics.ids.set_count(samples.iter().map(|sample| sample.ids).sum());
            self.metrics
                .open
                .set_count(samples.iter().map(|sample| sample.open_transactions).sum());
            let now_ms = self.router.node.now_ms();
            let oldest_ms = samples.iter().filter_map(|sample| sample.oldest_started_ms).min();
            let age_ms = now_ms.saturating_sub(oldest_ms.unwrap_or(now_ms));
            self.metrics.oldest_age.set(age_ms as f64 / 1_000.0);
        }
    }

    /// Returns `None` unless this broker coordinates the partition. It does not confirm the leadership,
    /// so that an idle Raft group stays quiet.
    async fn statistics(&self, partition: &Arc<PartitionHandle>) -> Option<Statistics> {
        let Ok(RouteTarget::Leader { group, led }) = partition.route.resolve() else { return None };
        let ctx = OpContext::new(&self.router, partition, group, Some(led), ());
        // The reply waits for the coordinator's writes, which must not delay the other partitions.
        let call = self.shards.call(&ctx, Request::Statistics);
        match tokio::time::timeout(SAMPLE_INTERVAL, call).await {
            Ok(Ok(Ok(Reply::Statistics(statistics)))) => Some(statistics),
            _ => None,
        }
    }
}
