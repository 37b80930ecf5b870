//! The metrics of live subjects. No label holds a subject, because subjects are unbounded.

use telemetry::metrics::{Counter, Family, Gauge, Registry};

pub(super) struct Metrics {
    pub(super) published_messages: Counter,
    pub(super) published_bytes: Counter,
    pub(super) unmatched_messages: Counter,
    pub(super) delivered_messages: Counter,
    pub(super) delivered_bytes: Counter,
    pub(super) dropped_messages: Counter,
    pub(super) pauses: Counter,
    pub(super) slow_subscribers: Family<Counter>,
    pub(super) subscriptions: Gauge,
    pub(super) index_bytes: Gauge,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let slow_subscribers = registry.counters(
            "messaging_quartet_live_slow_subscribers",
            "Live subscribers that were disconnected because they read too slowly",
            &["protocol"],
        );
        // An alert on an increase misses the first one unless the series already exists.
        for protocol in ["nats", "rest"] {
            slow_subscribers.with(&[protocol]).add(0);
        }
        Self {
            published_messages: registry.counter(
                "messaging_quartet_live_published_messages",
                "Live messages that were published on this broker",
            ),
            published_bytes: registry.counter(
                "messaging_quartet_live_published_bytes",
                "Bytes of headers and payloads of the live messages that were published on this broker",
            ),
            unmatched_messages: registry.counter(
                "messaging_quartet_live_unmatched_messages",
                "Live messages that were published on this broker and had no receiver",
            ),
            delivered_messages: registry.counter(
                "messaging_quartet_live_delivered_messages",
                "Live messages that were queued for subscribers of this broker, once per subscription",
            ),
            delivered_bytes: registry.counter(
                "messaging_quartet_live_delivered_bytes",
                "Bytes of headers and payloads that were queued for live subscribers of this broker",
            ),
            dropped_messages: registry.counter(
                "messaging_quartet_live_dropped_messages",
                "Live messages that a subscriber of this broker could not take, because it was \
                 full or had left",
            ),
            pauses: registry.counter(
                "messaging_quartet_live_publisher_pauses",
                "Pauses of a live publisher or an incoming link for a congested subscriber or link",
            ),
            slow_subscribers,
            subscriptions: registry
                .gauge("messaging_quartet_live_subscriptions", "Live subscriptions on this broker"),
            index_bytes: registry.gauge(
                "messaging_quartet_live_index_bytes",
                "Estimated memory of the live subscriptions of this broker and the interest of the others",
            ),
        }
    }
}
