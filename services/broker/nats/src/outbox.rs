//! The output of one connection, and the sinks through which the core delivers into it.
//!
//! **Invariant:** deliveries and replies share one queue, so a `PONG` follows every delivery that the
//! client's earlier operations have caused.
//! **Invariant:** no message of a subscription follows a reply that was sent after its sink was closed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use broker_core::live::{self, Delivery, HIGH_WATER_BYTES, Sink};
use bytes::Bytes;
use chassis::payload::{Parts, is_large};
use chassis::wire::Pusher;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use mutex::Mutex;
use nats::MessageEncoder;
use tokio::sync::Notify;

use crate::metrics::{Traffic, TrafficCounters};

/// The bytes that wait for one client.
pub(crate) struct Outbox {
    pusher: Pusher,
    /// The deliveries since the last wakeup. The lock of the pusher guards both counters, so that a
    /// delivery needs no further atomic read-modify-write.
    uncounted_messages: AtomicU64,
    uncounted_bytes: AtomicU64,
    counters: TrafficCounters,
    /// The subscriptions that have reached their limit of messages, and that the connection must remove.
    finished_sids: Mutex<Vec<Box<[u8]>>>,
    has_finished_sids: Notify,
}

impl Outbox {
    pub(crate) fn new(pusher: Pusher, counters: TrafficCounters) -> Self {
        Self {
            pusher,
            uncounted_messages: AtomicU64::new(0),
            uncounted_bytes: AtomicU64::new(0),
            counters,
            finished_sids: Mutex::default(),
            has_finished_sids: Notify::new(),
        }
    }

    /// Queues a line. Only the connection's own task may call this, because it does not wake that task.
    pub(crate) fn send(&self, line: &[u8]) {
        if let Some(out) = self.pusher.lock().reserve(line.len()) {
            out.extend_from_slice(line);
        }
    }

    /// Waits until [`Self::take_finished_sids`] may have a result.
    pub(crate) async fn subscription_finished(&self) {
        self.has_finished_sids.notified().await;
    }

    pub(crate) fn take_finished_sids(&self) -> Vec<Box<[u8]>> {
        std::mem::take(&mut self.finished_sids.lock())
    }
}

/// Encodes the messages of one subscription into the outbox of its connection.
pub(crate) struct SubscriptionSink {
    outbox: Arc<Outbox>,
    encoder: MessageEncoder,
    /// A publisher on another thread may still call the sink after the subscription has ended.
    is_closed: AtomicBool,
}

impl SubscriptionSink {
    pub(crate) const fn new(outbox: Arc<Outbox>, encoder: MessageEncoder) -> Self {
        Self { outbox, encoder, is_closed: AtomicBool::new(false) }
    }

    /// Encodes a large message, whose content all subscribers share.
    #[cold]
    fn encode_shared(&self, message: &nats::Message<'_>) -> Vec<Bytes> {
        let mut parts = Parts::default();
        let headers = self.encoder.encode_line(message, parts.tail());
        parts.put(headers);
        parts.put(message.payload);
        parts.put(b"\r\n");
        parts.finish()
    }

    /// Declines all further messages. The lock of the pusher orders this before the next reply.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }
}

impl Sink for SubscriptionSink {
    fn deliver(&self, message: &live::Message<'_>) -> Delivery {
        let mut encoded = nats::Message::new(message.subject, message.payload);
        encoded.reply = message.reply;
        encoded.headers = message.headers;
        let Outbox { pusher, uncounted_messages, uncounted_bytes, .. } = &*self.outbox;

        let shared = is_large(message.size()).then(|| self.encode_shared(&encoded));
        let mut buffer = pusher.lock();
        if self.is_closed.load(Relaxed) {
            return Delivery::Dropped;
        }
        if let Some(parts) = shared {
            if !buffer.push_parts(parts) {
                return Delivery::Dropped;
            }
        } else if let Some(out) = buffer.reserve(self.encoder.max_len(&encoded)) {
            self.encoder.encode(&encoded, out);
        } else {
            return Delivery::Dropped;
        }
        uncounted_messages.store(uncounted_messages.load(Relaxed) + 1, Relaxed);
        uncounted_bytes.store(uncounted_bytes.load(Relaxed) + encoded.size() as u64, Relaxed);
        if buffer.backlog() > HIGH_WATER_BYTES { Delivery::Congested } else { Delivery::Queued }
    }

    fn wake(&self) {
        let Outbox { pusher, uncounted_messages, uncounted_bytes, counters, .. } = &*self.outbox;
        let buffer = pusher.lock();
        let traffic = Traffic {
            messages: uncounted_messages.swap(0, Relaxed),
            bytes: uncounted_bytes.swap(0, Relaxed),
        };
        buffer.wake();
        counters.add(traffic);
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        self.outbox.pusher.drained_to(HIGH_WATER_BYTES).boxed()
    }

    fn finished(&self) {
        let Outbox { finished_sids, has_finished_sids, .. } = &*self.outbox;
        let sid = self.encoder.sid().into();
        finished_sids.lock().push(sid);
        has_finished_sids.notify_one();
    }
}
