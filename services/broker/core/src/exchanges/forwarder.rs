//! Forwarding: the leader of each partition pulls a subscription's messages and publishes them to an
//! exchange.
//!
//! A message is acked after all its copies are stored. The copies are deduplicated by the message's
//! position, so a retry or a leader change adds no duplicate. While the exchange is missing or a
//! destination is full, the messages wait in the subscription, and that counts as no failure.
//!
//! **Invariant:** a forwarded message never enters a topic from which it was forwarded before. The
//! attribute [`FORWARDED_FROM`] lists those topics, so every loop of bindings ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chassis::jobs::Job;
use chassis::operation_span::OperationSpan;
use messaging::dispatch::{PerGroup, Release};
use messaging::frame::Record;
use messaging::ids::{Name, SubscriptionId};
use messaging::queue::{Outgoing, Source};
use messaging::routing::{Destination, Forward, MAX_ROUTING_KEY_BYTES};
use tokio::sync::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::moves::{RoutedMove, StoredCopies};
use super::{Exchanges, Route, Via};
use crate::delivery::settle::SettleAction;
use crate::directory::{PartitionHandle, SubscriptionHandle};
use crate::encoding::amqp;
use crate::error::MessageError;
use crate::queues::send::{MoveProgress, MovedMessage};
use crate::route::{Op as _, OpContext};
use crate::storage::partition_waiters::Audience;
use crate::storage::state_machine::PartitionMachine;
use crate::subscriptions::pull::{PullPartition, PulledMessage};
use crate::subscriptions::settle::SettleMessages;
use crate::trace;

/// The attribute with the topics from which a message was forwarded, separated by commas.
const FORWARDED_FROM: &str = "quartet-forwarded-from";
/// Maximum number of messages per pull.
const MAX_PULL: usize = 256;
/// The lease of a pull, which outlasts the timeouts of storing its messages.
const LEASE_MS: u64 = 300_000;
/// Delay after a failure, and between the checks for a missing exchange.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum poll interval, because the clock may change.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The forwarders of one partition in one term. Dropping this stops them.
pub(crate) struct Forwarders {
    exchanges: Arc<Exchanges>,
    running: BTreeMap<SubscriptionId, DropGuard>,
}

impl Forwarders {
    pub(crate) fn new(exchanges: &Arc<Exchanges>) -> Self {
        Self { exchanges: exchanges.clone(), running: BTreeMap::new() }
    }

    /// Starts and stops forwarders. A running one reads its settings before each pull.
    pub(crate) fn reconcile(&mut self, ctx: &OpContext<PartitionHandle>) {
        let directory = ctx.node().directory();
        self.running.retain(|id, _| directory.routing.forward(*id).is_some());
        let Some(topic) = ctx.handle.topic_in(&directory) else { return };
        for (name, subscription) in &topic.subscriptions {
            let id = subscription.entry.id;
            if directory.routing.forward(id).is_some() && !self.running.contains_key(&id) {
                let title = format!("subscription `{name}` in {}", ctx.handle.route.title());
                let forwarder = Forwarder {
                    exchanges: self.exchanges.clone(),
                    ctx: ctx.clone(),
                    name: name.clone(),
                    id,
                    job: ctx.node().jobs.register_for("forwarding", title),
                    stored: Mutex::default(),
                };
                self.running.insert(id, forwarder.spawn());
            }
        }
    }
}

/// Forwards one subscription's messages from one partition.
struct Forwarder {
    exchanges: Arc<Exchanges>,
    ctx: OpContext<PartitionHandle>,
    name: Name,
    id: SubscriptionId,
    job: Job,
    stored: Mutex<StoredCopies>,
}

impl Forwarder {
    fn spawn(self) -> DropGuard {
        let cancel = CancellationToken::new();
        let guard = cancel.clone().drop_guard();
        let node = self.ctx.router.node.clone();
        let stop = node.stop.clone();
        node.tasks.spawn(async move {
            tokio::select! {
                () = stop.cancelled() => (),
                () = cancel.cancelled() => (),
                () = Box::pin(self.run()) => (),
            }
        });
        guard
    }

    async fn run(&self) {
        let topic = &self.ctx.handle.topic;
        let subscription = &self.name;
        self.release_leases().await;
        let mut is_failing = false;
        while !self.ctx.node().draining.is_cancelled() {
            let result = self.job.run(self.forward_next()).await;
            match &result {
                Err(reason) if !is_failing => {
                    tracing::warn!(%topic, %subscription, reason, "cannot forward messages");
                }
                Ok(()) if is_failing => tracing::info!(%topic, %subscription, "forwarding resumed"),
                _ => {}
            }
            is_failing = result.is_err();
            if is_failing {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Ends the leases of an earlier leader or forwarder, so that no later message overtakes theirs.
    async fn release_leases(&self) {
        let id = self.id;
        let release = move |machine: &mut PartitionMachine| {
            if let Some(mut leader) = machine.state.subscription_mut(id) {
                leader.release_all();
            }
        };
        // An error means that the replica has stopped, which also ends this forwarder.
        let _ = self.ctx.group.local(release).await;
    }

    /// Forwards one batch, or waits for messages. The error is the reason for the log and for the
    /// health check.
    async fn forward_next(&self) -> Result<(), String> {
        let directory = self.ctx.node().directory();
        let topic = self.ctx.handle.topic_in(&directory);
        let subscription = topic.and_then(|topic| topic.subscription(&self.name).ok());
        let (Some(subscription), Some(forward)) =
            (subscription, directory.routing.forward(self.id))
        else {
            // The maintenance task is about to stop this forwarder.
            tokio::time::sleep(RETRY_DELAY).await;
            return Ok(());
        };
        if directory.routing.exchange(&forward.exchange).is_none() {
            return Err(format!("exchange `{}` does not exist", forward.exchange));
        }
        let forward = forward.clone();
        drop(directory);
        let pull = PullPartition {
            subscription: self.id,
            max: MAX_PULL,
            ack_timeout_ms: Some(LEASE_MS),
            per_group: PerGroup::Many,
        };
        // The partition may not be configured yet, or its leadership is changing.
        let Ok(Some(pulled)) = pull.run(self.ctx.clone()).await else {
            tokio::time::sleep(RETRY_DELAY).await;
            return Ok(());
        };
        if pulled.messages.is_empty() {
            let due = pulled.due_in_ms.map_or(MAX_POLL_INTERVAL, Duration::from_millis);
            let audience = Audience::Subscription(self.id);
            let more = self.ctx.handle.route.changed_for(audience, &self.ctx.group, pulled.seen);
            let timeout = due.clamp(Duration::from_millis(1), MAX_POLL_INTERVAL);
            let _ = tokio::time::timeout(timeout, more).await;
            return Ok(());
        }
        self.forward(&subscription, &forward, &pulled.messages).await
    }

    async fn forward(
        &self,
        subscription: &SubscriptionHandle,
        forward: &Forward,
        messages: &[PulledMessage],
    ) -> Result<(), String> {
        let start = self.ctx.node().clock.now();
        let envelopes = messages.iter().map(|message| &message.record.envelope);
        let from = trace::Destination::subscription(&self.ctx.handle.topic, &self.name);
        let span = OperationSpan::start(trace::forward(from, &forward.exchange, envelopes));
        let progress = span.instrument(Box::pin(self.store(forward, messages))).await;
        let MoveProgress { count, full: error } = progress;
        let (stored, mut remaining) = messages.split_at(count);
        self.settle(stored, SettleAction::Ack).await;
        if count > 0 {
            self.job.progress();
            let elapsed = self.ctx.node().clock.now() - start;
            subscription.metrics.consumed(count as u64, elapsed);
            subscription.metrics.settled(count as u64, elapsed);
        }
        if let Some(error) = error.as_ref().filter(|error| is_permanent(error)) {
            // The subscription's retry and dead-letter settings apply to this message.
            let failure = Release::Failed { delay_ms: None, reason: Some(error.to_string()) };
            self.settle(&remaining[..1], SettleAction::Nack(failure)).await;
            remaining = &remaining[1..];
        }
        self.settle(remaining, SettleAction::Nack(Release::Free { delay_ms: 0 })).await;
        match error {
            Some(error) => {
                span.fail(error.code(), &error);
                Err(error.to_string())
            }
            None => {
                span.succeed();
                Ok(())
            }
        }
    }

    async fn store(&self, forward: &Forward, messages: &[PulledMessage]) -> MoveProgress {
        let mut routes = Vec::with_capacity(messages.len());
        let mut moved = Vec::with_capacity(messages.len());
        for message in messages {
            let (route, message) = self.address(forward, message);
            routes.push(route);
            moved.push(message);
        }
        let envelopes = moved.iter().map(|message| &message.record.envelope);
        let addressed: Vec<_> = routes.into_iter().zip(envelopes).collect();
        let destinations = match self.exchanges.resolve(&addressed).await {
            Ok(destinations) => destinations,
            Err(error) => return MoveProgress { count: 0, full: Some(error) },
        };
        // The messages of an exchange that was just deleted wait like the later ones.
        if self.ctx.node().directory().routing.exchange(&forward.exchange).is_none() {
            return MoveProgress { count: 0, full: None };
        }
        let mut moves = Vec::with_capacity(moved.len());
        for (message, mut destinations) in moved.into_iter().zip(destinations) {
            destinations.retain(|destination| !has_left(&message.record, destination));
            moves.push(RoutedMove { message, destinations });
        }
        let progress = self.exchanges.store_moved(&moves, &mut *self.stored.lock().await).await;
        let unroutable =
            moves[..progress.count].iter().filter(|moved| moved.destinations.is_empty());
        self.exchanges.unroutable.add(unroutable.count() as u64);
        progress
    }

    /// Returns the route of a message, and the message as its destinations store it.
    fn address(&self, forward: &Forward, message: &PulledMessage) -> (Route, MovedMessage) {
        let mut record = message.record.clone();
        let envelope = &mut record.envelope;
        let key = forward.routing_key.as_deref().or(envelope.key.as_deref()).unwrap_or_default();
        let key = key[..key.floor_char_boundary(MAX_ROUTING_KEY_BYTES)].to_owned();
        amqp::set_route(&mut envelope.attributes, forward.exchange.as_str(), &key);

        let topic = self.ctx.handle.topic.as_str();
        match envelope.attributes.iter_mut().find(|(name, _)| name == FORWARDED_FROM) {
            Some((_, topics)) => *topics = format!("{topics},{topic}"),
            None => envelope.attributes.push((FORWARDED_FROM.to_owned(), topic.to_owned())),
        }
        let id = message.ack_id;
        let source =
            Source::from_subscription(self.ctx.group.id().0, self.id, id.generation, id.message);
        let outgoing = Outgoing { source: Some(source), ..Outgoing::default() };
        let route = Route { via: Via::Exchange(forward.exchange.clone()), keys: vec![key] };
        (route, MovedMessage { record, outgoing })
    }

    /// If this fails, the messages are forwarded again.
    async fn settle(&self, messages: &[PulledMessage], action: SettleAction) {
        if messages.is_empty() {
            return;
        }
        let ids = messages.iter().map(|message| message.ack_id).collect();
        let settle = SettleMessages { subscription: self.id, ids, action };
        if let Err(error) = settle.run(self.ctx.clone()).await {
            tracing::debug!(%error, "cannot settle forwarded messages");
            self.release_leases().await;
        }
    }
}

/// Returns true if `destination` is a topic from which the message has been forwarded.
fn has_left(record: &Record, destination: &Destination) -> bool {
    let Destination::Topic(topic) = destination else { return false };
    let topics = record.envelope.attribute(FORWARDED_FROM).unwrap_or_default();
    topics.split(',').any(|earlier| earlier == topic.as_str())
}

/// Returns true if a destination rejects the message itself, so that waiting does not help.
const fn is_permanent(error: &MessageError) -> bool {
    matches!(
        error,
        MessageError::NoKey(_)
            | MessageError::ExceedsBatchSize { .. }
            | MessageError::ExceedsRetention { .. }
    )
}
