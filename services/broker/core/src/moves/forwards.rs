//! Forwarding: the leader of each partition pulls a subscription's messages and publishes them to an
//! exchange.
//!
//! **Invariant:** a forwarded message never enters a topic from which it was forwarded before. The
//! attribute [`FORWARDED_FROM`] lists those topics, so every loop of bindings ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use erased::boxed;
use messaging::dispatch::NotLeading;
use messaging::frame::{Envelope, Record};
use messaging::ids::{Millis, Name, SubscriptionId};
use messaging::queue::Outgoing;
use messaging::routing::{Destination, Forward, MAX_ROUTING_KEY_BYTES};
use messaging::subscription::SettleReason;
use telemetry::trace::Span;

use super::MoverHandle;
use super::sink::{MovedMessage, Sink};
use super::source::{Arrivals, MoveOutcome, MoveSource, RoutedBatch, Routing};
use super::subscription::LedSubscription;
use crate::delivery::settle::wake;
use crate::directory::{GroupVersion, PartitionHandle};
use crate::encoding::amqp;
use crate::error::{LogError, MessageError};
use crate::exchanges::{Exchanges, Route, Targets, Via};
use crate::route::OpContext;
use crate::storage::log::{Locations, PartitionMessage};
use crate::storage::partition_waiters::Audience;
use crate::storage::state_machine::PartitionMachine;
use crate::subscriptions::pull;
use crate::trace::{self, MessageTracer};

/// The attribute with the topics from which a message was forwarded, separated by commas.
const FORWARDED_FROM: &str = "quartet-forwarded-from";
/// Maximum number of messages per pull.
const MAX_PULL: usize = 256;
/// Maximum poll interval, because the clock may change.
const MAX_POLL_INTERVAL_MS: u64 = 5_000;
/// The time for which an ack waits for those of earlier messages, because each gap is replicated state.
/// It is far below the time for which destinations deduplicate.
const ACK_DELAY: Duration = Duration::from_secs(10);

/// The forwarders of one partition in one term. Dropping this stops them.
#[derive(Default)]
pub(crate) struct Forwarders(BTreeMap<SubscriptionId, MoverHandle>);

impl Forwarders {
    /// Starts and stops forwarders. A running one reads its settings for each batch.
    pub(crate) fn reconcile(
        &mut self,
        exchanges: &Arc<Exchanges>,
        ctx: &OpContext<PartitionHandle>,
    ) {
        let directory = ctx.node().directory();
        self.0.retain(|id, _| directory.routing.forward(*id).is_some());
        let Some(topic) = ctx.handle.topic_in(&directory) else { return };
        for (name, subscription) in &topic.subscriptions {
            let id = subscription.entry.id;
            let Some(forward) = directory.routing.forward(id) else { continue };
            self.0.entry(id).or_insert_with(|| {
                let forwarder = Forwarder {
                    exchanges: exchanges.clone(),
                    subscription: LedSubscription::new(ctx, id, name),
                    forward: forward.clone(),
                    seen: None,
                    next_due: None,
                    routed_at: ctx.node().clock.now(),
                };
                let job =
                    ctx.node().jobs.register_for("forwarding", forwarder.subscription.title());
                MoverHandle::spawn(exchanges, &topic.name, job, Box::new(forwarder))
            });
        }
    }
}

/// Forwards one subscription's messages from one partition.
struct Forwarder {
    exchanges: Arc<Exchanges>,
    subscription: LedSubscription,
    /// The settings of the last batch.
    forward: Forward,
    /// The partition's version before the last pull.
    seen: Option<GroupVersion>,
    /// The end of the next retry delay.
    next_due: Option<Millis>,
    routed_at: Instant,
}

impl MoveSource for Forwarder {
    #[boxed]
    async fn claim(&mut self) -> Result<Arrivals, MessageError> {
        let ctx = self.subscription.ctx.clone();
        let id = self.subscription.id;
        loop {
            let is_first = self.seen.replace(ctx.handle.route.version(&ctx.group)).is_none();
            self.next_due = None;
            if ctx.node().draining.is_cancelled() {
                return Ok(Arrivals::default());
            }
            let now = ctx.node().now_ms();
            let park = move |machine: &mut PartitionMachine| {
                let Some(mut leader) = machine.state.subscription_mut(id) else { return Ok(None) };
                if is_first {
                    // No later message may overtake those of an earlier leader or forwarder.
                    leader.unpark_all();
                    leader.release_all();
                }
                Ok::<_, NotLeading>(Some((
                    leader.park_next(now, MAX_PULL)?,
                    leader.get().generation(),
                )))
            };
            let Some((pulled, generation)) = ctx.group.local(park).await?? else {
                return Ok(Arrivals::default());
            };
            let Some(range) = pulled.feed.filter(|_| pulled.taken.is_empty()) else {
                self.next_due = pulled.next_due;
                let ids = pulled.taken.iter().map(|taken| taken.id).collect();
                return Ok(self.subscription.arrivals(ids, generation));
            };
            let scanned = range.clone();
            let locations =
                ctx.group.local(move |machine| Locations::within(machine, &scanned)).await?;
            pull::scan(&ctx, id, range, locations).await?;
        }
    }

    #[boxed]
    async fn route(&mut self, ids: &[u64]) -> Result<RoutedBatch, MessageError> {
        let node = &self.exchanges.node;
        self.routed_at = node.clock.now();
        if let Some(forward) = node.directory().routing.forward(self.subscription.id) {
            self.forward = forward.clone();
        }
        let missing = self.subscription.missing(ids.to_vec()).await?;
        let mut ids = ids.to_vec();
        ids.retain(|id| missing.binary_search(id).is_err());
        let read = self.subscription.read(&ids).await?;
        let mut routes = Vec::with_capacity(ids.len());
        let mut moved = Vec::with_capacity(ids.len());
        for message in read.messages {
            let id = message.offset;
            let (route, message) = self.address(&self.forward, message);
            routes.push(route);
            moved.push((id, message));
        }
        let envelopes = moved.iter().map(|(_, message)| &message.record.envelope);
        let addressed: Vec<_> = routes.into_iter().zip(envelopes).collect();
        let resolved = self.exchanges.resolve(&addressed).await?;
        // The messages of an exchange that was just deleted wait like the later ones.
        if let Some(reason) = self.obstacle() {
            return Err(LogError::NotReady { reason }.into());
        }
        let directory = node.directory();
        let mut messages = Vec::with_capacity(moved.len());
        for ((id, mut message), targets) in moved.into_iter().zip(resolved) {
            let Targets { mut destinations, delays } = targets;
            message.delays = delays;
            destinations.retain(|destination| !has_left(&message.record, destination));
            let sinks = Sink::all(&directory, &destinations, &message);
            messages.push((id, Routing::to(message, sinks)));
        }
        Ok(RoutedBatch { messages, unread_from: read.unread_from })
    }

    #[boxed]
    async fn missing(&self, ids: Vec<u64>) -> Result<Vec<u64>, MessageError> {
        self.subscription.missing(ids).await
    }

    #[boxed]
    async fn remove(&self, ids: Vec<u64>, outcome: MoveOutcome) -> Result<(), MessageError> {
        let count = ids.len() as u64;
        if outcome == MoveOutcome::Discarded {
            self.exchanges.unroutable.add(count);
        }
        self.subscription.settle(ids, SettleReason::Acked).await?;
        if let Some(subscription) = self.subscription.handle() {
            let elapsed = self.exchanges.node.clock.now() - self.routed_at;
            subscription.metrics.consumed(count, elapsed);
            subscription.metrics.settled(count, elapsed);
        }
        Ok(())
    }

    fn span(&self, tracer: &MessageTracer, envelopes: &[&Envelope]) -> Span {
        let LedSubscription { ctx, name, .. } = &self.subscription;
        let from = trace::Destination::subscription(&ctx.handle.topic, name);
        trace::forward(tracer, from, &self.forward.exchange, envelopes)
    }

    fn forward_exchange(&self) -> Option<&Name> {
        Some(&self.forward.exchange)
    }

    #[boxed]
    async fn changed(&self) {
        let LedSubscription { ctx, id, .. } = &self.subscription;
        let Some(seen) = self.seen else { return };
        let due_in_ms = self.next_due.unwrap_or(Millis::MAX).saturating_sub(ctx.node().now_ms());
        let timeout = Duration::from_millis(due_in_ms.clamp(1, MAX_POLL_INTERVAL_MS));
        let changed = ctx.handle.route.changed_for(Audience::Subscription(*id), &ctx.group, seen);
        // The timeout is the normal end of an idle wait.
        let _ = tokio::time::timeout(timeout, changed).await;
    }

    fn obstacle(&self) -> Option<String> {
        let directory = self.exchanges.node.directory();
        let exchange = &directory.routing.forward(self.subscription.id)?.exchange;
        directory
            .routing
            .exchange(exchange)
            .is_none()
            .then(|| format!("exchange `{exchange}` does not exist"))
    }

    fn removal_delay(&self) -> Duration {
        ACK_DELAY
    }

    /// The subscription's retry and dead-letter settings apply to a message that a topic rejects.
    #[boxed]
    async fn reject(&self, id: u64, error: &MessageError) -> Vec<u64> {
        if matches!(error, MessageError::ExceedsCapacity { .. }) {
            return Vec::new();
        }
        let reason = error.to_string();
        let now = self.exchanges.node.now_ms();
        let fail = self.subscription.with_leader(move |mut leader| {
            leader.advance(now);
            leader.fail_parked(id, reason)
        });
        let Ok(Some(returned)) = fail.await else { return Vec::new() };
        wake(&self.subscription.ctx.handle.route);
        returned
    }

    #[boxed]
    async fn close(&self) {
        let id = self.subscription.id;
        let unpark = move |machine: &mut PartitionMachine| {
            if let Some(mut leader) = machine.state.subscription_mut(id) {
                leader.unpark_all();
            }
        };
        // An error means that the replica has stopped, and so has no parked messages.
        let _ = self.subscription.ctx.group.local(unpark).await;
        self.subscription.ctx.handle.route.wake();
    }
}

impl Forwarder {
    /// Returns the route of a message, and the message as its destinations store it.
    fn address(&self, forward: &Forward, message: PartitionMessage) -> (Route, MovedMessage) {
        let mut record = message.record;
        let envelope = &mut record.envelope;
        let key = forward.routing_key.as_deref().or(envelope.key.as_deref()).unwrap_or_default();
        let key = key[..key.floor_char_boundary(MAX_ROUTING_KEY_BYTES)].to_owned();
        amqp::set_route(&mut envelope.attributes, forward.exchange.as_str(), &key);

        let topic = self.subscription.ctx.handle.topic.as_str();
        match envelope.attributes.iter_mut().find(|(name, _)| name == FORWARDED_FROM) {
            Some((_, topics)) => *topics = format!("{topics},{topic}"),
            None => envelope.attributes.push((FORWARDED_FROM.to_owned(), topic.to_owned())),
        }
        let source = self.subscription.source_of(message.offset);
        let outgoing = Outgoing { source: Some(source), ..Outgoing::default() };
        let route = Route { via: Via::Exchange(forward.exchange.clone()), keys: vec![key] };
        (route, MovedMessage::new(record, outgoing))
    }
}

/// Returns true if `destination` is a topic from which the message has been forwarded.
fn has_left(record: &Record, destination: &Destination) -> bool {
    let Destination::Topic(topic) = destination else { return false };
    let topics = record.envelope.attribute(FORWARDED_FROM).unwrap_or_default();
    topics.split(',').any(|earlier| earlier == topic.as_str())
}
