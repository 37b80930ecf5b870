//! The metrics of the listener. Messages are counted once per batch.

use nats::ServerError;
use telemetry::metrics::{Counter, Family, Gauge, Histogram, Registry, SECONDS};

pub(crate) struct Metrics {
    pub(crate) connections: Gauge,
    pub(crate) subscriptions: Gauge,
    pub(crate) published: TrafficCounters,
    pub(crate) delivered: TrafficCounters,
    pub(crate) no_responders: Counter,
    pub(crate) slow_consumers: Counter,
    pub(crate) flush_duration: Histogram,
    errors: Family<Counter>,
}

#[derive(Clone)]
pub(crate) struct TrafficCounters {
    messages: Counter,
    bytes: Counter,
}

/// Messages that the metrics have yet to count.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) messages: u64,
    /// The size of their headers and payloads.
    pub(crate) bytes: u64,
}

impl TrafficCounters {
    pub(crate) fn add(&self, traffic: Traffic) {
        if traffic.messages > 0 {
            self.messages.add(traffic.messages);
            self.bytes.add(traffic.bytes);
        }
    }
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> Self {
        Self {
            connections: registry
                .gauge("nats_server_connections", "Open connections of NATS clients"),
            subscriptions: registry
                .gauge("nats_server_subscriptions", "Subscriptions of NATS clients"),
            published: TrafficCounters {
                messages: registry.counter(
                    "nats_server_published_messages",
                    "Messages that NATS clients have published",
                ),
                bytes: registry.counter(
                    "nats_server_published_bytes",
                    "Bytes of the headers and payloads that NATS clients have published",
                ),
            },
            delivered: TrafficCounters {
                messages: registry.counter(
                    "nats_server_delivered_messages",
                    "Messages delivered to NATS clients",
                ),
                bytes: registry.counter(
                    "nats_server_delivered_bytes",
                    "Bytes of the headers and payloads delivered to NATS clients",
                ),
            },
            no_responders: registry.counter(
                "nats_server_no_responders",
                "Requests of NATS clients that had no subscriber, including calls of JetStream's API",
            ),
            slow_consumers: registry.counter(
                "nats_server_slow_consumers",
                "NATS clients that were disconnected because they did not read their messages in time",
            ),
            flush_duration: registry.histogram(
                "nats_server_flush_duration_seconds",
                "Time from a NATS client's `PING` to its `PONG`, which waits until the other brokers know its subscriptions",
                SECONDS,
            ),
            errors: registry.counters(
                "nats_server_errors",
                "Operations and connections of NATS clients that the broker has rejected, by error",
                &["error"],
            ),
        }
    }

    pub(crate) fn count_error(&self, error: &ServerError) {
        self.errors.with(&[error.label()]).inc();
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
