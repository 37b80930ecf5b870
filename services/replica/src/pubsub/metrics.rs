//! The metrics of Pub/Sub, and its part of the node's status.

use std::sync::Arc;

use redis::{Delivery, PubSub};
use serde::Serialize;
use telemetry::metrics::{Counter, Gauge, Registry};

use super::{Bus, Connectivity};

pub(crate) struct Metrics {
    published: Counter,
    delivered: Counter,
    pub(crate) delivered_bytes: Counter,
    pub(super) connected: Gauge,
    /// Subscribers that were disconnected because they did not read their messages.
    pub(crate) slow_subscribers: Counter,
    /// Subscribers that were disconnected because this node may have missed messages.
    pub(crate) interrupted_subscribers: Counter,
}

impl Metrics {
    pub(super) fn new(local: &Arc<PubSub>, registry: &Registry) -> Self {
        let subscribers = registry
            .gauge("redis_pubsub_subscribers", "Redis connections that have a subscription");
        let names = registry.gauges(
            "redis_pubsub_subscribed_names",
            "Distinct channels, patterns and shard channels that have a subscriber on this node",
            &["kind"],
        );
        let local = Arc::clone(local);
        registry.before_encoding(move || {
            let counts = local.counts();
            subscribers.set_count(counts.subscribers);
            names.with(&["channel"]).set_count(counts.channels);
            names.with(&["pattern"]).set_count(counts.patterns);
            names.with(&["shard_channel"]).set_count(counts.shard_channels);
        });
        let disconnects = registry.counters(
            "redis_pubsub_disconnects",
            "Subscribers that were disconnected because they were slow, or because this node's \
             connection to the primary was interrupted",
            &["reason"],
        );
        Self {
            published: registry.counter(
                "redis_pubsub_published_messages",
                "Messages and keyspace notifications of the whole group that have reached this node",
            ),
            delivered: registry.counter(
                "redis_pubsub_delivered_messages",
                "Messages that were queued for subscribers, counted once per subscription",
            ),
            delivered_bytes: registry.counter(
                "redis_pubsub_delivered_bytes",
                "Size of the messages that were queued for subscribers",
            ),
            connected: registry.gauge(
                "redis_pubsub_connected",
                "1 if this node receives the Pub/Sub messages of its group",
            ),
            slow_subscribers: disconnects.with(&["slow"]),
            interrupted_subscribers: disconnects.with(&["interrupted"]),
        }
    }

    pub(super) fn count(&self, published: usize, delivery: Delivery) {
        self.published.add(published as u64);
        self.delivered.add(delivery.messages);
        self.delivered_bytes.add(delivery.bytes);
    }
}

/// Pub/Sub of the Redis clients of one node. The counters start with its process.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(crate) struct PubSubStatus {
    /// The node receives the messages of its group.
    connected: bool,
    /// Connections that have a subscription.
    subscribers: u64,
    /// Distinct channels that have a subscriber.
    channels: u64,
    /// Distinct patterns that have a subscriber.
    patterns: u64,
    /// Distinct shard channels that have a subscriber.
    shard_channels: u64,
    /// Messages and keyspace notifications of the whole group that have reached the node.
    published_messages: u64,
    /// Messages that were queued for subscribers, counted once per subscription.
    delivered_messages: u64,
    /// Subscribers that were disconnected because they did not read their messages.
    slow_subscriber_disconnects: u64,
    /// The value of `notify-keyspace-events`; empty if notifications are off.
    keyspace_events: String,
}

impl Bus {
    pub(crate) fn status(&self) -> PubSubStatus {
        let counts = self.local.counts();
        PubSubStatus {
            connected: matches!(self.connectivity(), Connectivity::Connected { .. }),
            subscribers: counts.subscribers,
            channels: counts.channels,
            patterns: counts.patterns,
            shard_channels: counts.shard_channels,
            published_messages: self.metrics.published.get(),
            delivered_messages: self.metrics.delivered.get(),
            slow_subscriber_disconnects: self.metrics.slow_subscribers.get(),
            keyspace_events: self.local.event_flags().to_string(),
        }
    }
}
