//! Sends the messages of a channel's consumers and of its `basic.get`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use amqp::Exception;
use amqp::method::{BasicCancel, BasicDeliver, BasicGetEmpty, BasicGetOk};
use broker_core::consumers::{ConsumerId, Delivery, Event, Fetched};
use broker_core::direct_replies::PSEUDO_QUEUE;
use broker_core::directory::QueueHandle;
use broker_core::encoding::amqp::Metadata;
use chassis::payload::{Parts, is_large};

use super::consume::Consumers;
use super::content::put_content;
use crate::client::Client;
use crate::errors::precondition_failed;
use crate::topology::count_field;

/// The output of one channel after which the connection's other channels get their turn.
const MAX_TURN_BYTES: usize = 128 << 10;
/// An estimate of a delivery's frames without its body, for preallocation.
const DELIVERY_OVERHEAD_BYTES: usize = 256;

/// The result of a `basic.get`.
pub(super) struct Fetch {
    pub(super) queue: Arc<QueueHandle>,
    pub(super) no_ack: bool,
    pub(super) fetched: Option<Fetched>,
}

impl Consumers {
    /// Sends the deliveries and the notifications that have arrived.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, out: &mut Parts) -> Result<(), Exception> {
        let limit = out.len() + MAX_TURN_BYTES;
        self.poll_replies(cx, limit, out);
        while out.len() < limit {
            let Some(inbox) = &self.inbox else { return Ok(()) };
            match inbox.poll_next(cx) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Event::Deliveries { consumer, deliveries }) => {
                    self.deliver(consumer, &deliveries, out);
                }
                Poll::Ready(Event::Ended { consumer, .. }) => self.notify_cancel(consumer, out),
                Poll::Ready(Event::AckTimeout { queue }) => {
                    let queue = self.client.virtual_host.describe("queue", &queue);
                    return Err(precondition_failed(format!(
                        "delivery acknowledgement on channel {} timed out for {queue}; acknowledge \
                         sooner, or raise amqp.consumer_timeout_seconds or x-consumer-timeout",
                        self.channel
                    )));
                }
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn poll_replies(&mut self, cx: &mut Context<'_>, limit: usize, out: &mut Parts) {
        let Some(consumer) = &self.reply_consumer else { return };
        while out.len() < limit
            && let Poll::Ready(record) = consumer.mailbox.poll_next(cx)
        {
            let Metadata { exchange, routing_key, properties } =
                Metadata::new(&record.envelope, PSEUDO_QUEUE, 0);
            let method = BasicDeliver {
                consumer_tag: consumer.tag.clone(),
                delivery_tag: self.ledger.issue(None),
                redelivered: false,
                exchange,
                routing_key,
            };
            method.encode(self.channel, out.tail());
            put_content(self.channel, &properties, &record.body, self.client.frame_max, out);
            self.client.server.metrics.delivered.inc();
        }
    }

    fn deliver(&mut self, id: ConsumerId, deliveries: &[Delivery], out: &mut Parts) {
        let Some(consumer) = self.running.get(&id) else { return };
        let sizes = deliveries.iter().map(|delivery| delivery.job.record.body.len());
        let copied_bytes: usize = sizes.filter(|size| !is_large(*size)).sum();
        out.tail().reserve(copied_bytes + deliveries.len() * DELIVERY_OVERHEAD_BYTES);
        let mut method =
            BasicDeliver { consumer_tag: consumer.tag.clone(), ..BasicDeliver::default() };
        for delivery in deliveries {
            let metadata = metadata(&self.client, &consumer.queue, delivery);
            method.delivery_tag = self.ledger.issue((!consumer.no_ack).then_some(delivery.lease));
            method.redelivered = delivery.is_redelivered;
            method.exchange = metadata.exchange;
            method.routing_key = metadata.routing_key;
            method.encode(self.channel, out.tail());
            let body = &delivery.job.record.body;
            put_content(self.channel, &metadata.properties, body, self.client.frame_max, out);
        }
        self.count_deliveries(deliveries.len() as u64, consumer.no_ack);
    }

    pub(super) fn send_fetched(&mut self, fetch: Fetch, out: &mut Parts) {
        let Some(Fetched { delivery, ready }) = fetch.fetched else {
            return BasicGetEmpty {}.encode(self.channel, out.tail());
        };
        let Metadata { exchange, routing_key, properties } =
            metadata(&self.client, &fetch.queue, &delivery);
        let method = BasicGetOk {
            delivery_tag: self.ledger.issue((!fetch.no_ack).then_some(delivery.lease)),
            redelivered: delivery.is_redelivered,
            exchange,
            routing_key,
            message_count: count_field(ready),
        };
        method.encode(self.channel, out.tail());
        let body = &delivery.job.record.body;
        put_content(self.channel, &properties, body, self.client.frame_max, out);
        self.count_deliveries(1, fetch.no_ack);
    }

    fn count_deliveries(&self, count: u64, no_ack: bool) {
        let metrics = &self.client.server.metrics;
        metrics.delivered.add(count);
        if !no_ack {
            metrics.unacked.fetch_add(count, Relaxed);
        }
    }

    /// Removes a consumer that the broker has ended, for example because its queue was deleted.
    fn notify_cancel(&mut self, id: ConsumerId, out: &mut Parts) {
        if let Some(consumer) = self.running.remove(&id)
            && self.client.accepts_cancel
        {
            BasicCancel { consumer_tag: consumer.tag, no_wait: true }
                .encode(self.channel, out.tail());
        }
    }
}

fn metadata(client: &Client, queue: &QueueHandle, delivery: &Delivery) -> Metadata {
    let job = &delivery.job;
    let name = client.virtual_host.local(&queue.name);
    let mut metadata = Metadata::new(&job.record.envelope, name, job.receipt.stored.priority);
    if delivery.failures > 0 && counts_deliveries(queue) {
        metadata.set_delivery_count(delivery.failures);
    }
    metadata
}

/// Returns true if redeliveries get `x-delivery-count`. RabbitMQ's classic queues add no header.
fn counts_deliveries(queue: &QueueHandle) -> bool {
    queue.options.declaration.as_ref().is_some_and(|declaration| {
        let arguments = declaration.arguments();
        let queue_type = arguments.get("x-queue-type").and_then(|value| value.as_text());
        queue_type == Some("quorum") || arguments.get("x-delivery-limit").is_some()
    })
}
