//! One subscription in one partition, pushed from where the partition is led.

use std::sync::Arc;
use std::time::Duration;

use api::problem::Code;
use chassis::operation_span::OperationSpan;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use messaging::catalog::Push;
use messaging::config::Backoff;
use messaging::dispatch::{PerGroup, Release};

use super::endpoint::{Permit, Slot, Slots, Webhook};
use super::health::News;
use super::judge::{Judgement, judge};
use super::letter::{self, Subject};
use crate::directory::{PartitionHandle, SubscriptionHandle};
use crate::pull::{Delivered, Take};
use crate::route::{At, Moment, Op as _};
use crate::settle::{Act, SettleMessages};
use crate::trace::{self, Destination};

/// Most messages taken at a time.
const MAX_TAKE: usize = 64;
/// How much longer than its call a message is held: for the ack.
const GRACE_MS: u64 = 10_000;
/// Longest wait of a message whose endpoint is away: then the breaker decides.
const MAX_AWAY_MS: u64 = 60_000;
/// After something that passes, such as a partition that is not configured yet.
const PAUSE: Duration = Duration::from_millis(200);
/// Looks at least this often: clocks are set.
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// What a message waits after its first failure where the subscription says `at once`: whoever
/// refuses everything would be asked without end.
const FIRST_RETRY_MS: u64 = 1_000;
/// How often an ack is tried while the log is too busy.
const ACK_TRIES: u32 = 5;

pub(super) struct Pusher {
    pub(super) at: At<PartitionHandle>,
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
    More(Moment, Duration),
}

impl Pusher {
    /// Takes and calls until it is cancelled or the broker drains.
    pub(super) async fn run(self) {
        let draining = self.at.broker.draining().clone();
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
    async fn turn(&self) -> Result<Vec<(Delivered, Admitted)>, Wait> {
        if !self.is_current() {
            return Err(Wait::End);
        }
        let admitted = self.admit()?;
        let ack_timeout_ms = Some(self.push.timeout_ms + GRACE_MS);
        let (subscription, max) = (self.subscription.entry.id, admitted.len());
        // All that is taken is called at once, which would not keep the order of a key.
        let take = Take { subscription, max, ack_timeout_ms, per_group: PerGroup::One };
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
        let topic = self.at.handle.topic_in(&self.at.broker.directory());
        let now = topic.as_ref().and_then(|topic| topic.subscriptions.get(&self.subscription.name));
        now.is_some_and(|now| Arc::ptr_eq(now, &self.subscription))
    }

    fn admit(&self) -> Result<Vec<Admitted>, Wait> {
        let now = self.at.broker.shared.clock.now();
        let share = self.share();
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

    /// How many of the subscription's calls may be made from here: as large a part as of its
    /// partitions is led here.
    fn share(&self) -> usize {
        let max = self.push.max_in_flight as usize;
        let Some(topic) = self.at.handle.topic_in(&self.at.broker.directory()) else { return 1 };
        let led = topic.partitions.iter().filter(|one| one.port.led().is_some()).count();
        (max * led / topic.partitions.len()).max(1)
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
                let more = self.at.handle.port.after(&self.at.group, seen);
                let _ = tokio::time::timeout(due, more).await;
            }
        }
    }

    async fn deliver(&self, message: Delivered, Admitted { permit, slot }: Admitted) {
        let broker = &self.at.broker;
        let (topic, begun) = (&self.at.handle.topic, broker.shared.clock.now());
        let correlation = broker.shared.correlation;
        let subscription = &self.subscription.name;
        let envelope = &message.record.envelope;
        let from = Destination::subscription(topic, subscription);
        let mut span = OperationSpan::start(trace::process(correlation, from, envelope));
        let subject = Subject {
            topic: topic.as_str(),
            subscription: subscription.as_str(),
            message: &message,
        };
        let call = async {
            let letter =
                letter::write(&subject, (&self.webhook.url, &self.push), &broker.shared.time);
            broker.shared.pushing.caller.post(letter).await
        };
        let called = span.instrument(call).await;
        if let Some(span) = span.recorded() {
            span.set("messaging.message.id", letter::id(&message));
            span.set("quartet.delivery", message.taken.delivery);
            if let Ok(answered) = &called {
                span.set("http.response.status_code", answered.status);
            }
        }
        let (judgement, outcome, alone) = judge(&called);
        let judgement = self.note(judgement);
        // What becomes a dead letter some day is tried as often as it may be until then.
        let waits_for_ever = self.subscription.entry.config.policy.max_deliveries.is_none();
        permit.record(outcome, waits_for_ever && self.webhook.health.is_hopeless());
        let now = broker.shared.clock.now();
        if let Some(alone) = alone {
            self.webhook.gate.close(now + alone);
        }
        let metrics = &self.subscription.metrics;
        metrics.consumed(1, now - begun);
        metrics.pushed(judgement.name(), now - begun);
        let failure = judgement.reason().map(str::to_owned);
        let code = match judgement {
            Judgement::Away { .. } => Code::Unavailable,
            _ => Code::BadGateway,
        };
        span.instrument(self.settle(&message, judgement, alone)).await;
        match failure {
            Some(reason) => span.fail(code, reason),
            None => span.succeed(),
        }
        drop(slot);
    }

    /// Keeps how it went, and stops after too long a time without a success.
    fn note(&self, judgement: Judgement) -> Judgement {
        let broker = &self.at.broker;
        let (now, max) = (broker.now_ms(), broker.limits().webhooks.pause_after_seconds * 1_000);
        let Some(reason) = judgement.reason() else {
            self.log(self.webhook.health.succeeded(), "");
            return judgement;
        };
        let (since, news) = self.webhook.health.failed(now, reason);
        self.log(news, reason);
        let is_over = 0 < max && max <= now.saturating_sub(since);
        if !is_over || matches!(judgement, Judgement::Stop { .. }) {
            return judgement;
        }
        let reason =
            format!("every webhook request has failed for {} s; last error: {reason}", max / 1_000);
        Judgement::Stop { reason }
    }

    fn log(&self, news: Option<News>, reason: &str) {
        let (topic, subscription) = (&self.at.handle.topic, &self.subscription.name);
        match news {
            None => (),
            Some(News::Fails(since)) => {
                let since = self.at.broker.timestamp(since);
                tracing::warn!(%topic, %subscription, since, reason, "webhook requests are failing");
            }
            Some(News::IsWell(since)) => {
                let since = self.at.broker.timestamp(since);
                tracing::info!(%topic, %subscription, since, "webhook requests succeed again");
            }
        }
    }

    /// How long a message waits that came to nothing so often, if the subscription leaves it to us.
    fn own_backoff(&self, message: &Delivered) -> Option<u64> {
        let Backoff::Doubling { initial_ms: 0, max_ms } =
            self.subscription.entry.config.policy.backoff
        else {
            return None;
        };
        let backoff = Backoff::Doubling { initial_ms: FIRST_RETRY_MS.min(max_ms), max_ms };
        Some(backoff.after(message.taken.id, message.taken.delivery))
    }

    async fn settle(&self, message: &Delivered, judgement: Judgement, alone: Option<Duration>) {
        let alone = alone.map(|alone| u64::try_from(alone.as_millis()).unwrap_or(u64::MAX));
        let act = match judgement {
            Judgement::Delivered => Act::Ack,
            Judgement::Failed { reason } => {
                let delay_ms = alone.or_else(|| self.own_backoff(message));
                Act::Nack(Release::Failed { delay_ms, reason: Some(reason) })
            }
            Judgement::Away { .. } => {
                let backoff = self.subscription.entry.config.policy.backoff;
                let wait = backoff.after(message.taken.id, message.taken.delivery);
                let delay_ms = alone.unwrap_or(wait.min(MAX_AWAY_MS));
                Act::Nack(Release::Free { delay_ms })
            }
            Judgement::Stop { reason } => {
                self.stop(reason).await;
                Act::Nack(Release::Free { delay_ms: 0 })
            }
        };
        for _ in 0..ACK_TRIES {
            let (subscription, ids) = (self.subscription.entry.id, vec![message.ack_id]);
            let op = SettleMessages { subscription, ids, act: act.clone() };
            match op.run(self.at.clone()).await {
                Ok(_) if act == Act::Ack => {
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
        let broker = &self.at.broker;
        self.webhook.health.forget();
        let paused = broker.pause_push((topic, name), self.push.url.clone(), Some(reason)).await;
        if let Err(error) = paused {
            tracing::warn!(%error, "cannot record a webhook pause in the catalog");
            // Until the next answer says the same.
            self.webhook.gate.close(broker.shared.clock.now() + MAX_PAUSE);
        }
    }
}
