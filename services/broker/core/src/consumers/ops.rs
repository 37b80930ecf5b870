//! The operations that a link executes on a queue's leader.

use std::time::Duration;

use messaging::ack::AckId;
use messaging::consumers::{
    ConsumerStatus, LinkError, LinkId, LinkUpdate, LinkUpdated, POLL_MS, Settlement, TAKEOVER_MS,
};
use messaging::ids::{Epoch, MessageId};
use messaging::queue::{Assignment, LinkPoll, QueueCommand, QueueReply, SettleReason};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::delivery::settle::wake;
use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError};
use crate::queues::receive::{Job, wait_for_logged_leases};
use crate::queues::{lifetime, outbox};
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn};
use crate::storage::log;
use crate::storage::state_machine::QueueMachine;

/// The size after which no further message joins a reply.
const BATCH_BYTES: u64 = 1 << 20;

/// A message for a link.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeasedJob {
    /// `None` for a single get.
    pub(super) consumer: Option<u64>,
    pub(super) is_redelivered: bool,
    pub(super) failures: u32,
    pub(super) job: Job,
}

/// A link attaches again after any retryable error, which is also the remedy if it is detached.
fn detached(_: LinkError) -> MessageError {
    LogError::NoLeader { hint: None }.into()
}

/// Reads the messages of a batch, and confirms the leadership that has granted their leases. After
/// an error, the link attaches again without claiming them, which returns them.
async fn read_jobs(
    ctx: &OpContext<QueueHandle>,
    epoch: Epoch,
    assignments: Vec<Assignment>,
) -> Result<Vec<LeasedJob>, MessageError> {
    let node = ctx.node();
    let start = node.clock.now();
    let receipts = assignments.iter().map(|assignment| &assignment.receipt);
    let stored: Vec<_> =
        receipts.map(|receipt| (MessageId(receipt.taken.id), &receipt.stored)).collect();
    let records = log::read_queued(&ctx.group, &stored, &node.entry_cache);
    let (records, confirmed) = tokio::join!(records, ctx.confirm());
    confirmed?;
    let group = ctx.group.id().0;
    let jobs = assignments.into_iter().zip(records?).map(|(assignment, record)| {
        let Assignment { consumer, receipt, is_redelivered, failures, .. } = assignment;
        let job = Job::new(group, epoch, receipt, record);
        LeasedJob { consumer, is_redelivered, failures, job }
    });
    let jobs: Vec<_> = jobs.collect();
    if !jobs.is_empty() {
        ctx.handle.metrics.consumed(jobs.len() as u64, node.clock.now() - start);
        ctx.handle.route.maintenance.notify_one();
    }
    Ok(jobs)
}

/// Applies the changes of a link, and then executes its single gets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UpdateLink {
    pub(super) link: LinkId,
    pub(super) update: LinkUpdate,
    pub(super) gets: usize,
    /// The inbox of each get.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub(super) getters: Vec<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UpdateReply {
    pub(super) updated: LinkUpdated,
    /// The messages for the first gets.
    pub(super) fetched: Vec<LeasedJob>,
    /// True if the other gets have found no message. Otherwise they did not fit into this reply.
    pub(super) is_exhausted: bool,
    /// The number of ready messages after the gets.
    pub(super) ready: u64,
}

impl Op for UpdateLink {
    const KIND: OpKind = OpKind::UpdateLink;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    /// A link never sends an update twice. It attaches again if it has lost the reply.
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = UpdateReply;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<UpdateReply, MessageError> {
        let Self { link, update, gets, getters } = self;
        let has_subscriptions = !update.subscriptions.is_empty();
        if has_subscriptions {
            wait_for_returning_consumers(&ctx).await?;
        }
        if gets > 0 {
            ctx.group.catch_up_with_followers().await?;
        }
        // A deposed leader must not report a consumer as exclusive, or a queue as empty.
        let needs_confirmation = has_subscriptions || update.attaches || gets > 0;
        let now = ctx.node().now_ms();
        let released = update.settlements.iter().filter(|(_, how)| *how != Settlement::Ack);
        let released: Vec<u64> = released.map(|(lease, _)| lease.message).collect();
        let apply = move |machine: &mut QueueMachine| {
            let updated = machine.state.update_link(now, link, &update)?;
            let mut reply =
                UpdateReply { updated, fetched: Vec::new(), is_exhausted: false, ready: 0 };
            let mut batch = LinkPoll::default();
            let mut bytes = 0;
            while batch.assignments.len() < gets && bytes < BATCH_BYTES && !reply.is_exhausted {
                let getter = getters.get(batch.assignments.len()).copied();
                let mut next = machine.state.get_for_client(now, link, getter)?;
                let size = |assignment: &Assignment| assignment.receipt.stored.size.total();
                bytes += next.assignments.iter().map(size).sum::<u64>();
                reply.is_exhausted = next.assignments.is_empty();
                reply.ready = machine.state.dispatcher().depth().ready;
                batch.epoch = next.epoch;
                batch.assignments.append(&mut next.assignments);
            }
            Ok((reply, batch))
        };
        let admitted = ctx.handle.route.deliveries.enter()?;
        let (mut reply, batch) = ctx.group.local(apply).await?.map_err(detached)?;
        wake(&ctx.handle.route);
        outbox::add(&ctx, &released).await?;
        if needs_confirmation {
            reply.fetched = read_jobs(&ctx, batch.epoch, batch.assignments).await?;
        }
        drop(admitted);
        let ids = reply.fetched.iter().map(|leased| leased.job.ack_id).collect();
        wait_for_logged_leases(&ctx, ids).await;
        if has_subscriptions && ctx.handle.options.auto_delete {
            lifetime::log_first_consumer(&ctx).await?;
        }
        Ok(reply)
    }
}

/// Delays a new consumer after a takeover, so that it cannot displace an exclusive consumer.
async fn wait_for_returning_consumers(ctx: &OpContext<QueueHandle>) -> Result<(), MessageError> {
    let Some(led) = ctx.led else { return Ok(()) };
    let end = led.since + Duration::from_millis(TAKEOVER_MS);
    if Instant::now() < end && ctx.group.local(|machine| machine.state.expects_consumers()).await? {
        tokio::time::sleep_until(end).await;
    }
    Ok(())
}

/// Waits for the messages of a link's consumers, and keeps the link alive.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PollLink {
    pub(super) link: LinkId,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PollReply {
    /// The message ID and delivery number of the leases that had ended before `jobs` were leased.
    pub(super) lost: Vec<(u64, u32)>,
    pub(super) jobs: Vec<LeasedJob>,
}

impl Op for PollLink {
    const KIND: OpKind = OpKind::PollLink;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    /// A link that has lost the reply attaches again, which returns the messages.
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = PollReply;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<PollReply, MessageError> {
        let Self { link } = self;
        let route = &ctx.handle.route;
        let end = Instant::now() + Duration::from_millis(POLL_MS);
        let mut is_first = true;
        loop {
            let seen = route.version(&ctx.group);
            let now = ctx.node().now_ms();
            let is_last = Instant::now() >= end;
            let poll = move |machine: &mut QueueMachine| {
                if is_first {
                    machine.state.renew_link(now, link)?;
                }
                let poll = machine.state.poll_link(now, link, BATCH_BYTES)?;
                let is_final = is_last || !poll.assignments.is_empty();
                let lost =
                    if is_final { Some(machine.state.take_lost_leases(link)?) } else { None };
                Ok((poll, lost))
            };
            let admitted = route.deliveries.enter()?;
            let (poll, lost) = ctx.group.local(poll).await?.map_err(detached)?;
            is_first = false;
            if poll.wakes_others {
                route.wake();
            }
            match lost {
                Some(lost) if poll.assignments.is_empty() => {
                    return Ok(PollReply { lost, jobs: Vec::new() });
                }
                Some(lost) => {
                    let jobs = read_jobs(&ctx, poll.epoch, poll.assignments).await?;
                    return Ok(PollReply { lost, jobs });
                }
                None => drop(admitted),
            }
            let wait_ms = poll.next_due.map_or(POLL_MS, |due| due.saturating_sub(now));
            let due = Instant::now() + Duration::from_millis(wait_ms.clamp(1, POLL_MS));
            // The timeout is the normal end of an idle wait.
            let _ =
                tokio::time::timeout_at(due.min(end), route.changed_since(&ctx.group, seen)).await;
        }
    }

    fn wait_ms(&self) -> u64 {
        POLL_MS
    }
}

/// Removes acknowledged messages with one log entry. Replies with the number that still existed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoreAcks {
    pub(super) link: LinkId,
    pub(super) acks: Vec<AckId>,
}

impl Op for StoreAcks {
    const KIND: OpKind = OpKind::StoreAcks;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = u64;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<u64, MessageError> {
        let Self { link, acks } = self;
        let now = ctx.node().now_ms();
        let accept = move |machine: &mut QueueMachine| machine.state.accept_acks(now, link, &acks);
        let items = ctx.group.local(accept).await??;
        if items.is_empty() {
            // A deposed leader does not know the newest messages.
            ctx.confirm().await?;
            return Ok(0);
        }
        // The freed credit need not wait for the commit.
        ctx.handle.route.wake();
        let count = items.len() as u64;
        let command = QueueCommand::Settle { why: SettleReason::Acked, items };
        match ctx.propose(&command, OnFullDisk::Allow).await? {
            QueueReply::Settled(_) => Ok(count),
            _ => Err(LogError::UnexpectedReply.into()),
        }
    }
}

/// Lists the consumers of a queue.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ListConsumers;

impl Op for ListConsumers {
    const KIND: OpKind = OpKind::ListConsumers;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = Vec<ConsumerStatus>;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<Vec<ConsumerStatus>, MessageError> {
        wait_for_returning_consumers(&ctx).await?;
        let now = ctx.node().now_ms();
        let consumers = ctx.group.local(move |machine| machine.state.list_consumers(now)).await??;
        ctx.confirm().await?;
        Ok(consumers)
    }
}
