//! The metrics of the listener.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use telemetry::metrics::{Counter, Family, Gauge, Histogram, Registry, SECONDS};

pub(crate) struct Metrics {
    pub(crate) connections: Gauge,
    pub(crate) channels: Gauge,
    pub(crate) consumers: Gauge,
    /// The value of a gauge that changes by many messages at a time.
    pub(crate) unacked: Arc<AtomicU64>,
    pub(crate) published: PublishCounters,
    pub(crate) lost: Counter,
    pub(crate) delivered: Counter,
    pub(crate) settled: SettleCounters,
    pub(crate) transactions: TransactionCounters,
    pub(crate) uncommitted_bytes: Gauge,
    pub(crate) errors: Family<Counter>,
    pub(crate) durations: Family<Histogram>,
}

pub(crate) struct PublishCounters {
    pub(crate) stored: Counter,
    pub(crate) unroutable: Counter,
    pub(crate) rejected: Counter,
    pub(crate) unknown: Counter,
}

pub(crate) struct SettleCounters {
    pub(crate) ack: Counter,
    pub(crate) requeue: Counter,
    pub(crate) reject: Counter,
}

pub(crate) struct TransactionCounters {
    pub(crate) committed: Counter,
    pub(crate) rolled_back: Counter,
    pub(crate) failed: Counter,
}

impl TransactionCounters {
    fn register(registry: &Registry) -> Self {
        let transactions = registry.counters(
            "amqp_server_transactions",
            "AMQP transactions that had a publish or a settlement, by outcome",
            &["outcome"],
        );
        Self {
            committed: transactions.with(&["committed"]),
            rolled_back: transactions.with(&["rolled_back"]),
            failed: transactions.with(&["failed"]),
        }
    }
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> Self {
        let published = registry.counters(
            "amqp_server_published_messages",
            "Messages that AMQP clients have published, by outcome",
            &["outcome"],
        );
        let settled = registry.counters(
            "amqp_server_settled_messages",
            "Deliveries that AMQP clients have acknowledged, requeued or rejected",
            &["outcome"],
        );
        let unacked = Arc::new(AtomicU64::new(0));
        let unacked_gauge = registry
            .gauge("amqp_server_unacked_messages", "Deliveries to AMQP clients that await an ack");
        let observed = Arc::clone(&unacked);
        registry.before_encoding(move || unacked_gauge.set_count(observed.load(Relaxed)));
        Self {
            connections: registry
                .gauge("amqp_server_connections", "Open connections of AMQP clients"),
            channels: registry.gauge("amqp_server_channels", "Open channels of AMQP clients"),
            consumers: registry.gauge("amqp_server_consumers", "Consumers on AMQP channels"),
            unacked,
            published: PublishCounters {
                stored: published.with(&["stored"]),
                unroutable: published.with(&["unroutable"]),
                rejected: published.with(&["rejected"]),
                unknown: published.with(&["unknown"]),
            },
            lost: registry.counter(
                "amqp_server_lost_messages",
                "Messages that were rejected, or whose outcome is unknown, on channels without confirms",
            ),
            delivered: registry
                .counter("amqp_server_delivered_messages", "Messages delivered to AMQP clients"),
            settled: SettleCounters {
                ack: settled.with(&["ack"]),
                requeue: settled.with(&["requeue"]),
                reject: settled.with(&["reject"]),
            },
            transactions: TransactionCounters::register(registry),
            uncommitted_bytes: registry.gauge(
                "amqp_server_uncommitted_bytes",
                "Memory of the messages in open AMQP transactions",
            ),
            errors: registry.counters(
                "amqp_server_errors",
                "AMQP channels and connections that the broker has closed, by reply code",
                &["code"],
            ),
            durations: registry.histograms(
                "amqp_server_method_duration_seconds",
                "Duration of the AMQP methods that wait for the cluster, other than `basic.publish`",
                &["method"],
                SECONDS,
            ),
        }
    }
}

/// Counts one object in a gauge until it is dropped.
pub(crate) struct GaugeGuard(Gauge);

impl GaugeGuard {
    pub(crate) fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
