//! Ack, nack and extend for the deliveries of a queue.

use std::pin::pin;
use std::sync::Arc;

use erased::boxed;
use messaging::ack::AckId;
use messaging::dispatch::{NotLeading, Verdict};
use messaging::ids::{MessageId, Name};
use messaging::queue::{self, QueueCommand, QueueReply};
use serde::{Deserialize, Serialize};

use super::{Queues, outbox};
use crate::delivery::settle::{
    ACK_GRACE_MS, SettleAction, SettleOutcome, count_ok, finish, in_flight_items, only_ids,
    outcomes, scatter, selected, wake,
};
use crate::delivery::span_links;
use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::route::{LinkLookup, OnFullDisk, Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::QueueMachine;
use crate::trace::{self, Destination};

impl Queues {
    /// Acks, nacks or extends deliveries of a queue. Returns one outcome per id, in order. `None`
    /// stands for a text that is not an ack id.
    #[boxed]
    pub async fn settle_jobs(
        &self,
        queue: &Name,
        ids: &[Option<AckId>],
        action: SettleAction,
    ) -> Result<Vec<SettleOutcome>, MessageError> {
        let start = self.node.clock.now();
        let queue = self.node.directory().queue(queue)?;
        let is_local = |id: &AckId| id.group == queue.route.id.0 && id.subscription == 0;
        let matching: Vec<(usize, AckId)> = selected(ids, is_local).collect();
        let op = SettleJobs { ids: only_ids(&matching), action: action.clone() };
        let mut span = trace::settle(
            &self.node.tracer,
            action.name(),
            Destination::named(&queue.name),
            ids.len(),
            op.ids.first().filter(|_| ids.len() == 1),
            &|| span_links::hops(vec![op.links(&self.node, &queue)?]),
        );
        let mut settled = Ok(Vec::new());
        if !matching.is_empty() {
            settled = span.run(pin!(self.router.run(&queue, op))).await;
        }
        let outcomes = settled.map(|settled| scatter(ids.len(), [(matching, settled)]));
        let outcomes = finish(span, &self.node.late_lookups, outcomes)?;
        if action.is_ack() {
            queue.metrics.settled(count_ok(&outcomes), self.node.clock.now() - start);
        }
        Ok(outcomes)
    }
}

/// Settles deliveries of a queue, on its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SettleJobs {
    ids: Vec<AckId>,
    action: SettleAction,
}

impl Op for SettleJobs {
    const KIND: OpKind = OpKind::SettleJobs;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = QueueHandle;
    type Reply = Vec<SettleOutcome>;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<Vec<SettleOutcome>, MessageError> {
        let Self { ids, action } = self;
        let OpContext { router, handle: queue, group, .. } = &ctx;
        let now = router.node.now_ms();
        let is_ack = action.is_ack();
        // An ack is a log entry, so it cannot be lost in a handover.
        let _admitted = if is_ack { None } else { Some(queue.route.deliveries.enter()?) };
        let validate_all = move |machine: &mut QueueMachine| {
            let policy = machine.state.advance(now);
            let validate = |id: &AckId| {
                let message = MessageId(id.message);
                let mut verdict = machine.state.verdict(message, id.delivery, id.epoch)?;
                let is_valid_late = verdict == Verdict::Late
                    && match action {
                        SettleAction::AckLate => machine.state.was_last(id),
                        SettleAction::ExtendLate { .. } => machine.state.resume(id, now),
                        _ => false,
                    };
                if is_valid_late {
                    verdict = Verdict::Held;
                }
                if verdict == Verdict::Held {
                    match &action {
                        SettleAction::Ack | SettleAction::AckLate => {
                            machine.state.hold_for_ack(message, now + ACK_GRACE_MS)
                        }
                        SettleAction::Nack(release) => {
                            machine.state.release(message, release.clone())
                        }
                        SettleAction::Reject => machine.state.reject(message),
                        SettleAction::Extend { ack_timeout_ms }
                        | SettleAction::ExtendLate { ack_timeout_ms } => {
                            let timeout = ack_timeout_ms.unwrap_or(policy.ack_timeout_ms);
                            machine.state.extend(message, now.saturating_add(timeout));
                        }
                    }
                }
                Ok(verdict)
            };
            let verdicts = ids.iter().map(validate).collect::<Result<Vec<_>, NotLeading>>()?;
            Ok::<_, NotLeading>((in_flight_items(&ids, &verdicts), verdicts))
        };
        let (items, verdicts) = group.local(validate_all).await??;
        if !is_ack {
            wake(&queue.route);
            let released: Vec<u64> = items.iter().map(|(id, _)| *id).collect();
            outbox::add(&ctx, &released).await?;
            return Ok(outcomes(&verdicts, None));
        }
        if items.is_empty() {
            // A deposed leader does not know newer deliveries, and would report them as settled or late.
            ctx.confirm().await?;
            return Ok(outcomes(&verdicts, None));
        }
        let command = QueueCommand::Settle { why: queue::SettleReason::Acked, items };
        match ctx.propose(&command, OnFullDisk::Allow).await? {
            QueueReply::Settled(replies) => Ok(outcomes(&verdicts, Some(&replies))),
            _ => Err(LogError::UnexpectedReply.into()),
        }
    }

    fn links(&self, node: &Arc<Node>, queue: &QueueHandle) -> Option<LinkLookup> {
        span_links::in_queue(node, queue, &self.ids)
    }
}
