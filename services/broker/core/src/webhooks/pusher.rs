//! The task that pushes one subscription's messages from one partition that this broker leads.

use std::sync::Arc;
use std::time::Duration;

use api::problem::Code;
use chassis::operation_span::OperationSpan;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use messaging::catalog::{CatalogCommand, Push};
use messaging::dispatch::{PerGroup, Release};
use tokio_util::sync::CancellationToken;

use super::Webhooks;
use super::endpoint::{Permit, Slot, Slots, Webhook};
use super::health::HealthChange;
use super::outcome::{Class, Outcome, classify};
use super::request::{self, Outgoing};
use super::settlement::{Attempt, Settlement};
use crate::delivery::settle::SettleAction;
use crate::directory::{GroupVersion, PartitionHandle, SubscriptionHandle};
use crate::error::MessageError;
use crate::node::Node;
use crate::retry::{Backoff, Failure, Limit, Retry};
use crate::route::{Op as _, OpContext};
use crate::storage::partition_waiters::Audience;
use crate::subscriptions::pull::{PullPartition, PulledMessage};
use crate::subscriptions::settle::SettleMessages;
use crate::trace::{self, Destination};

/// Maximum number of messages per pull.
const MAX_PULL: usize = 64;
/// Time by which a lease exceeds the request timeout, to allow for the ack.
const GRACE_MS: u64 = 10_000;
/// Delay after a transient failure, such as a partition that is not configured yet.
const BACKOFF: Backoff = Backoff::constant_ms(200);
/// Minimum poll interval, so that the clock advances between two polls.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum poll interval, because the clock may change.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of attempts at a settlement while the log is overloaded.
const MAX_SETTLE_ATTEMPTS: u32 = 5;

pub(super) struct Pusher {
    pub(super) webhooks: Arc<Webhooks>,
    pub(super) ctx: OpContext<PartitionHandle>,
    pub(super) subscription: Arc<SubscriptionHandle>,
    pub(super) push: Push,
    pub(super) webhook: Arc<Webhook>,
    pub(super) slots: Arc<Slots>,
}

/// The breaker permit and concurrency slot of one request.
struct Admission {
    permit: Permit,
    slot: Slot,
}

/// The event to wait for when nothing can be sent.
enum Wait {
    /// The settings have changed, and another pusher replaces this one.
    Replaced,
    For(Duration),
    FreeSlot,
    Messages(GroupVersion, Duration),
}

/// This broker's part of `max_in_flight`, in proportion to the partitions that it leads.
pub(super) fn share(node: &Node, partition: &PartitionHandle, push: &Push) -> usize {
    let max = push.max_in_flight as usize;
    let Some(topic) = partition.topic_in(&node.directory()) else { return 1 };
    let led = topic.partitions.iter().filter(|other| other.route.led().is_some()).count();
    (max * led / topic.partitions.len()).max(1)
}

impl Pusher {
    /// Pulls and sends messages until `ended` is cancelled, and then completes the requests in flight.
    pub(super) async fn run(self, ended: CancellationToken) {
        let mut calls = FuturesUnordered::new();
        while !ended.is_cancelled() {
            let wait = match self.pull().await {
                Ok(pulled) => {
                    let pulled = pulled.into_iter();
                    calls.extend(pulled.map(|(message, admitted)| self.deliver(message, admitted)));
                    continue;
                }
                Err(Wait::Replaced) => break,
                Err(wait) => wait,
            };
            tokio::select! {
                () = ended.cancelled() => (),
                Some(()) = calls.next(), if !calls.is_empty() => (),
                () = self.wait(wait) => (),
            }
        }
        while calls.next().await.is_some() {}
    }

    /// Leases only as many messages as can be sent now, so that waiting uses up no deliveries.
    async fn pull(&self) -> Result<Vec<(PulledMessage, Admission)>, Wait> {
        if !self.is_current() {
            return Err(Wait::Replaced);
        }
        let admitted = self.admit()?;
        let ack_timeout_ms = Some(self.push.timeout_ms + GRACE_MS);
        let subscription = self.subscription.entry.id;
        let max = admitted.len();
        // The messages are sent concurrently, so only one per ordering key may be leased.
        let request = PullPartition { subscription, max, ack_timeout_ms, per_group: PerGroup::One };
        match request.run(self.ctx.clone()).await {
            Ok(Some(pulled)) if pulled.messages.is_empty() => {
                let due = pulled.due_in_ms.map_or(MAX_POLL_INTERVAL, Duration::from_millis);
                Err(Wait::Messages(pulled.seen, due.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)))
            }
            Ok(Some(pulled)) => Ok(pulled.messages.into_iter().zip(admitted).collect()),
            // The partition is not configured yet, or its leadership is changing.
            Ok(None) | Err(_) => Err(Wait::For(BACKOFF.delay(0))),
        }
    }

    fn is_current(&self) -> bool {
        let topic = self.ctx.handle.topic_in(&self.ctx.node().directory());
        let current =
            topic.as_ref().and_then(|topic| topic.subscriptions.get(&self.subscription.name));
        current.is_some_and(|current| Arc::ptr_eq(current, &self.subscription))
    }

    fn admit(&self) -> Result<Vec<Admission>, Wait> {
        let now = self.ctx.node().clock.now();
        let share = share(self.ctx.node(), &self.ctx.handle, &self.push);
        let mut admitted = Vec::new();
        while admitted.len() < MAX_PULL
            && let Some(slot) = self.slots.take(share)
        {
            match self.webhook.enter(now) {
                Ok(permit) => admitted.push(Admission { permit, slot }),
                Err(remaining) if admitted.is_empty() => return Err(Wait::For(remaining)),
                Err(_) => break,
            }
        }
        if admitted.is_empty() { Err(Wait::FreeSlot) } else { Ok(admitted) }
    }

    async fn wait(&self, wait: Wait) {
        match wait {
            Wait::Replaced => (),
            // Checks again early, because another pusher's probe may close the breaker.
            Wait::For(remaining) => {
                tokio::time::sleep(remaining.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await
            }
            Wait::FreeSlot => {
                let _ = tokio::time::timeout(BACKOFF.delay(0), self.slots.freed()).await;
            }
            Wait::Messages(seen, due) => {
                let audience = Audience::Subscription(self.subscription.entry.id);
                let more = self.ctx.handle.route.changed_for(audience, &self.ctx.group, seen);
                let _ = tokio::time::timeout(due, more).await;
            }
        }
    }

    async fn deliver(&self, message: PulledMessage, Admission { permit, slot }: Admission) {
        if let Some(release) = self.skip_probe(&message).await {
            drop(permit);
            return self.apply(&message, SettleAction::Nack(release)).await;
        }
        let node = self.ctx.node();
        let topic = &self.ctx.handle.topic;
        let start = node.clock.now();
        let subscription = &self.subscription.name;
        let envelope = &message.record.envelope;
        let from = Destination::subscription(topic, subscription);
        let mut span = OperationSpan::start(trace::process(&node.tracer, from, envelope));
        let id = request::id(self.subscription.entry.created_ms, &message);
        let outgoing = Outgoing {
            id: &id,
            topic: topic.as_str(),
            subscription: subscription.as_str(),
            message: &message,
        };
        let call = async {
            let split = request::build(&outgoing, &self.webhook.url, &self.push, &node.time);
            self.webhooks.caller.post_with_rest(split.request, split.rest).await
        };
        let result = span.instrument(call).await;
        if let Some(span) = span.recorded() {
            span.set("messaging.message.id", id.clone());
            span.set("quartet.delivery", message.taken.delivery);
            if let Ok(response) = &result {
                span.set("http.response.status_code", response.status);
            }
        }
        let outcome = self.record_health(classify(&result));
        let elapsed = node.clock.now() - start;
        let attempt = Attempt { message: &message, outcome: &outcome, elapsed };
        let settlement = self.settlement(&attempt, permit).await;
        let metrics = &self.subscription.metrics;
        metrics.consumed(1, elapsed);
        metrics.pushed(settlement.label(), elapsed);
        span.instrument(self.settle(&attempt, settlement)).await;
        match outcome.class {
            Class::Delivered => span.succeed(),
            Class::Overloaded | Class::Unreachable => span.fail(Code::Unavailable, outcome.reason),
            _ => span.fail(Code::BadGateway, outcome.reason),
        }
        drop(slot);
    }

    /// Records the outcome, and turns it into a stop after `pause_after_seconds` without a success.
    fn record_health(&self, outcome: Outcome) -> Outcome {
        let node = self.ctx.node();
        let now = node.now_ms();
        let max = self.webhooks.pause_after_ms;
        if outcome.class == Class::Delivered {
            self.log(self.webhook.health.succeeded(), "");
            return outcome;
        }
        let reason = &outcome.reason;
        let (since, change) = self.webhook.health.failed(now, reason);
        self.log(change, reason);
        let is_expired = max > 0 && now.saturating_sub(since) >= max;
        if !is_expired || outcome.class == Class::Stop {
            return outcome;
        }
        let reason =
            format!("every webhook request has failed for {} s; last error: {reason}", max / 1_000);
        Outcome { class: Class::Stop, reason, retry_after: None }
    }

    fn log(&self, change: Option<HealthChange>, reason: &str) {
        let topic = &self.ctx.handle.topic;
        let subscription = &self.subscription.name;
        match change {
            None => (),
            Some(HealthChange::Failing(since)) => {
                let since = self.ctx.node().timestamp(since);
                tracing::warn!(%topic, %subscription, since, reason, "webhook requests are failing");
            }
            Some(HealthChange::Recovered(since)) => {
                let since = self.ctx.node().timestamp(since);
                tracing::info!(%topic, %subscription, since, "webhook requests succeed again");
            }
        }
    }

    async fn settle(&self, attempt: &Attempt<'_>, settlement: Settlement) {
        let action = match settlement {
            Settlement::Ack => SettleAction::Ack,
            Settlement::Nack(release) => SettleAction::Nack(release),
            Settlement::Pause => {
                self.pause(attempt.outcome.reason.clone()).await;
                SettleAction::Nack(Release::Free { delay_ms: 0 })
            }
        };
        self.apply(attempt.message, action).await;
    }

    async fn apply(&self, message: &PulledMessage, action: SettleAction) {
        let attempt = || {
            let subscription = self.subscription.entry.id;
            let ids = vec![message.ack_id];
            let settle = SettleMessages { subscription, ids, action: action.clone() };
            self.ctx.router.run(&self.ctx.handle, settle)
        };
        let classify = |error: &MessageError| {
            let offset = message.taken.id;
            tracing::debug!(offset, %error, "cannot record the result of a webhook request");
            Failure::Transient
        };
        // After the last attempt, the lease expires and the message is redelivered.
        let retry = Retry::new(BACKOFF, Limit::Attempts(MAX_SETTLE_ATTEMPTS));
        if retry.run(attempt, classify).await.is_ok() && action == SettleAction::Ack {
            self.subscription.metrics.settled(1, Duration::ZERO);
        }
    }

    /// Pauses the webhook on all brokers. This pusher waits for the catalog before it pulls again.
    async fn pause(&self, reason: String) {
        let topic = self.ctx.handle.topic.clone();
        let name = self.subscription.name.clone();
        tracing::warn!(%topic, subscription = %name, reason, "pausing a webhook");
        let node = self.ctx.node();
        self.webhook.health.forget();
        let command = CatalogCommand::SetPaused {
            topic,
            name,
            url: self.push.url.clone(),
            reason: Some(reason),
        };
        if let Err(error) = self.webhooks.catalog.change(command).await {
            tracing::warn!(%error, "cannot record a webhook pause in the catalog");
            // Backs off until the next response triggers the pause again.
            self.webhook.delay_until(node.clock.now() + MAX_POLL_INTERVAL);
        }
    }
}
