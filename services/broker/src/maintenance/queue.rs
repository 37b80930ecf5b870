//! Leader maintenance of a queue: delivery progress, expiry, dead letters and redrive tasks.

use std::sync::Arc;

use messaging::catalog::QueueEntry;
use messaging::dispatch::{PendingDeadLetter, Progress, Reason};
use messaging::ids::{Epoch, Millis, Name};
use messaging::queue::{QueueCommand, QueuedMessage};

use super::{MAX_DEAD_LETTERS, MAX_PROGRESS, dead_letter};
use crate::catalog::configure::configure_queue;
use crate::catalog::upgrade;
use crate::directory::{Directory, QueueHandle};
use crate::error::MessageError;
use crate::queues::redrive::task;
use crate::replicas::{LeaderTask, NextRun};
use crate::route::{OnFullDisk, OpContext};
use crate::storage::state_machine::QueueMachine;

/// The leader task of a queue.
pub(crate) struct QueueMaintenance;

impl LeaderTask for QueueMaintenance {
    type On = QueueHandle;
    type Entry = QueueEntry;

    fn entry(queue: &QueueHandle, directory: &Directory) -> Option<Arc<QueueEntry>> {
        Some(directory.queue_in(queue.route.id)?.entry.clone())
    }

    async fn configure(&mut self, ctx: &OpContext<QueueHandle>) -> Result<(), MessageError> {
        configure_queue(ctx).await
    }

    async fn maintain(ctx: &OpContext<QueueHandle>) -> Result<NextRun, MessageError> {
        let OpContext { router, handle: queue, group, .. } = ctx;
        let term = ctx.term()?;
        let (now, returned) = (router.node.now_ms(), queue.returned.take());
        let collect = move |machine: &mut QueueMachine| {
            let current = returned.iter().filter(|(epoch, _)| *epoch == Epoch(term.0));
            for (_, leased) in current {
                machine.state.untake(leased);
            }
            machine.state.advance(now);
            DueWork {
                progress: machine.state.take_progress(MAX_PROGRESS),
                pending: machine.state.doomed(MAX_DEAD_LETTERS),
                dead_letter: machine.state.config().dead_letter.clone(),
                drop_expired: machine.state.config().drop_expired,
                needs_upgrade: !machine.state.is_upgraded()
                    && machine.state.config().ttl_ms.is_some(),
                next_due: machine.state.dispatcher().next_due(),
            }
        };
        let work = group.local(collect).await?;
        // Delays may have ended or messages were released, so the long polls check again.
        queue.route.wake();
        let more = work.progress.len() == MAX_PROGRESS || work.pending.len() == MAX_DEAD_LETTERS;
        if !work.progress.is_empty() {
            let command = QueueCommand::Delivered { progress: work.progress.clone() };
            // Consumers must be able to drain a full disk.
            if let Err(error) = ctx.propose(&command, OnFullDisk::Allow).await {
                group.local(move |machine| machine.state.report_again(&work.progress)).await?;
                return Err(error.into());
            }
        }
        let upgrade_due = if work.needs_upgrade { upgrade::propose(ctx).await? } else { None };
        if !work.pending.is_empty() {
            let DueWork { pending, drop_expired, .. } = work;
            let is_dead_letter = |pending: &PendingDeadLetter| {
                !drop_expired || pending.reason == Reason::MaxDeliveries
            };
            let (dead_letters, dropped): (Vec<_>, Vec<_>) =
                pending.into_iter().partition(|(pending, _)| is_dead_letter(pending));
            dead_letter::remove_from_queue(ctx, &dropped, None).await?;
            dead_letter::remove_from_queue(ctx, &dead_letters, work.dead_letter.as_ref()).await?;
        }
        Ok(match task::advance(ctx).await? {
            NextRun::Due(due) if !more => {
                NextRun::Due([work.next_due, due, upgrade_due].into_iter().flatten().min())
            }
            NextRun::Due(_) | NextRun::Now => NextRun::Now,
        })
    }
}

struct DueWork {
    progress: Vec<(u64, Progress)>,
    pending: Vec<(PendingDeadLetter, QueuedMessage)>,
    dead_letter: Option<Name>,
    /// Expired messages are discarded instead of dead-lettered.
    drop_expired: bool,
    needs_upgrade: bool,
    next_due: Option<Millis>,
}
