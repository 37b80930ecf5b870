//! The consumers of a channel, and the settlement of their deliveries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use amqp::method::{
    BasicCancel, BasicCancelOk, BasicConsume, BasicConsumeOk, BasicGet, BasicQos, BasicQosOk,
};
use amqp::session::{DeliveryLedger, Prefetch, Selection};
use amqp::{Exception, ReplyCode};
use broker_core::consumers::{
    AckMode, ClientInfo, ConsumerId, ConsumerOptions, Disposition, Inbox, Lease, SubscribeError,
};
use broker_core::direct_replies::Mailbox;
use broker_core::directory::QueueHandle;
use chassis::connections::{Consumption, Resource};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture};

use super::deliver::Fetch;
use super::operation::{Completion, Label, Operation};
use super::transaction::HeldSettlement;
use crate::client::Client;
use crate::errors::{RETRY_TIMEOUT, access_refused, not_implemented, precondition_failed};
use crate::metrics::GaugeGuard;

const CONSUME: Label = Label { id: BasicConsume::ID, name: "basic.consume" };
const CANCEL: Label = Label { id: BasicCancel::ID, name: "basic.cancel" };
const GET: Label = Label { id: BasicGet::ID, name: "basic.get" };

pub(super) struct Consumers {
    pub(super) client: Arc<Client>,
    pub(super) channel: u16,
    /// `None` until the channel consumes.
    pub(super) inbox: Option<Inbox>,
    pub(super) running: BTreeMap<ConsumerId, Consumer>,
    pub(super) reply_consumer: Option<ReplyConsumer>,
    pub(super) ledger: DeliveryLedger<Lease>,
    /// The settlements of the open transaction, whose deliveries are not in the ledger.
    pub(super) held: Vec<HeldSettlement>,
    prefetch: Prefetch,
}

pub(super) struct Consumer {
    pub(super) tag: String,
    pub(super) queue: Arc<QueueHandle>,
    pub(super) no_ack: bool,
    _listed: Consumption,
    _counted: GaugeGuard,
}

/// The consumer of the channel's direct replies.
pub(super) struct ReplyConsumer {
    pub(super) tag: String,
    pub(super) mailbox: Mailbox,
}

/// A consumer that the queue's leader has registered.
pub(super) struct Subscription {
    id: ConsumerId,
    request: BasicConsume,
    queue: Arc<QueueHandle>,
}

/// Rejects the arguments that would change what a consumer receives, and that have no effect here.
pub(super) fn check_arguments(request: &BasicConsume) -> Result<(), Exception> {
    if request.arguments.get("x-stream-offset").is_some() {
        return Err(precondition_failed(
            "x-stream-offset needs a stream queue, which is not supported",
        ));
    }
    if request.arguments.get("x-priority").is_some_and(|value| value.as_integer().is_none()) {
        return Err(precondition_failed("invalid arg 'x-priority': it must be an integer"));
    }
    Ok(())
}

fn priority(request: &BasicConsume) -> i32 {
    let priority = request.arguments.get("x-priority").and_then(|value| value.as_integer());
    let priority = priority.unwrap_or(0);
    priority.try_into().unwrap_or(if priority < 0 { i32::MIN } else { i32::MAX })
}

impl Consumers {
    pub(super) fn new(client: Arc<Client>, channel: u16) -> Self {
        Self {
            client,
            channel,
            inbox: None,
            running: BTreeMap::new(),
            reply_consumer: None,
            ledger: DeliveryLedger::default(),
            held: Vec::new(),
            prefetch: Prefetch::default(),
        }
    }

    fn inbox(&mut self) -> &Inbox {
        self.inbox.get_or_insert_with(|| {
            let address = self.client.endpoints.client.to_string();
            let client = ClientInfo { protocol: "amqp", address };
            let inbox = self.client.broker().consumers.inbox(self.client.session, client);
            inbox.set_shared_prefetch(self.prefetch.shared);
            inbox.with_timeout(RETRY_TIMEOUT)
        })
    }

    fn ack_mode(&self, no_ack: bool) -> AckMode {
        let seconds = self.client.server.settings.consumer_timeout_seconds;
        let timeout = Duration::from_secs(seconds.into());
        if no_ack { AckMode::Automatic } else { AckMode::Explicit { timeout } }
    }

    fn find(&self, tag: &str) -> Option<ConsumerId> {
        self.running.iter().find(|(_, consumer)| consumer.tag == tag).map(|(id, _)| *id)
    }

    /// Generates a consumer tag if the request has none, and fails if its tag is in use.
    pub(super) fn assign_tag(&self, request: &mut BasicConsume) -> Result<(), Exception> {
        if request.consumer_tag.is_empty() {
            request.consumer_tag = format!("amq.ctag-{:032x}", rand::random::<u128>());
        }
        let tag = &request.consumer_tag;
        let is_reply_tag =
            self.reply_consumer.as_ref().is_some_and(|consumer| consumer.tag == *tag);
        if is_reply_tag || self.find(tag).is_some() {
            let detail = format!("attempt to reuse consumer tag '{tag}'");
            return Err(Exception::new(ReplyCode::NotAllowed, detail));
        }
        Ok(())
    }

    pub(super) fn subscribe(
        &mut self,
        request: BasicConsume,
        queue: Arc<QueueHandle>,
    ) -> Operation {
        let options = ConsumerOptions {
            name: request.consumer_tag.clone(),
            prefetch: self.prefetch.per_consumer.filter(|_| !request.no_ack),
            priority: priority(&request),
            is_exclusive: request.exclusive,
            ack: self.ack_mode(request.no_ack),
        };
        let subscribing = self.inbox().subscribe(&queue.name, options);
        let destination = request.queue.clone();
        let client = Arc::clone(&self.client);
        let work = async move {
            match subscribing.await {
                Ok(id) => Ok(Completion::Subscribed(Subscription { id, request, queue })),
                Err(SubscribeError::Exclusive) => {
                    let queue = client.virtual_host.describe("queue", &queue.name);
                    Err(access_refused(format!("{queue} in exclusive use")))
                }
                Err(SubscribeError::Queue(error)) => Err(client.message_exception(error)),
                Err(error) => Err(precondition_failed(error)),
            }
        };
        Operation::new(&self.client, CONSUME, &destination, work.boxed())
    }

    pub(super) fn add(&mut self, subscription: Subscription, out: &mut Vec<u8>) {
        let Subscription { id, request, queue } = subscription;
        self.confirm_consume(&request, out);
        let resource = Resource::new("queue", queue.name.as_str().as_bytes());
        let consumer = Consumer {
            _listed: self.client.listing.stream(resource),
            _counted: GaugeGuard::new(&self.client.server.metrics.consumers),
            tag: request.consumer_tag,
            no_ack: request.no_ack,
            queue,
        };
        self.running.insert(id, consumer);
    }

    fn confirm_consume(&self, request: &BasicConsume, out: &mut Vec<u8>) {
        if !request.no_wait {
            BasicConsumeOk { consumer_tag: request.consumer_tag.clone() }.encode(self.channel, out);
        }
    }

    /// Starts to consume the channel's direct replies.
    pub(super) fn open_mailbox(
        &mut self,
        request: BasicConsume,
        out: &mut Vec<u8>,
    ) -> Result<(), Exception> {
        if !request.no_ack {
            return Err(precondition_failed("reply consumer cannot acknowledge; set no_ack"));
        }
        if self.reply_consumer.is_some() {
            return Err(precondition_failed("reply consumer already set"));
        }
        self.confirm_consume(&request, out);
        let mailbox = self.client.broker().direct_replies.open();
        self.reply_consumer = Some(ReplyConsumer { tag: request.consumer_tag, mailbox });
        Ok(())
    }

    /// Returns the address to which direct replies for this channel are sent.
    pub(super) fn reply_address(&self) -> Option<&str> {
        self.reply_consumer.as_ref().map(|consumer| consumer.mailbox.address())
    }

    /// Returns `None` if the method has already completed. An unknown tag is not an error.
    pub(super) fn cancel(&mut self, request: BasicCancel, out: &mut Vec<u8>) -> Option<Operation> {
        let BasicCancel { consumer_tag, no_wait } = request;
        self.reply_consumer.take_if(|consumer| consumer.tag == consumer_tag);
        let running = self.find(&consumer_tag).and_then(|id| self.running.remove_entry(&id));
        let reply = BasicCancelOk { consumer_tag };
        let Some((id, consumer)) = running else {
            if !no_wait {
                reply.encode(self.channel, out);
            }
            return None;
        };
        let work = self.inbox().cancel(id).map(move |()| Ok(Completion::reply(reply, no_wait)));
        let queue = self.client.virtual_host.local(&consumer.queue.name);
        Some(Operation::new(&self.client, CANCEL, queue, work.boxed()))
    }

    pub(super) fn fetch(&mut self, request: &BasicGet, queue: Arc<QueueHandle>) -> Operation {
        drop(self.client.listing.poll(Resource::new("queue", queue.name.as_str().as_bytes())));
        let no_ack = request.no_ack;
        let ack_mode = self.ack_mode(no_ack);
        let fetching = self.inbox().get(&queue.name, ack_mode);
        let client = Arc::clone(&self.client);
        let work = async move {
            let fetched = fetching.await.map_err(|error| client.message_exception(error))?;
            // The trace of a message has the span of its delivery.
            let tracer = &client.broker().node.tracer;
            let envelope = fetched.as_ref().map(|fetched| &fetched.delivery.job.record.envelope);
            if envelope.is_none_or(|envelope| tracer.previous_hop(envelope).is_some()) {
                telemetry::trace::mark_idle();
            }
            Ok(Completion::Fetched(Box::new(Fetch { queue, no_ack, fetched })))
        };
        Operation::new(&self.client, GET, &request.queue, work.boxed())
    }

    /// Applies a `basic.qos`, also to the consumers that are running.
    pub(super) fn set_prefetch(
        &mut self,
        qos: &BasicQos,
        out: &mut Vec<u8>,
    ) -> Result<(), Exception> {
        self.prefetch.apply(qos)?;
        if let Some(inbox) = &self.inbox {
            inbox.set_shared_prefetch(self.prefetch.shared);
            for (id, _) in self.running.iter().filter(|(_, consumer)| !consumer.no_ack) {
                inbox.set_prefetch(*id, self.prefetch.per_consumer);
            }
        }
        BasicQosOk {}.encode(self.channel, out);
        Ok(())
    }

    pub(super) fn settle(
        &mut self,
        selection: Selection,
        disposition: Disposition,
    ) -> Result<(), Exception> {
        let mut count = 0;
        self.ledger.remove(selection, |lease| {
            count += 1;
            if let Some(inbox) = &self.inbox {
                inbox.settle(lease, disposition);
            }
        })?;
        self.count_settlements(count, disposition);
        Ok(())
    }

    pub(super) fn count_settlements(&self, count: u64, disposition: Disposition) {
        let metrics = &self.client.server.metrics;
        metrics.unacked.fetch_sub(count, Relaxed);
        match disposition {
            Disposition::Ack => metrics.settled.ack.add(count),
            Disposition::Requeue => metrics.settled.requeue.add(count),
            Disposition::Reject => metrics.settled.reject.add(count),
        }
    }

    /// As in RabbitMQ, this is not part of a transaction, and omits the deliveries that it has settled.
    pub(super) fn recover(&mut self, requeue: bool) -> Result<(), Exception> {
        if !requeue {
            return Err(not_implemented("basic.recover supports only requeue=true"));
        }
        self.settle(Selection::All, Disposition::Requeue)
    }

    /// Returns a future that waits until the settlements so far are stored.
    pub(super) fn flush(&self) -> OptionFuture<BoxFuture<'static, ()>> {
        self.inbox.as_ref().map(Inbox::flush).into()
    }

    /// Cancels all consumers. The result stores their acks, and requeues their other deliveries.
    pub(super) fn close(&mut self) -> Option<BoxFuture<'static, ()>> {
        self.running.clear();
        self.reply_consumer = None;
        self.inbox.take().map(Inbox::close)
    }
}

impl Drop for Consumers {
    fn drop(&mut self) {
        let unacked = self.ledger.unacked() + self.held.len();
        self.client.server.metrics.unacked.fetch_sub(unacked as u64, Relaxed);
    }
}
