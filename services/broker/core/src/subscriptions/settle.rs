//! Ack, nack and extend for the deliveries of a subscription.

use std::pin::pin;
use std::sync::Arc;

use erased::{boxed, join_all};
use messaging::ack::AckId;
use messaging::dispatch::{NotLeading, Release, Verdict};
use messaging::ids::{Name, SubscriptionId};
use messaging::partition::{PartitionCommand, PartitionReply};
use messaging::subscription::{self, Settle};
use serde::{Deserialize, Serialize};

use super::Subscriptions;
use crate::delivery::settle::{
    ACK_GRACE_MS, SettleAction, SettleOutcome, count_ok, finish, in_flight_items, only_ids,
    outcomes, scatter, selected,
};
use crate::delivery::span_links;
use crate::directory::PartitionHandle;
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::route::{LinkLookup, OnFullDisk, Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;
use crate::trace::{self, Destination};

impl Subscriptions {
    /// Acks, nacks or extends deliveries of a subscription. Returns one outcome per id, in order.
    /// `None` stands for a text that is not an ack id.
    #[boxed]
    pub async fn settle_messages(
        &self,
        topic: &Name,
        subscription: &Name,
        ids: &[Option<AckId>],
        action: SettleAction,
    ) -> Result<Vec<SettleOutcome>, MessageError> {
        let start = self.node.clock.now();
        let topic = self.node.directory().topic(topic)?;
        let subscription = topic.subscription(subscription)?;
        let id = subscription.entry.id;
        let action = &action;
        let destination = Destination::subscription(&topic.name, &subscription.name);
        let count = ids.len();
        let mut batches = Vec::new();
        for partition in &topic.partitions {
            let is_local =
                |ack: &AckId| ack.group == partition.route.id.0 && ack.subscription == id.0;
            let matching: Vec<(usize, AckId)> = selected(ids, is_local).collect();
            if !matching.is_empty() {
                batches.push((partition, matching));
            }
        }
        let only = match ids {
            [Some(ack)] if !batches.is_empty() => Some(ack),
            _ => None,
        };
        let lookup = || {
            let reads = batches.iter().filter_map(|(partition, matching)| {
                span_links::in_partition(partition, &only_ids(matching))
            });
            span_links::hops(reads.collect())
        };
        let tracer = &self.node.tracer;
        let mut span = trace::settle(tracer, action.name(), destination, count, only, &lookup);
        let mut settles = Vec::with_capacity(batches.len());
        for (partition, matching) in batches {
            let ids = only_ids(&matching);
            let op = SettleMessages { subscription: id, ids, action: action.clone() };
            settles.push(async move {
                if matching.len() < count {
                    self.router.wait_until_up(partition).await?;
                }
                Ok::<_, MessageError>((matching, self.router.run(partition, op).await?))
            });
        }
        // Concurrently, so that all partitions share an fsync.
        let settled = span.run(pin!(join_all(settles))).await;
        let parts: Result<Vec<_>, _> = settled.into_iter().collect();
        let outcomes = parts.map(|parts| scatter(count, parts));
        let outcomes = finish(span, &self.node.late_lookups, outcomes)?;
        if action.is_ack() {
            subscription.metrics.settled(count_ok(&outcomes), self.node.clock.now() - start);
        }
        Ok(outcomes)
    }
}

/// Settles deliveries of a subscription in one partition, on its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SettleMessages {
    pub(crate) subscription: SubscriptionId,
    pub(crate) ids: Vec<AckId>,
    pub(crate) action: SettleAction,
}

impl Op for SettleMessages {
    const KIND: OpKind = OpKind::SettleMessages;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = PartitionHandle;
    type Reply = Vec<SettleOutcome>;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Self::Reply, MessageError> {
        let Self { subscription: id, ids, action } = self;
        let OpContext { router, handle: partition, group, .. } = &ctx;
        let now = router.node.now_ms();
        let is_ack = action.is_ack();
        // An ack is a log entry, so it cannot be lost in a handover.
        let _admitted = if is_ack { None } else { Some(partition.route.deliveries.enter()?) };
        let route = partition.route.clone();
        let validate_all = move |machine: &mut PartitionMachine| {
            let Some(mut leader) = machine.state.subscription_mut(id) else {
                return Ok((Vec::new(), vec![Verdict::Unknown; ids.len()], 0));
            };
            leader.advance(now);
            let policy = leader.get().config().policy;
            let generation = leader.get().generation();
            let validate = |id: &AckId| {
                let verdict = leader.verdict(id.generation, id.message, id.delivery, id.epoch)?;
                if verdict == Verdict::Held {
                    match &action {
                        SettleAction::Ack | SettleAction::AckLate => {
                            leader.hold_for_ack(id.message, now + ACK_GRACE_MS)
                        }
                        SettleAction::Nack(release) => leader.release(id.message, release.clone()),
                        SettleAction::Reject => {
                            leader.release(
                                id.message,
                                Release::Failed { delay_ms: None, reason: None },
                            );
                        }
                        SettleAction::Extend { ack_timeout_ms }
                        | SettleAction::ExtendLate { ack_timeout_ms } => {
                            let timeout = ack_timeout_ms.unwrap_or(policy.ack_timeout_ms);
                            leader.extend(id.message, now.saturating_add(timeout));
                        }
                    }
                }
                Ok(verdict)
            };
            let verdicts = ids.iter().map(validate).collect::<Result<Vec<_>, NotLeading>>()?;
            if !is_ack {
                // A nack may make a message available.
                route.wake_subscription(machine, id);
            }
            Ok::<_, NotLeading>((in_flight_items(&ids, &verdicts), verdicts, generation))
        };
        let (items, verdicts, generation) = group.local(validate_all).await??;
        if !is_ack {
            partition.route.maintenance.notify_one();
            return Ok(outcomes(&verdicts, None));
        }
        if items.is_empty() {
            // A deposed leader does not know newer deliveries, and would report them as settled or late.
            ctx.confirm().await?;
            return Ok(outcomes(&verdicts, None));
        }
        let settle = Settle { generation, why: subscription::SettleReason::Acked, items };
        match ctx.propose(&PartitionCommand::Settle { id, settle }, OnFullDisk::Allow).await? {
            PartitionReply::Settled(replies) => Ok(outcomes(&verdicts, Some(&replies))),
            PartitionReply::NoSubscription => Ok(vec![SettleOutcome::Unknown; verdicts.len()]),
            _ => Err(LogError::UnexpectedReply.into()),
        }
    }

    fn links(&self, _: &Arc<Node>, partition: &PartitionHandle) -> Option<LinkLookup> {
        span_links::in_partition(partition, &self.ids)
    }
}
