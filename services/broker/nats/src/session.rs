//! A client that has logged in: its options, its publisher and its subscriptions.

use std::sync::Arc;

use broker_core::live::{self, PublishError, Publisher, SubscribeError};
use chassis::Caller;
use chassis::connections::Resource;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use messaging::live::{check_subject, is_inbox, is_literal};
use nats::{ConnectOptions, MessageEncoder, ServerError, Subscribe, Unsubscribe};
use tokio::time::Instant;

use crate::client::Client;
use crate::metrics::{GaugeGuard, Traffic};
use crate::outbox::SubscriptionSink;
use crate::subscriptions::{Subscription, Subscriptions};
use crate::throttle::Throttle;
use crate::trace;

/// The kind of a subscription in the node's list of consumers.
const LISTED_KIND: &str = "live-subject";
/// The name under which every inbox is listed. Its real name would let a reader subscribe to it.
const LISTED_INBOX: &[u8] = b"_INBOX.>";

/// Work that must end before the connection executes its next operation.
pub(crate) type Wait = BoxFuture<'static, ()>;

pub(crate) struct Session {
    client: Arc<Client>,
    pub(crate) caller: Caller,
    pub(crate) options: ConnectOptions,
    live: live::Client,
    publisher: Publisher,
    pub(crate) subscriptions: Subscriptions,
    throttle: Throttle,
    published: Traffic,
}

impl Session {
    pub(crate) fn new(
        client: Arc<Client>,
        caller: Caller,
        common_name: Option<&str>,
        options: ConnectOptions,
    ) -> Self {
        let mut live = client.server.broker.live.client(caller.clone());
        if !options.echo {
            live = live.without_echo();
        }
        Self {
            throttle: Throttle::new(client.server.rate_limits.of_client(&caller, common_name)),
            publisher: live.publisher(),
            live,
            client,
            caller,
            options,
            subscriptions: Subscriptions::default(),
            published: Traffic::default(),
        }
    }

    /// Counts a publish or a subscription of `len` bytes, or returns the wait that must precede it.
    #[inline]
    pub(crate) fn admit(&mut self, len: usize) -> Result<(), Wait> {
        if self.throttle.is_exhausted() {
            self.admit_batch()?;
        }
        self.throttle.count_request(len);
        Ok(())
    }

    fn admit_batch(&mut self) -> Result<(), Wait> {
        // A broker that has just started would answer a request with "no responders" too early.
        if let Some(starting) = self.client.server.broker.live_links.starting() {
            return Err(starting);
        }
        if let Some(catching_up) = self.publisher.ready() {
            return Err(catching_up);
        }
        self.throttle.admit().map_err(|pause| async move { pause.wait().await }.boxed())
    }

    #[inline]
    pub(crate) fn publish(&mut self, message: &nats::Message<'_>) {
        let nats::Message { subject, reply, headers, payload, .. } = *message;
        let live_message = live::Message { subject, reply, headers, payload };
        if self.options.pedantic && !check_subject(subject).is_ok_and(is_literal) {
            self.client.reject(&ServerError::InvalidPublishSubject, "the subject is not literal");
        }
        // A subscriber of `>` must not turn the immediate error of a JetStream call into a timeout.
        let result = if !reply.is_empty() && nats::is_jetstream_api(subject) {
            Ok(false)
        } else {
            self.publish_traced(&live_message)
        };
        let has_interest = match result {
            Ok(has_interest) => has_interest,
            Err(error) => return self.reject_publish(&live_message, &error),
        };
        self.published.messages += 1;
        self.published.bytes += message.size() as u64;
        self.acknowledge();
        if !has_interest && !reply.is_empty() {
            self.report_no_responders(&live_message);
        }
    }

    #[inline]
    fn publish_traced(&mut self, message: &live::Message<'_>) -> Result<bool, PublishError> {
        if !message.headers.is_empty()
            && let Some(mut span) =
                trace::publish(self.client.endpoints, &self.options.name, message)
        {
            let result = trace::within(&span, || self.publisher.publish(message));
            match &result {
                Ok(has_interest) => span.set("quartet.live.matched", *has_interest),
                Err(error) => trace::fail(&mut span, &publish_error(message, error)),
            }
            return result;
        }
        self.publisher.publish(message)
    }

    #[cold]
    fn reject_publish(&mut self, message: &live::Message<'_>, cause: &PublishError) {
        let error = publish_error(message, cause);
        let is_malformed = error == ServerError::InvalidPublishSubject;
        if !is_malformed || (!self.options.pedantic && str::from_utf8(message.subject).is_err()) {
            return self.client.reject(&error, cause);
        }
        // nats-server treats such a subject, as in `a..b`, as one without subscribers. An error would
        // make a client close its connection permanently. A pedantic client has already had one.
        if !self.options.pedantic {
            self.client.report(&error, cause);
        }
        self.acknowledge();
        if !message.reply.is_empty() {
            self.report_no_responders(message);
        }
    }

    fn report_no_responders(&mut self, request: &live::Message<'_>) {
        self.client.server.metrics.no_responders.inc();
        if self.options.no_responders {
            self.publisher.no_responders(request);
        }
    }

    /// Returns true if the batch must end, because it has filled a subscriber's buffer or a link.
    #[inline]
    pub(crate) fn is_congested(&self) -> bool {
        self.publisher.is_congested()
    }

    pub(crate) fn subscribe(&mut self, request: Subscribe<'_>) {
        // As in nats-server, a second subscription with the same sid has no effect.
        if self.subscriptions.is_active(request.sid) {
            return self.acknowledge();
        }
        let limit = self.client.server.settings.max_subscriptions;
        if self.subscriptions.len() >= limit as usize {
            let cause = "the connection has reached nats.max_subscriptions";
            return self.client.reject(&ServerError::MaxSubscriptions, cause);
        }
        match self.open_subscription(request) {
            Ok(subscription) => {
                trace::subscribe(self.client.endpoints, &self.options.name, request);
                self.subscriptions.insert(request.sid, subscription);
                self.acknowledge();
            }
            Err(cause) => self.client.reject(&subscribe_error(request, &cause), cause),
        }
    }

    fn open_subscription(&self, request: Subscribe<'_>) -> Result<Subscription, SubscribeError> {
        let Client { server, outbox, listing, .. } = &*self.client;
        let mut encoder = MessageEncoder::new(request.sid);
        if self.options.headers {
            encoder = encoder.with_headers();
        }
        let sink = Arc::new(SubscriptionSink::new(Arc::clone(outbox), encoder));
        let handle = self.live.subscribe(request.pattern, request.group, sink.clone())?;
        let listed_name = if is_inbox(request.pattern) { LISTED_INBOX } else { request.pattern };
        Ok(Subscription {
            handle,
            sink,
            is_in_group: request.group.is_some(),
            _listed: listing.stream(Resource::new(LISTED_KIND, listed_name)),
            _counted: GaugeGuard::new(&server.metrics.subscriptions),
        })
    }

    pub(crate) fn unsubscribe(&mut self, request: Unsubscribe<'_>) {
        self.subscriptions.unsubscribe(request);
        self.acknowledge();
    }

    /// Answers a `PING`. If the client has changed its subscriptions, the `PONG` is sent by the returned
    /// wait, when the other brokers know them.
    pub(crate) fn flush(&mut self) -> Option<Wait> {
        let started = Instant::now();
        let withdrawn = self.subscriptions.take_withdrawn();
        let client = Arc::clone(&self.client);
        let respond = move || {
            drop(withdrawn);
            client.outbox.send(nats::PONG);
            client.server.metrics.flush_duration.observe(started.elapsed().as_secs_f64());
        };
        if !self.subscriptions.take_changed() {
            respond();
            return None;
        }
        self.after_barrier(respond)
    }

    /// Wakes the subscribers, and counts the batch. Adds the waits that must follow it to `waits`.
    pub(crate) fn finish_batch(&mut self, waits: &mut Vec<Wait>) {
        if let Some(pause) = self.publisher.flush() {
            waits.push(pause.wait().boxed());
        }
        self.client.server.metrics.published.add(std::mem::take(&mut self.published));
        self.throttle.charge();
        let withdrawn = self.subscriptions.take_withdrawn();
        if !withdrawn.is_empty() {
            waits.extend(self.after_barrier(move || drop(withdrawn)));
        }
    }

    /// Runs `action` when the other brokers know this broker's interest, which may be immediately.
    fn after_barrier(&self, action: impl FnOnce() + Send + 'static) -> Option<Wait> {
        let Some(barrier) = self.client.server.broker.live_links.barrier() else {
            action();
            return None;
        };
        Some(barrier.map(|()| action()).boxed())
    }

    #[inline]
    pub(crate) fn acknowledge(&self) {
        if self.options.verbose {
            self.client.outbox.send(nats::OK);
        }
    }
}

fn publish_error(message: &live::Message<'_>, cause: &PublishError) -> ServerError {
    match cause {
        PublishError::InvalidSubject(_) => ServerError::InvalidPublishSubject,
        // This is the only error about a reply subject that clients know, and they survive it.
        PublishError::InvalidReply(_) | PublishError::ReplyForbidden(_) => {
            ServerError::ReplyDenied(message.reply.into())
        }
        PublishError::TooLarge { .. } => ServerError::MaxPayload,
        PublishError::Forbidden(_) => ServerError::PublishDenied(message.subject.into()),
    }
}

fn subscribe_error(request: Subscribe<'_>, cause: &SubscribeError) -> ServerError {
    match cause {
        SubscribeError::InvalidPattern(_) | SubscribeError::InvalidGroup(_) => {
            ServerError::InvalidSubject
        }
        SubscribeError::Forbidden(_) => ServerError::SubscriptionDenied {
            pattern: request.pattern.into(),
            group: request.group.map(Box::from),
        },
        SubscribeError::IndexFull => ServerError::MaxSubscriptions,
    }
}
