//! Leader maintenance of a queue: delivery progress, expiry, dead letters, redrive tasks, relocation
//! and its lifetime.

use std::sync::Arc;

use messaging::catalog::QueueEntry;
use messaging::dispatch::{NotLeading, Progress};
use messaging::ids::{Epoch, Millis};
use messaging::queue::{LifetimeStep, MoveState, Queue, QueueCommand};
use messaging::relocation::MessageStore;

use super::{MAX_PROGRESS, Relocator};
use crate::catalog::configure::configure_queue;
use crate::catalog::upgrade;
use crate::directory::{Directory, QueueHandle};
use crate::error::MessageError;
use crate::exchanges::Exchanges;
use crate::moves::redrive::sweep;
use crate::moves::{MoverHandle, QueueDeadLetters};
use crate::queues::{lifetime, outbox};
use crate::replicas::{LeaderTask, NextRun, TransferJob};
use crate::route::{OnFullDisk, OpContext, propose_leading};
use crate::storage::state_machine::QueueMachine;

/// The leader task of a queue.
pub(crate) struct QueueMaintenance {
    relocator: Arc<Relocator>,
    exchanges: Arc<Exchanges>,
    /// The jobs start when they first have work.
    dead_lettering: Option<MoverHandle>,
    redrive: Option<TransferJob>,
    relocation: Option<TransferJob>,
}

impl QueueMaintenance {
    pub(crate) fn new(relocator: &Arc<Relocator>, exchanges: &Arc<Exchanges>) -> Self {
        Self {
            relocator: relocator.clone(),
            exchanges: exchanges.clone(),
            dead_lettering: None,
            redrive: None,
            relocation: None,
        }
    }
}

impl LeaderTask for QueueMaintenance {
    const NAME: &str = "queue_maintenance";
    type On = QueueHandle;
    type Entry = QueueEntry;

    fn entry(queue: &QueueHandle, directory: &Directory) -> Option<Arc<QueueEntry>> {
        Some(directory.hosted_queue(queue.route.id)?.entry.clone())
    }

    async fn configure(&mut self, ctx: &OpContext<QueueHandle>) -> Result<(), MessageError> {
        configure_queue(ctx).await
    }

    async fn maintain(&mut self, ctx: &OpContext<QueueHandle>) -> Result<NextRun, MessageError> {
        let OpContext { router, handle: queue, group, .. } = ctx;
        let term = ctx.term()?;
        let now = router.node.now_ms();
        let returned = queue.returned.take();
        let collect = move |machine: &mut QueueMachine| {
            let current = returned.iter().filter(|(epoch, _)| *epoch == Epoch(term.0));
            for (_, leased) in current {
                machine.state.untake(leased);
            }
            machine.state.advance(now);
            let links_due = machine.state.expire_links(now);
            DueWork {
                progress: machine.state.take_progress(MAX_PROGRESS),
                has_dead_letters: machine.state.dispatcher().has_unclaimed_dead_letters(),
                unlogged: machine.state.unlogged_dead_letters(outbox::MAX_PER_ENTRY),
                lifetime: machine.state.lifetime_step(now),
                rejects_at_limit: machine.state.options().rejects_at_limit(),
                has_redrive: machine.state.tasks().any(|task| task.state == MoveState::Running),
                is_sparse: MessageStore::Queue(&machine.state).is_sparse(),
                needs_upgrade: !machine.state.is_upgraded()
                    && machine.state.config().ttl_ms.is_some(),
                next_due: machine.state.dispatcher().next_due().into_iter().chain(links_due).min(),
            }
        };
        let work = group.local(collect).await?;
        // Delays may have ended or messages were released, so the long polls check again.
        queue.route.wake();
        if work.has_dead_letters {
            self.dead_lettering
                .get_or_insert_with(|| QueueDeadLetters::spawn(&self.exchanges, ctx))
                .wake();
        }
        let has_more_unlogged =
            work.unlogged.len() == outbox::MAX_PER_ENTRY && outbox::is_used(ctx);
        let more = work.progress.len() == MAX_PROGRESS || has_more_unlogged;
        if !work.progress.is_empty() {
            let command = QueueCommand::Delivered { progress: work.progress.clone() };
            // Consumers must be able to drain a full disk.
            if let Err(error) = ctx.propose(&command, OnFullDisk::Allow).await {
                group.local(move |machine| machine.state.report_again(&work.progress)).await?;
                return Err(error.into());
            }
        }
        outbox::add(ctx, &work.unlogged).await?;
        if queue.is_retired() {
            return if more { Ok(NextRun::Now) } else { lifetime::wind_up(ctx).await };
        }
        let job = |name| router.node.jobs.register_for(name, queue.route.title());
        if work.has_redrive {
            let limiter = self.exchanges.queues.storage_limiter.clone();
            let pass = move |ctx, _| {
                let limiter = limiter.clone();
                async move { sweep::advance(&ctx, &limiter).await }
            };
            self.redrive
                .get_or_insert_with(|| TransferJob::spawn(ctx, job("redrive"), pass))
                .wake();
        }
        if work.is_sparse {
            self.relocation.get_or_insert_with(|| self.relocator.spawn(ctx)).wake();
        }
        let upgrade_due = if work.needs_upgrade { upgrade::propose(ctx).await? } else { None };
        let lifetime_due = lifetime::execute_step(ctx, work.lifetime).await?;
        let due = work.next_due.into_iter().chain(upgrade_due).chain(lifetime_due).min();
        Ok(match (more, work.rejects_at_limit) {
            (true, _) => NextRun::Now,
            // A delivery makes room only once the log has it.
            (false, true) => NextRun::Eager(due),
            (false, false) => NextRun::Due(due),
        })
    }

    async fn log_handover(ctx: &OpContext<QueueHandle>) -> Result<(), MessageError> {
        let now = ctx.node().now_ms();
        let entry = ctx.group.local(move |machine| machine.state.handover_entry(now)).await?;
        let entry = entry.ok_or(NotLeading)?;
        propose_leading(&ctx.group, ctx.term()?, entry, OnFullDisk::Allow).await?;
        Ok(())
    }

    async fn revoke_handover(ctx: &OpContext<QueueHandle>) -> Result<(), MessageError> {
        let entry = Queue::resumption_entry(ctx.node().now_ms());
        propose_leading(&ctx.group, ctx.term()?, entry, OnFullDisk::Allow).await?;
        Ok(())
    }
}

struct DueWork {
    progress: Vec<(u64, Progress)>,
    has_dead_letters: bool,
    /// Dead letters that are not in the outbox.
    unlogged: Vec<u64>,
    lifetime: LifetimeStep,
    rejects_at_limit: bool,
    has_redrive: bool,
    is_sparse: bool,
    needs_upgrade: bool,
    next_due: Option<Millis>,
}
