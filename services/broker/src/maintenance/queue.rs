//! Leader maintenance of a queue: delivery progress, expiry, dead letters and redrive tasks.

use std::sync::Arc;

use messaging::catalog::QueueEntry;
use messaging::dispatch::{Doomed, Progress, Reason};
use messaging::ids::{Epoch, Millis, Name};
use messaging::queue::{QueueCommand, Stored};

use super::{MAX_DOOMED, MAX_PROGRESS, dead_letter};
use crate::catalog::configure::configure_queue;
use crate::catalog::upgrade;
use crate::directory::{Directory, QueueHandle};
use crate::error::MessageError;
use crate::queues::redrive::task;
use crate::replicas::{LeaderTask, NextRun};
use crate::route::{OnFullDisk, OpContext, propose_leading};
use crate::storage::state_machine::QueueMachine;

/// The leader task of a queue.
pub(crate) struct QueueMaintenance;

impl LeaderTask for QueueMaintenance {
    type On = QueueHandle;
    type Entry = QueueEntry;

    fn entry(queue: &QueueHandle, directory: &Directory) -> Option<Arc<QueueEntry>> {
        Some(directory.queue_in(queue.route.id)?.entry.clone())
    }

    async fn configure(&mut self, at: &OpContext<QueueHandle>) -> Result<(), MessageError> {
        configure_queue(at).await
    }

    async fn maintain(at: &OpContext<QueueHandle>) -> Result<NextRun, MessageError> {
        let OpContext { router, handle: queue, group, .. } = at;
        let term = at.term()?;
        let (now, returned) = (router.node.now_ms(), queue.returned.take());
        let look = move |machine: &mut QueueMachine| {
            let mine = returned.iter().filter(|(epoch, _)| *epoch == Epoch(term.0));
            for (_, taken) in mine {
                machine.0.untake(taken);
            }
            machine.0.advance(now);
            DueWork {
                progress: machine.0.take_progress(MAX_PROGRESS),
                doomed: machine.0.doomed(MAX_DOOMED),
                dead_letter: machine.0.config().dead_letter.clone(),
                drop_expired: machine.0.config().drop_expired,
                needs_upgrade: !machine.0.is_upgraded() && machine.0.config().ttl_ms.is_some(),
                next_due: machine.0.dispatcher().next_due(),
            }
        };
        let look = group.local(look).await?;
        // Time has passed or messages came back: whoever waits looks again.
        queue.route.wake();
        let more = look.progress.len() == MAX_PROGRESS || look.doomed.len() == MAX_DOOMED;
        if !look.progress.is_empty() {
            let command = QueueCommand::Delivered { progress: look.progress.clone() };
            // Consumers must be able to drain a full disk.
            let command = router.node.payload(&command);
            if let Err(error) = propose_leading(group, term, command, OnFullDisk::Allow).await {
                group.local(move |machine| machine.0.report_again(&look.progress)).await?;
                return Err(error.into());
            }
        }
        let upgrade_due = if look.needs_upgrade { upgrade::propose(at).await? } else { None };
        if !look.doomed.is_empty() {
            let DueWork { doomed, drop_expired, .. } = look;
            let is_letter =
                |doomed: &Doomed| !drop_expired || doomed.reason == Reason::MaxDeliveries;
            let (letters, dropped): (Vec<_>, Vec<_>) =
                doomed.into_iter().partition(|(doomed, _)| is_letter(doomed));
            dead_letter::remove_from_queue(at, &dropped, None).await?;
            dead_letter::remove_from_queue(at, &letters, look.dead_letter.as_ref()).await?;
        }
        Ok(match task::advance(at).await? {
            NextRun::Due(due) if !more => {
                NextRun::Due([look.next_due, due, upgrade_due].into_iter().flatten().min())
            }
            NextRun::Due(_) | NextRun::Now => NextRun::Now,
        })
    }
}

struct DueWork {
    progress: Vec<(u64, Progress)>,
    doomed: Vec<(Doomed, Stored)>,
    dead_letter: Option<Name>,
    /// Those that expired are no dead letters.
    drop_expired: bool,
    needs_upgrade: bool,
    next_due: Option<Millis>,
}
