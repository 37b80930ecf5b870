//! A subscription with a bounded queue of owned messages, for asynchronous consumers such as REST.

use std::collections::VecDeque;
use std::sync::Arc;

use chassis::budget::Charge;
use futures_util::future::BoxFuture;
use mutex::Mutex;
use tokio::sync::Notify;

use super::{
    Client, Delivery, HIGH_WATER_BYTES, Hub, Message, OwnedMessage, Sink, SlowSubscriber,
    SubscribeError, Subscription,
};

/// The capacity that an empty queue keeps.
const RETAINED_MESSAGES: usize = 64;

/// The step in which a queue changes its charge to the memory budget.
const CHARGE_STEP_BYTES: usize = 16 * 1024;

/// A subscription from which one task receives messages. Dropping it unsubscribes.
pub struct QueueSubscription {
    subscription: Subscription,
    sink: Arc<QueueSink>,
}

struct QueueSink {
    hub: Arc<Hub>,
    queue: Mutex<Queue>,
    filled: Notify,
    drained: Notify,
}

struct Queue {
    messages: VecDeque<OwnedMessage>,
    bytes: usize,
    charge: Charge,
    is_closed: bool,
}

impl Client {
    /// Like [`Self::subscribe`], with a queue as the sink.
    pub fn subscribe_queue(
        &self,
        pattern: &[u8],
        group: Option<&[u8]>,
    ) -> Result<QueueSubscription, SubscribeError> {
        let charge = self.hub.charge();
        let queue = Queue { messages: VecDeque::new(), bytes: 0, charge, is_closed: false };
        let sink = Arc::new(QueueSink {
            hub: self.hub.clone(),
            queue: Mutex::new(queue),
            filled: Notify::new(),
            drained: Notify::new(),
        });
        let subscription = self.subscribe(pattern, group, sink.clone())?;
        Ok(QueueSubscription { subscription, sink })
    }
}

impl QueueSubscription {
    /// Waits for the next message. It is cancel-safe.
    pub async fn recv(&mut self) -> Result<OwnedMessage, SlowSubscriber> {
        loop {
            if let Some(message) = self.try_recv() {
                return Ok(message);
            }
            if self.sink.queue.lock().is_closed {
                return Err(SlowSubscriber);
            }
            self.sink.filled.notified().await;
        }
    }

    /// Returns the next message if one is queued.
    pub fn try_recv(&mut self) -> Option<OwnedMessage> {
        let mut queue = self.sink.queue.lock();
        let message = queue.messages.pop_front()?;
        let was_congested = queue.bytes > HIGH_WATER_BYTES / 2;
        let bytes = queue.bytes - queued_bytes(&message.borrow());
        queue.charge.unshare(&message.headers);
        queue.charge.unshare(&message.payload);
        queue.resize(bytes);
        if queue.messages.is_empty() {
            queue.messages.shrink_to(RETAINED_MESSAGES);
        }
        drop(queue);
        if was_congested && bytes <= HIGH_WATER_BYTES / 2 {
            self.sink.drained.notify_waiters();
        }
        Some(message)
    }

    /// Like [`Subscription::limit`]. After the last message, [`Self::recv`] waits forever.
    pub fn limit(&self, max: u64) {
        self.subscription.limit(max);
    }

    /// Like [`Subscription::withdraw`].
    pub fn withdraw(&self) {
        self.subscription.withdraw();
    }
}

impl Drop for QueueSubscription {
    fn drop(&mut self) {
        // A publisher's cached route may keep the sink alive.
        self.sink.queue.lock().close();
        self.sink.drained.notify_waiters();
    }
}

/// Returns the memory that a message takes in a queue.
const fn queued_bytes(message: &Message<'_>) -> usize {
    size_of::<OwnedMessage>() + message.subject.len() + message.reply.len() + message.size()
}

impl Queue {
    /// Returns false if the memory budget cannot hold `bytes`.
    fn resize(&mut self, bytes: usize) -> bool {
        let charged = bytes.next_multiple_of(CHARGE_STEP_BYTES);
        let is_same_step = charged == self.bytes.next_multiple_of(CHARGE_STEP_BYTES);
        self.bytes = bytes;
        is_same_step || self.charge.resize(charged as u64).is_ok()
    }

    fn close(&mut self) {
        self.is_closed = true;
        self.messages = VecDeque::new();
        self.resize(0);
    }
}

impl Sink for QueueSink {
    fn deliver(&self, message: &Message<'_>) -> Delivery {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return Delivery::Dropped;
        }
        let bytes = queue.bytes + queued_bytes(message);
        let message = OwnedMessage::from(message);
        queue.charge.share(&message.headers);
        queue.charge.share(&message.payload);
        if bytes > self.hub.settings().max_pending_bytes || !queue.resize(bytes) {
            self.hub.metrics.dropped_messages.add(queue.messages.len() as u64);
            self.hub.count_slow_subscriber("rest", &"a REST subscriber");
            queue.close();
            self.drained.notify_waiters();
            return Delivery::Dropped;
        }
        queue.messages.push_back(message);
        if bytes > HIGH_WATER_BYTES { Delivery::Congested } else { Delivery::Queued }
    }

    fn wake(&self) {
        self.filled.notify_one();
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let drained = self.drained.notified();
            let is_congested = self.queue.lock().bytes > HIGH_WATER_BYTES;
            if is_congested {
                drained.await;
            }
        })
    }
}
