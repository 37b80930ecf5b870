//! The work that a publisher does once per batch of messages: wakeups, metrics and backpressure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use erased::join_all;

use super::backpressure::{Allowance, ExpiredPauses};
use super::subscription::Subscriber;
use super::table::AttachedLink;
use super::{Delivery, Hub, Message, Pause};

/// The capacity that the list of receivers keeps between batches.
const RETAINED_RECEIVERS: usize = 64;

/// The size of its deliveries at which a batch ends. Each subscriber gets a copy of a small message, so
/// one read buffer for thousands of them would otherwise exhaust the memory budget before any has run.
const MAX_DELIVERED_BYTES: u64 = 16 << 20;

/// The bytes that a delivery takes besides its headers and its payload.
const DELIVERY_OVERHEAD_BYTES: u64 = 64;

/// The number of other tasks that the runtime polls, at least, while a task yields once.
const TASKS_PER_YIELD: usize = 32;

/// The flow control state of a subscription or a link.
#[derive(Default)]
pub(super) struct Flow {
    /// The last batch that has listed the receiver for a wakeup.
    touched_by: AtomicU64,
    /// The last batch that has listed the receiver for a pause.
    congested_by: AtomicU64,
    expired_pauses: ExpiredPauses,
}

/// Sets `mark` to `batch`, and returns true if it had another value. Concurrent batches overwrite
/// each other's marks, which only lists a receiver twice.
#[inline]
fn mark(mark: &AtomicU64, batch: u64) -> bool {
    let is_new = mark.load(Ordering::Relaxed) != batch;
    if is_new {
        mark.store(batch, Ordering::Relaxed);
    }
    is_new
}

enum Receiver {
    Subscriber(Arc<Subscriber>),
    Link(Arc<AttachedLink>),
}

impl Receiver {
    fn wake(&self) {
        match self {
            Self::Subscriber(subscriber) => subscriber.sink.wake(),
            Self::Link(attached) => attached.link.wake(),
        }
    }

    async fn wait_until_drained(self) {
        let (flow, drained) = match &self {
            Self::Subscriber(subscriber) => (&subscriber.flow, subscriber.sink.drained()),
            Self::Link(attached) => (&attached.flow, attached.link.drained()),
        };
        flow.expired_pauses.wait(drained).await;
    }
}

/// The messages that one publisher or incoming link has delivered since its last flush.
pub(super) struct Batch {
    pub(super) hub: Arc<Hub>,
    id: u64,
    touched: Vec<Receiver>,
    congested: Vec<Receiver>,
    allowance: Allowance,
    pub(super) counts: Counts,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) published: u64,
    pub(super) published_bytes: u64,
    pub(super) unmatched: u64,
    pub(super) delivered: u64,
    pub(super) delivered_bytes: u64,
    pub(super) dropped: u64,
}

impl Batch {
    /// Creates the batch of a source that pauses never slow down below `min_rate` bytes per second.
    pub(super) fn new(hub: Arc<Hub>, min_rate: u64) -> Self {
        Self {
            id: hub.next_id(),
            hub,
            touched: Vec::new(),
            congested: Vec::new(),
            allowance: Allowance::new(min_rate),
            counts: Counts::default(),
        }
    }

    /// Counts a message of the source, which earns time for pauses.
    #[inline]
    pub(super) const fn count_traffic(&mut self, message: &Message<'_>) {
        self.allowance.count(message.size());
    }

    /// Returns true if the subscriber has taken the message.
    #[inline]
    pub(super) fn deliver(&mut self, subscriber: &Arc<Subscriber>, message: &Message<'_>) -> bool {
        let Some(delivery) = subscriber.offer(&self.hub, message) else { return false };
        self.note(delivery, &subscriber.flow, || Receiver::Subscriber(subscriber.clone()));
        if delivery == Delivery::Dropped {
            self.counts.dropped += 1;
            return false;
        }
        self.counts.delivered += 1;
        self.counts.delivered_bytes += message.size() as u64;
        true
    }

    /// Returns true if the link has taken the message.
    #[inline]
    pub(super) fn forward(
        &mut self,
        attached: &Arc<AttachedLink>,
        message: &Message<'_>,
        groups: &[&str],
    ) -> bool {
        let delivery = attached.link.forward(message, groups);
        self.note(delivery, &attached.flow, || Receiver::Link(attached.clone()));
        delivery != Delivery::Dropped
    }

    /// Lists a receiver. One that has dropped a message also needs a wakeup, to close its connection.
    #[inline]
    fn note(&mut self, delivery: Delivery, flow: &Flow, receiver: impl Fn() -> Receiver) {
        if mark(&flow.touched_by, self.id) {
            self.touched.push(receiver());
            if delivery == Delivery::Queued {
                flow.expired_pauses.reset();
            }
        }
        if delivery == Delivery::Congested
            && !flow.expired_pauses.is_stuck()
            && self.allowance.permits_pause()
            && mark(&flow.congested_by, self.id)
        {
            self.congested.push(receiver());
        }
    }

    pub(super) const fn is_congested(&self) -> bool {
        !self.congested.is_empty() || self.is_full()
    }

    const fn is_full(&self) -> bool {
        let overhead = self.counts.delivered * DELIVERY_OVERHEAD_BYTES;
        self.counts.delivered_bytes + overhead >= MAX_DELIVERED_BYTES
    }

    /// Wakes the receivers, updates the metrics, and starts a new batch.
    pub(super) fn flush(&mut self) -> Option<Pause> {
        let turn = self.is_full().then(|| yield_to(self.touched.len()));
        let pause = self.wake_receivers();
        match turn {
            Some(turn) => Some(Pause::join(pause, Box::pin(turn))),
            None => pause,
        }
    }

    fn wake_receivers(&mut self) -> Option<Pause> {
        if !self.touched.is_empty() {
            self.touched.drain(..).for_each(|receiver| receiver.wake());
            self.touched.shrink_to(RETAINED_RECEIVERS);
            self.id = self.hub.next_id();
        }
        self.report_counts();
        if self.congested.is_empty() {
            return None;
        }
        self.hub.metrics.pauses.inc();
        let congested = std::mem::take(&mut self.congested).into_iter();
        Some(self.allowance.spend(join_all(congested.map(Receiver::wait_until_drained))))
    }

    fn report_counts(&mut self) {
        let counts = std::mem::take(&mut self.counts);
        let metrics = &self.hub.metrics;
        for (counter, count) in [
            (&metrics.published_messages, counts.published),
            (&metrics.published_bytes, counts.published_bytes),
            (&metrics.unmatched_messages, counts.unmatched),
            (&metrics.delivered_messages, counts.delivered),
            (&metrics.delivered_bytes, counts.delivered_bytes),
            (&metrics.dropped_messages, counts.dropped),
        ] {
            if count > 0 {
                counter.add(count);
            }
        }
    }
}

/// Lets the tasks of `receivers` woken receivers run. It waits for no client, so it needs no allowance.
async fn yield_to(receivers: usize) {
    for _ in 0..receivers.div_ceil(TASKS_PER_YIELD) {
        tokio::task::yield_now().await;
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        self.congested.clear();
        drop(self.flush());
    }
}
