//! The task that pushes one subscription's messages from one partition that this broker leads.

use std::sync::Arc;
use std::time::Duration;

use api::problem::Code;
use chassis::operation_span::OperationSpan;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use messaging::catalog::Push;
use messaging::dispatch::{PerGroup, Release};

use super::Webhooks;
use super::endpoint::{Permit, Slot, Slots, Webhook};
use super::health::HealthChange;
use super::outcome::{Class, Outcome, classify};
use super::request::{self, Subject};
use super::settlement::{Attempt, Settlement};
use crate::delivery::settle::SettleAction;
use crate::directory::{GroupVersion, PartitionHandle, SubscriptionHandle};
use crate::node::Node;
use crate::route::{Op as _, OpContext};
use crate::subscriptions::pull::{PullPartition, PulledMessage};
use crate::subscriptions::settle::SettleMessages;
use crate::trace::{self, Destination};

/// Most messages taken at a time.
const MAX_TAKE: usize = 64;
/// How much longer than its call a message is held: for the ack.
const GRACE_MS: u64 = 10_000;
/// After something that passes, such as a partition that is not configured yet.
const PAUSE: Duration = Duration::from_millis(200);
/// Looks at least this often: clocks are set.
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// How often an ack is tried while the log is too busy.
const ACK_TRIES: u32 = 5;

pub(super) struct Pusher {
    pub(super) webhooks: Arc<Webhooks>,
    pub(super) at: OpContext<PartitionHandle>,
    pub(super) subscription: Arc<SubscriptionHandle>,
    pub(super) push: Push,
    pub(super) webhook: Arc<Webhook>,
    pub(super) slots: Arc<Slots>,
}

/// The right to make one call.
struct Admitted {
    permit: Permit,
    slot: Slot,
}

/// What to wait for when nothing can be sent.
enum Wait {
    /// Its settings are not these any more: another pusher takes its place.
    End,
    For(Duration),
    Freed,
    More(GroupVersion, Duration),
}

/// This broker's part of `max_in_flight`, in proportion to the partitions that it leads.
pub(super) fn share(node: &Node, partition: &PartitionHandle, push: &Push) -> usize {
    let max = push.max_in_flight as usize;
    let Some(topic) = partition.topic_in(&node.directory()) else { return 1 };
    let led = topic.partitions.iter().filter(|one| one.route.led().is_some()).count();
    (max * led / topic.partitions.len()).max(1)
}

impl Pusher {
    /// Takes and calls until it is cancelled or the broker drains.
    pub(super) async fn run(self) {
        let draining = self.at.node().draining.clone();
        let mut calls = FuturesUnordered::new();
        while !draining.is_cancelled() {
            let wait = match self.turn().await {
                Ok(taken) => {
                    let taken = taken.into_iter();
                    calls.extend(taken.map(|(message, admitted)| self.deliver(message, admitted)));
                    continue;
                }
                Err(Wait::End) => break,
                Err(wait) => wait,
            };
            tokio::select! {
                () = draining.cancelled() => (),
                Some(()) = calls.next(), if !calls.is_empty() => (),
                () = self.wait(wait) => (),
            }
        }
        while calls.next().await.is_some() {}
    }

    /// Takes no more than may be called now: what is not taken waits, and nothing is used up.
    async fn turn(&self) -> Result<Vec<(PulledMessage, Admitted)>, Wait> {
        if !self.is_current() {
            return Err(Wait::End);
        }
        let admitted = self.admit()?;
        let ack_timeout_ms = Some(self.push.timeout_ms + GRACE_MS);
        let (subscription, max) = (self.subscription.entry.id, admitted.len());
        // All that is taken is called at once, which would not keep the order of a key.
        let take = PullPartition { subscription, max, ack_timeout_ms, per_group: PerGroup::One };
        match take.run(self.at.clone()).await {
            Ok(Some(taken)) if taken.messages.is_empty() => {
                let due = taken.due_in_ms.map_or(MAX_PAUSE, Duration::from_millis);
                Err(Wait::More(taken.seen, due.clamp(Duration::from_millis(1), MAX_PAUSE)))
            }
            Ok(Some(taken)) => Ok(taken.messages.into_iter().zip(admitted).collect()),
            // Not configured yet, or led by another in a moment.
            Ok(None) | Err(_) => Err(Wait::For(PAUSE)),
        }
    }

    fn is_current(&self) -> bool {
        let topic = self.at.handle.topic_in(&self.at.node().directory());
        let now = topic.as_ref().and_then(|topic| topic.subscriptions.get(&self.subscription.name));
        now.is_some_and(|now| Arc::ptr_eq(now, &self.subscription))
    }

    fn admit(&self) -> Result<Vec<Admitted>, Wait> {
        let now = self.at.node().clock.now();
        let share = share(self.at.node(), &self.at.handle, &self.push);
        let mut admitted = Vec::new();
        while admitted.len() < MAX_TAKE
            && let Some(slot) = self.slots.take(share)
        {
            match self.webhook.enter(now) {
                Ok(permit) => admitted.push(Admitted { permit, slot }),
                Err(left) if admitted.is_empty() => return Err(Wait::For(left)),
                Err(_) => break,
            }
        }
        if admitted.is_empty() { Err(Wait::Freed) } else { Ok(admitted) }
    }

    async fn wait(&self, wait: Wait) {
        match wait {
            Wait::End => (),
            // A breaker may be asked again earlier than an hour: it may be somebody else's probe.
            Wait::For(left) => tokio::time::sleep(left.min(MAX_PAUSE)).await,
            Wait::Freed => {
                let _ = tokio::time::timeout(PAUSE, self.slots.freed()).await;
            }
            Wait::More(seen, due) => {
                let more = self.at.handle.route.changed_since(&self.at.group, seen);
                let _ = tokio::time::timeout(due, more).await;
            }
        }
    }

    async fn deliver(&self, message: PulledMessage, Admitted { permit, slot }: Admitted) {
        if let Some(release) = self.skip_probe(&message).await {
            drop(permit);
            return self.apply(&message, SettleAction::Nack(release)).await;
        }
        let node = self.at.node();
        let (topic, begun) = (&self.at.handle.topic, node.clock.now());
        let correlation = self.webhooks.correlation;
        let subscription = &self.subscription.name;
        let envelope = &message.record.envelope;
        let from = Destination::subscription(topic, subscription);
        let mut span = OperationSpan::start(trace::process(correlation, from, envelope));
        let id = request::id(self.subscription.entry.created_ms, &message);
        let subject = Subject {
            id: &id,
            topic: topic.as_str(),
            subscription: subscription.as_str(),
            message: &message,
        };
        let call = async {
            let letter = request::write(&subject, &self.webhook.url, &self.push, &node.time);
            self.webhooks.caller.post(letter).await
        };
        let called = span.instrument(call).await;
        if let Some(span) = span.recorded() {
            span.set("messaging.message.id", id.clone());
            span.set("quartet.delivery", message.taken.delivery);
            if let Ok(answered) = &called {
                span.set("http.response.status_code", answered.status);
            }
        }
        let outcome = self.note(classify(&called));
        let elapsed = node.clock.now() - begun;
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
    fn note(&self, outcome: Outcome) -> Outcome {
        let node = self.at.node();
        let (now, max) = (node.now_ms(), self.webhooks.pause_after_ms);
        if outcome.class == Class::Delivered {
            self.log(self.webhook.health.succeeded(), "");
            return outcome;
        }
        let reason = &outcome.reason;
        let (since, news) = self.webhook.health.failed(now, reason);
        self.log(news, reason);
        let is_over = max > 0 && now.saturating_sub(since) >= max;
        if !is_over || outcome.class == Class::Stop {
            return outcome;
        }
        let reason =
            format!("every webhook request has failed for {} s; last error: {reason}", max / 1_000);
        Outcome { class: Class::Stop, reason, retry_after: None }
    }

    fn log(&self, news: Option<HealthChange>, reason: &str) {
        let (topic, subscription) = (&self.at.handle.topic, &self.subscription.name);
        match news {
            None => (),
            Some(HealthChange::Fails(since)) => {
                let since = self.at.node().timestamp(since);
                tracing::warn!(%topic, %subscription, since, reason, "webhook requests are failing");
            }
            Some(HealthChange::IsWell(since)) => {
                let since = self.at.node().timestamp(since);
                tracing::info!(%topic, %subscription, since, "webhook requests succeed again");
            }
        }
    }

    async fn settle(&self, attempt: &Attempt<'_>, settlement: Settlement) {
        let act = match settlement {
            Settlement::Ack => SettleAction::Ack,
            Settlement::Nack(release) => SettleAction::Nack(release),
            Settlement::Pause => {
                self.stop(attempt.outcome.reason.clone()).await;
                SettleAction::Nack(Release::Free { delay_ms: 0 })
            }
        };
        self.apply(attempt.message, act).await;
    }

    async fn apply(&self, message: &PulledMessage, act: SettleAction) {
        for _ in 0..ACK_TRIES {
            let (subscription, ids) = (self.subscription.entry.id, vec![message.ack_id]);
            let op = SettleMessages { subscription, ids, act: act.clone() };
            match op.run(self.at.clone()).await {
                Ok(_) if act == SettleAction::Ack => {
                    return self.subscription.metrics.settled(1, Duration::ZERO);
                }
                Ok(_) => return,
                Err(error) => {
                    let offset = message.taken.id;
                    tracing::debug!(offset, %error, "cannot record the result of a webhook request");
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        // It comes again when its time is over.
    }

    /// All brokers stop: this one with the catalog's answer, before it takes anything more.
    async fn stop(&self, reason: String) {
        let (topic, name) = (self.at.handle.topic.clone(), self.subscription.name.clone());
        tracing::warn!(%topic, subscription = %name, reason, "pausing a webhook");
        let node = self.at.node();
        self.webhook.health.forget();
        let paused = self
            .webhooks
            .catalog
            .pause_push(topic, name, self.push.url.clone(), Some(reason))
            .await;
        if let Err(error) = paused {
            tracing::warn!(%error, "cannot record a webhook pause in the catalog");
            // Until the next answer says the same.
            self.webhook.close(node.clock.now() + MAX_PAUSE);
        }
    }
}
