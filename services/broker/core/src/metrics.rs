//! Messaging metrics, named after the OpenTelemetry semantic conventions.

use std::sync::Arc;
use std::time::Duration;

use telemetry::metrics::{Counter, Family, Histogram, Owner, Registry, SECONDS, SeriesCache};

/// The metric families of topics, subscriptions and queues.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    sent: Family<Counter>,
    consumed: Family<Counter>,
    settled: Family<Counter>,
    dead_lettered: Family<Counter>,
    duration: Family<Histogram>,
    pushed: Family<Counter>,
    push_duration: Family<Histogram>,
    captured: Family<Counter>,
    capture_lost: Family<Counter>,
}

/// The series of one topic, subscription or queue. Clones share them.
#[derive(Clone, Debug)]
pub struct Destination(Arc<Handles>);

#[derive(Debug)]
struct Handles {
    families: Metrics,
    name: String,
    /// Empty for a topic or queue.
    subscription: String,
    owner: Owner,
    caches: Caches,
}

#[derive(Debug, Default)]
struct Caches {
    sent: SeriesCache<Counter>,
    consumed: SeriesCache<Counter>,
    settled: SeriesCache<Counter>,
    dead_lettered: SeriesCache<Counter>,
    captured: SeriesCache<Counter>,
    /// Indexed by [`CaptureLoss`].
    capture_lost: [SeriesCache<Counter>; CaptureLoss::ALL.len()],
    publish: SeriesCache<Histogram>,
    receive: SeriesCache<Histogram>,
    ack: SeriesCache<Histogram>,
}

/// The reason that a topic or queue lacks a message that its capture has matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CaptureLoss {
    /// The message breaks a rule of the destination, or the destination is full.
    Rejected,
    /// The destination has had no leader for the whole timeout.
    Unavailable,
    /// The broker had no memory for another pending message.
    Overloaded,
    /// The destination may or may not have stored the message.
    Unknown,
}

impl CaptureLoss {
    const ALL: [Self; 4] = [Self::Rejected, Self::Unavailable, Self::Overloaded, Self::Unknown];

    const fn label(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Unavailable => "unavailable",
            Self::Overloaded => "overloaded",
            Self::Unknown => "unknown",
        }
    }
}

const DESTINATION: &[&str] =
    &["messaging_destination_name", "messaging_destination_subscription_name"];
const PUSH: &[&str] =
    &["messaging_destination_name", "messaging_destination_subscription_name", "outcome"];
const OPERATION: &[&str] = &["messaging_operation_name", "messaging_destination_name"];

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let counters = |name, help| registry.counters(name, help, DESTINATION);
        Self {
            sent: counters("messaging_client_sent_messages", "Messages stored in a topic or queue"),
            consumed: counters(
                "messaging_client_consumed_messages",
                "Messages delivered to consumers",
            ),
            settled: counters(
                "messaging_quartet_settled_messages",
                "Messages acknowledged by consumers",
            ),
            dead_lettered: counters(
                "messaging_quartet_dead_lettered_messages",
                "Messages moved to a dead-letter queue",
            ),
            duration: registry.histograms(
                "messaging_client_operation_duration_seconds",
                "Duration of publish, receive and ack operations, excluding long-poll waits",
                OPERATION,
                SECONDS,
            ),
            pushed: registry.counters(
                "messaging_quartet_push_calls",
                "Webhook requests by outcome: delivered, failed, away (endpoint unavailable) or \
                 stopped",
                PUSH,
            ),
            push_duration: registry.histograms(
                "messaging_quartet_push_duration_seconds",
                "Duration of webhook requests",
                DESTINATION,
                SECONDS,
            ),
            captured: registry.counters(
                "messaging_quartet_captured_messages",
                "Live messages that a capture has stored in a topic or queue",
                &["messaging_destination_name"],
            ),
            capture_lost: registry.counters(
                "messaging_quartet_capture_lost_messages",
                "Live messages that matched a capture and were not stored, by reason: rejected, \
                 unavailable, overloaded or unknown (may be stored)",
                &["messaging_destination_name", "reason"],
            ),
        }
    }

    /// Creates the series of a topic or queue, or of a subscription of a topic.
    pub(crate) fn destination(&self, name: &str, subscription: &str) -> Destination {
        let handles = Handles {
            families: self.clone(),
            name: name.to_owned(),
            subscription: subscription.to_owned(),
            owner: Owner::default(),
            caches: Caches::default(),
        };
        // The series start at 0, so that `increase` sees the first message.
        let Handles { caches, .. } = &handles;
        handles.counter(&caches.sent, &self.sent);
        handles.counter(&caches.consumed, &self.consumed);
        handles.counter(&caches.settled, &self.settled);
        handles.counter(&caches.dead_lettered, &self.dead_lettered);
        handles.duration(&caches.publish, "publish");
        handles.duration(&caches.receive, "receive");
        handles.duration(&caches.ack, "ack");
        Destination(Arc::new(handles))
    }
}

impl Handles {
    fn counter<'a>(
        &self,
        cache: &'a SeriesCache<Counter>,
        family: &Family<Counter>,
    ) -> &'a Counter {
        self.owner.cached(cache, family, &[&self.name, &self.subscription])
    }

    fn duration<'a>(&self, cache: &'a SeriesCache<Histogram>, operation: &str) -> &'a Histogram {
        self.owner.cached(cache, &self.families.duration, &[operation, &self.name])
    }
}

impl Destination {
    /// Counts stored messages.
    pub(crate) fn sent(&self, count: u64, elapsed: Duration) {
        let Handles { families, caches, .. } = &*self.0;
        self.0.counter(&caches.sent, &families.sent).add(count);
        self.0.duration(&caches.publish, "publish").observe(elapsed.as_secs_f64());
    }

    /// Counts messages that were delivered to a consumer.
    pub fn consumed(&self, count: u64, elapsed: Duration) {
        let Handles { families, caches, .. } = &*self.0;
        self.0.counter(&caches.consumed, &families.consumed).add(count);
        self.0.duration(&caches.receive, "receive").observe(elapsed.as_secs_f64());
    }

    /// Counts acknowledged messages.
    pub(crate) fn settled(&self, count: u64, elapsed: Duration) {
        let Handles { families, caches, .. } = &*self.0;
        self.0.counter(&caches.settled, &families.settled).add(count);
        self.0.duration(&caches.ack, "ack").observe(elapsed.as_secs_f64());
    }

    /// Counts messages that were moved to the dead-letter queue.
    pub(crate) fn dead_lettered(&self, count: u64) {
        let Handles { families, caches, .. } = &*self.0;
        self.0.counter(&caches.dead_lettered, &families.dead_lettered).add(count);
    }

    /// Starts the series of a capture at 0, so that `increase` sees the first loss.
    pub(crate) fn start_capture(&self) {
        self.captured();
        for loss in CaptureLoss::ALL {
            self.capture_lost(loss);
        }
    }

    /// Returns the counter of the live messages that the capture has stored.
    pub(crate) fn captured(&self) -> &Counter {
        let Handles { families, name, owner, caches, .. } = &*self.0;
        owner.cached(&caches.captured, &families.captured, &[name])
    }

    /// Returns the counter of the live messages that the capture has lost for one reason.
    pub(crate) fn capture_lost(&self, loss: CaptureLoss) -> &Counter {
        let Handles { families, name, owner, caches, .. } = &*self.0;
        let cache = &caches.capture_lost[loss as usize];
        owner.cached(cache, &families.capture_lost, &[name, loss.label()])
    }

    /// Counts a webhook request.
    pub(crate) fn pushed(&self, outcome: &str, elapsed: Duration) {
        let Handles { families, name, subscription, owner, .. } = &*self.0;
        owner.series(&families.pushed, &[name, subscription, outcome]).inc();
        owner.series(&families.push_duration, &[name, subscription]).observe(elapsed.as_secs_f64());
    }

    /// Removes the series unless `successor`, the destination that now has this name, shares them.
    /// Requests that still hold this handle cannot bring them back.
    pub(crate) fn retire_unless(&self, successor: Option<&Self>) {
        if successor.is_none_or(|successor| !Arc::ptr_eq(&self.0, &successor.0)) {
            self.0.owner.retire();
        }
    }
}
