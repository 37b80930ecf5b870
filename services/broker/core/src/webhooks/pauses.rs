//! The reasons for which a subscription is not delivering, collected from its partition leaders.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::broker::DeliveryPause;
use erased::{boxed, join_all};
use messaging::ids::{Millis, Name, SubscriptionId};
use messaging::subscription::MAX_OUTSTANDING;
use serde::{Deserialize, Serialize};

use super::pusher::share;
use super::settlement::millis;
use super::{Endpoints, Webhooks};
use crate::directory::{PartitionHandle, SubscriptionHandle, TopicHandle};
use crate::error::MessageError;
use crate::node::Node;
use crate::route::served_by::RequestScope;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

/// The kind of a pause. It is sent between brokers, so new variants go at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Cause {
    WebhookPaused,
    RetryAfter,
    CircuitOpen,
    MaxInFlight,
    DeadLetterQueue,
    UnsettledLimit,
    RetryBackoff,
}

impl Cause {
    const fn name(self) -> &'static str {
        match self {
            Self::WebhookPaused => "webhook-paused",
            Self::RetryAfter => "retry-after",
            Self::CircuitOpen => "circuit-open",
            Self::MaxInFlight => "max-in-flight",
            Self::DeadLetterQueue => "dead-letter-queue",
            Self::UnsettledLimit => "unsettled-limit",
            Self::RetryBackoff => "retry-backoff",
        }
    }

    const fn resumes_when(self) -> &'static str {
        match self {
            Self::WebhookPaused => "the subscription is resumed or its URL is changed",
            Self::RetryAfter => "the delay that the endpoint requested has passed",
            Self::CircuitOpen => "a probe request succeeds",
            Self::MaxInFlight => "a request in flight completes or times out",
            Self::DeadLetterQueue => "the dead-letter queue accepts messages",
            Self::UnsettledLimit => "earlier messages are settled or become due for redelivery",
            Self::RetryBackoff => "the retry delay has passed",
        }
    }
}

/// A pause in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pause {
    pub(crate) cause: Cause,
    pub(crate) reason: String,
    /// Cluster time of the next attempt, if it is known.
    pub(crate) until_ms: Option<Millis>,
}

impl Webhooks {
    /// The pauses of a subscription, one per cause. Where partitions differ, the result describes
    /// the partition that resumes first.
    #[boxed]
    pub async fn delivery_pauses(
        &self,
        topic: &TopicHandle,
        subscription: &SubscriptionHandle,
    ) -> Vec<DeliveryPause> {
        let query = PauseQuery { id: subscription.entry.id };
        // No retries: a leader that runs an older release rejects the query every time.
        let queries = topic.partitions.iter().map(|partition| {
            self.router.try_once(partition, &query, self.endpoints.clone(), 0, RequestScope)
        });
        let replies = join_all(queries).await;
        self.merge_pauses(
            subscription,
            replies.into_iter().map(Result::unwrap_or_default).collect(),
        )
    }

    /// Reads many subscriptions together. One with the result `None` needs [`Self::delivery_pauses`].
    #[boxed]
    pub async fn pauses_in_bulk(
        &self,
        subscriptions: &[(&TopicHandle, &SubscriptionHandle)],
    ) -> Vec<Option<Vec<DeliveryPause>>> {
        let mut reads = Vec::with_capacity(subscriptions.len());
        for (topic, subscription) in subscriptions {
            reads.push((*topic, PauseQuery { id: subscription.entry.id }));
        }
        let replies = self.router.read_topics_in_bulk(reads, &self.endpoints).await;
        let mut pauses = Vec::with_capacity(replies.len());
        for ((_, subscription), reply) in subscriptions.iter().zip(replies) {
            pauses.push(reply.map(|by_partition| self.merge_pauses(subscription, by_partition)));
        }
        pauses
    }

    fn merge_pauses(
        &self,
        subscription: &SubscriptionHandle,
        by_partition: Vec<Vec<Pause>>,
    ) -> Vec<DeliveryPause> {
        let stored = subscription.entry.push.as_ref().and_then(|push| push.paused.as_ref());
        let stored = stored.map(|(reason, _)| Pause {
            cause: Cause::WebhookPaused,
            reason: reason.clone(),
            until_ms: None,
        });
        let mut merged: BTreeMap<Cause, (Pause, Vec<u32>)> = BTreeMap::new();
        for (partition, pauses) in (0..).zip(by_partition) {
            for pause in pauses.into_iter().chain(stored.clone()) {
                let (first, partitions) =
                    merged.entry(pause.cause).or_insert_with(|| (pause.clone(), Vec::new()));
                partitions.push(partition);
                if pause.until_ms.unwrap_or(Millis::MAX) < first.until_ms.unwrap_or(Millis::MAX) {
                    *first = pause;
                }
            }
        }
        let pauses = merged.into_values().map(|(pause, partitions)| DeliveryPause {
            cause: pause.cause.name().to_owned(),
            reason: pause.reason,
            until: pause.until_ms.map(|ms| self.node.timestamp(ms)),
            resumes_when: pause.cause.resumes_when().to_owned(),
            partitions,
        });
        pauses.collect()
    }
}

/// Queries a partition leader for the pauses of a subscription.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PauseQuery {
    id: SubscriptionId,
}

impl Op<Arc<Endpoints>> for PauseQuery {
    const KIND: OpKind = OpKind::PauseQuery;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Vec<Pause>;

    async fn run(
        self,
        ctx: OpContext<PartitionHandle, Arc<Endpoints>>,
    ) -> Result<Vec<Pause>, MessageError> {
        let id = self.id;
        let now = ctx.node().now_ms();
        let read = move |machine: &mut PartitionMachine| Backlog::read(machine, id, now);
        let Some(backlog) = ctx.group.local(read).await? else { return Ok(Vec::new()) };
        let mut pauses = webhook_pauses(&ctx, id, backlog.has_ready);
        if let Some(queue) = &backlog.blocked_dead_letter_queue
            && let Some(pause) = dead_letter_pause(ctx.node(), queue)
        {
            pauses.push(pause);
        }
        if let Some(pause) = backlog.pause {
            pauses.push(pause);
        }
        Ok(pauses)
    }
}

/// The state of a subscription's unsettled messages in one partition.
struct Backlog {
    /// A message can be delivered now.
    has_ready: bool,
    /// The dead-letter queue, if messages are waiting to be moved there.
    blocked_dead_letter_queue: Option<Name>,
    pause: Option<Pause>,
}

impl Backlog {
    fn read(machine: &mut PartitionMachine, id: SubscriptionId, now: Millis) -> Option<Self> {
        let mut leader = machine.state.subscription_mut(id)?;
        leader.advance(now);
        let subscription = leader.get();
        let next_turn = leader.next_turn();
        let depth = subscription.dispatcher().depth();
        let has_ready = next_turn == Some(0);
        let pause = if has_ready {
            None
        } else if leader.is_at_unsettled_limit() {
            let reason = format!(
                "the partition has reached its limit of unsettled messages ({MAX_OUTSTANDING} \
                 delivered, or too many gaps between acknowledged ones)"
            );
            let until_ms = subscription.dispatcher().next_due();
            Some(Pause { cause: Cause::UnsettledLimit, reason, until_ms })
        } else {
            next_turn.filter(|_| depth.in_flight == 0).map(|due| Pause {
                cause: Cause::RetryBackoff,
                reason: "every remaining message is waiting for a retry, or behind one that is"
                    .to_owned(),
                until_ms: Some(due),
            })
        };
        let queue = subscription.config().dead_letter.clone();
        Some(Self {
            has_ready,
            blocked_dead_letter_queue: queue.filter(|_| depth.doomed > 0),
            pause,
        })
    }
}

/// The pause of messages that wait for `queue`, if this broker's latest move to it failed.
fn dead_letter_pause(node: &Node, queue: &Name) -> Option<Pause> {
    let error = match node.directory().queue(queue) {
        Ok(queue) => queue.route.dead_letter_error.borrow().clone()?,
        Err(error) => error.to_string(),
    };
    let reason = format!("cannot move messages that reached max_deliveries: {error}");
    Some(Pause { cause: Cause::DeadLetterQueue, reason, until_ms: None })
}

/// The webhook's pauses in one partition. `has_ready` is true if a message is waiting to be sent.
fn webhook_pauses(
    ctx: &OpContext<PartitionHandle, Arc<Endpoints>>,
    id: SubscriptionId,
    has_ready: bool,
) -> Vec<Pause> {
    let endpoints = &ctx.state;
    let Some(topic) = ctx.handle.topic_in(&ctx.node().directory()) else { return Vec::new() };
    let subscription = topic.subscriptions.values().find(|candidate| candidate.entry.id == id);
    let push = subscription.and_then(|subscription| subscription.entry.push.as_ref());
    // The catalog already has the reason of a paused webhook.
    let Some(push) = push.filter(|push| push.paused.is_none()) else { return Vec::new() };
    let Some(webhook) = endpoints.find(id) else { return Vec::new() };
    let until = |remaining| Some(ctx.node().now_ms().saturating_add(millis(remaining)));
    let latest = webhook.health.failing().map(|failing| failing.reason);
    let latest = latest.map_or_else(String::new, |reason| format!("; last error: {reason}"));
    let mut pauses = Vec::new();
    if let Some(remaining) = webhook.requested_delay(ctx.node().clock.now()) {
        let reason = format!("the endpoint requested a delay{latest}");
        pauses.push(Pause { cause: Cause::RetryAfter, reason, until_ms: until(remaining) });
    }
    if let Some((remaining, trigger)) = webhook.open_breaker() {
        let reason = format!("the circuit breaker is open because {trigger}{latest}");
        pauses.push(Pause { cause: Cause::CircuitOpen, reason, until_ms: until(remaining) });
    }
    let max = share(ctx.node(), &ctx.handle, push);
    if has_ready && endpoints.slots(id).taken() >= max {
        let reason =
            format!("the partition leader has reached its share of push.max_in_flight, {max}");
        pauses.push(Pause { cause: Cause::MaxInFlight, reason, until_ms: None });
    }
    pauses
}
