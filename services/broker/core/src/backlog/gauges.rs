//! The backlog gauges.

use telemetry::metrics::{Family, Gauge, Overflow, Registry};

use super::sampler::{Backlog, QUEUE_DROP_REASONS, SUBSCRIPTION_DROP_REASONS, Sample};

const QUEUE: &[&str] = &["messaging_destination_name"];
const SUBSCRIPTION: &[&str] =
    &["messaging_destination_name", "messaging_destination_subscription_name"];

pub(super) struct Gauges {
    queues: BacklogGauges,
    subscriptions: BacklogGauges,
    queue_ready: Family<Gauge>,
    queue_bytes: Family<Gauge>,
    topic_bytes: Family<Gauge>,
    dead_letters: Family<Gauge>,
    /// Replicated totals. They are gauges because they move between brokers with the leadership.
    queue_dropped: Family<Gauge>,
    subscription_dropped: Family<Gauge>,
    queue_pinned_bytes: Family<Gauge>,
    topic_pinned_bytes: Family<Gauge>,
    open_transactions: Family<Gauge>,
    transaction_age: Family<Gauge>,
}

/// The gauges that both queues and subscriptions have.
struct BacklogGauges {
    messages: Family<Gauge>,
    in_flight: Family<Gauge>,
    delayed: Family<Gauge>,
    pending_dead_letters: Family<Gauge>,
    age: Family<Gauge>,
}

impl Gauges {
    pub(super) fn new(registry: &Registry) -> Self {
        Self {
            queues: BacklogGauges::of_queues(registry),
            subscriptions: BacklogGauges::of_subscriptions(registry),
            queue_ready: registry.gauges(
                "messaging_quartet_queue_ready_messages",
                "Messages in a queue that wait for a consumer",
                QUEUE,
            ),
            queue_bytes: registry.gauges(
                "messaging_quartet_queue_bytes",
                "Size of the messages in a queue, reported by its leader",
                QUEUE,
            ),
            topic_bytes: registry.gauges(
                "messaging_quartet_topic_bytes",
                "Size of the messages of a topic, in the partitions that this broker leads",
                &["messaging_destination_name"],
            ),
            dead_letters: registry.gauges(
                "messaging_quartet_queue_dead_letters",
                "Messages in a queue that is the dead-letter queue of a queue or subscription",
                QUEUE,
            ),
            queue_dropped: registry.gauges(
                "messaging_quartet_queue_dropped_messages",
                "Messages that a queue has removed unacknowledged since it was created, by reason: \
                 expired, max_deliveries, overflow or purge",
                &["messaging_destination_name", "reason"],
            ),
            subscription_dropped: registry.gauges(
                "messaging_quartet_subscription_dropped_messages",
                "Messages that a subscription has lost unacknowledged since it was created, by \
                 reason: retention, max_deliveries, compaction or seek (includes topic purges)",
                &[
                    "messaging_destination_name",
                    "messaging_destination_subscription_name",
                    "reason",
                ],
            ),
            queue_pinned_bytes: registry.gauges(
                "messaging_quartet_queue_pinned_bytes",
                "Log bytes that a queue retains: its messages and the removed ones in their batches",
                QUEUE,
            ),
            topic_pinned_bytes: registry.gauges(
                "messaging_quartet_topic_pinned_bytes",
                "Log bytes that a topic retains in the partitions that this broker leads: its \
                 messages and the removed messages, acks and duplicates between them",
                &["messaging_destination_name"],
            ),
            open_transactions: registry.gauges(
                "messaging_quartet_topic_open_transactions",
                "Open Kafka transactions of a topic, summed over the partitions that this broker leads",
                &["messaging_destination_name"],
            ),
            transaction_age: registry.gauges(
                "messaging_quartet_topic_oldest_transaction_age_seconds",
                "Time since the oldest open Kafka transaction of a topic was opened, in the partitions \
                 that this broker leads",
                &["messaging_destination_name"],
            ),
        }
    }

    /// Replaces all series with those of `sample`.
    pub(super) fn set(&self, sample: &Sample) {
        self.set_queues(sample);
        self.set_topics(sample);
        self.set_subscriptions(sample);
    }

    fn set_queues(&self, sample: &Sample) {
        let queues = sample.queues.iter().map(|(name, backlog)| ([name.as_str()], backlog));
        let queues: Vec<_> = queues.collect();
        self.queues.set(&queues);
        set_counts(&self.queue_ready, &queues, |backlog| backlog.depth.ready);
        set_counts(&self.queue_bytes, &queues, |backlog| backlog.bytes);
        set_counts(&self.queue_pinned_bytes, &queues, |backlog| backlog.pinned_bytes);

        let targets = sample.dead_letter_queues.iter();
        let targets = targets.filter_map(|name| Some(([name.as_str()], sample.queues.get(name)?)));
        set_counts(&self.dead_letters, &targets.collect::<Vec<_>>(), |backlog| backlog.messages);

        let dropped = queues.iter().flat_map(|&([queue], backlog)| {
            let totals = QUEUE_DROP_REASONS.into_iter().zip(backlog.dropped);
            totals.map(move |(reason, total)| ([queue, reason], total as f64))
        });
        self.queue_dropped.set_all(dropped, Overflow::Sum);
    }

    fn set_subscriptions(&self, sample: &Sample) {
        let subscriptions: Vec<_> = sample
            .subscriptions
            .iter()
            .map(|((topic, name), backlog)| ([topic.as_str(), name.as_str()], backlog))
            .collect();
        self.subscriptions.set(&subscriptions);

        let dropped = subscriptions.iter().flat_map(|&([topic, name], backlog)| {
            let totals = SUBSCRIPTION_DROP_REASONS.into_iter().zip(backlog.dropped);
            totals.map(move |(reason, total)| ([topic, name, reason], total as f64))
        });
        self.subscription_dropped.set_all(dropped, Overflow::Sum);
    }

    fn set_topics(&self, sample: &Sample) {
        let sizes = sample.topic_bytes.iter();
        let sizes = sizes.map(|(topic, bytes)| ([topic.as_str()], *bytes as f64));
        self.topic_bytes.set_all(sizes, Overflow::Sum);

        let pinned = sample.topic_pinned_bytes.iter();
        let pinned = pinned.map(|(topic, bytes)| ([topic.as_str()], *bytes as f64));
        self.topic_pinned_bytes.set_all(pinned, Overflow::Sum);

        let transactions = || sample.transactions.iter();
        let counts = transactions().map(|(topic, open)| ([topic.as_str()], open.count as f64));
        self.open_transactions.set_all(counts, Overflow::Sum);
        let ages =
            transactions().map(|(topic, open)| ([topic.as_str()], open.age_ms as f64 / 1_000.0));
        self.transaction_age.set_all(ages, Overflow::Max);
    }
}

impl BacklogGauges {
    fn of_queues(registry: &Registry) -> Self {
        Self {
            messages: registry.gauges(
                "messaging_quartet_queue_messages",
                "Messages in a queue in any state, reported by its leader",
                QUEUE,
            ),
            in_flight: registry.gauges(
                "messaging_quartet_queue_in_flight_messages",
                "Messages in a queue that are delivered but not yet settled",
                QUEUE,
            ),
            delayed: registry.gauges(
                "messaging_quartet_queue_delayed_messages",
                "Messages in a queue that wait for their delay or retry backoff to end",
                QUEUE,
            ),
            pending_dead_letters: registry.gauges(
                "messaging_quartet_queue_pending_dead_letters",
                "Messages in a queue that wait to be moved to the dead-letter queue or discarded",
                QUEUE,
            ),
            age: registry.gauges(
                "messaging_quartet_queue_oldest_message_age_seconds",
                "Time since the oldest message in a queue was sent, or 0 if the queue is empty",
                QUEUE,
            ),
        }
    }

    fn of_subscriptions(registry: &Registry) -> Self {
        Self {
            messages: registry.gauges(
                "messaging_quartet_subscription_lag_messages",
                "Unsettled messages of a subscription, in the partitions that this broker leads",
                SUBSCRIPTION,
            ),
            in_flight: registry.gauges(
                "messaging_quartet_subscription_in_flight_messages",
                "Messages of a subscription that are delivered but not yet settled",
                SUBSCRIPTION,
            ),
            delayed: registry.gauges(
                "messaging_quartet_subscription_delayed_messages",
                "Messages of a subscription that wait for their retry backoff to end",
                SUBSCRIPTION,
            ),
            pending_dead_letters: registry.gauges(
                "messaging_quartet_subscription_pending_dead_letters",
                "Messages of a subscription that wait to be moved to the dead-letter queue or \
                 discarded",
                SUBSCRIPTION,
            ),
            age: registry.gauges(
                "messaging_quartet_subscription_oldest_message_age_seconds",
                "Time since the oldest unsettled message of a subscription was published, or 0 \
                 without lag",
                SUBSCRIPTION,
            ),
        }
    }

    fn set<const N: usize>(&self, backlogs: &[([&str; N], &Backlog)]) {
        set_counts(&self.messages, backlogs, |backlog| backlog.messages);
        set_counts(&self.in_flight, backlogs, |backlog| backlog.depth.in_flight);
        set_counts(&self.delayed, backlogs, |backlog| backlog.depth.delayed);
        set_counts(&self.pending_dead_letters, backlogs, |backlog| backlog.depth.doomed);
        let ages =
            backlogs.iter().map(|(labels, backlog)| (*labels, backlog.age_ms as f64 / 1_000.0));
        self.age.set_all(ages, Overflow::Max);
    }
}

fn set_counts<const N: usize>(
    family: &Family<Gauge>,
    backlogs: &[([&str; N], &Backlog)],
    count: fn(&Backlog) -> u64,
) {
    let counts = backlogs.iter().map(|(labels, backlog)| (*labels, count(backlog) as f64));
    family.set_all(counts, Overflow::Sum);
}
