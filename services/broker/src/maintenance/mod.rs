//! The owner of a group's timed work on the node that leads it.
//!
//! It reports progress to the log in batches, gives up what failed too often or expired, takes
//! back what did not reach its consumer, and lets retention go on when nobody publishes. It sleeps
//! until it is woken or something is due; a group where nothing happens costs nothing.

pub(crate) mod dead_letter;

use std::sync::Arc;

use messaging::catalog::{QueueEntry, Topic};
use messaging::dispatch::{Doomed, Progress, Reason};
use messaging::ids::{Epoch, Millis, Name, SubscriptionId};
use messaging::partition::PartitionCommand;
use messaging::queue::{QueueCommand, Stored};
use messaging::subscription::Delivered;

use crate::catalog::{self, upgrade};
use crate::directory::{Directory, PartitionHandle, QueueHandle};
use crate::error::MessageError;
use crate::maintenance::dead_letter;
use crate::queues::redrive::task;
use crate::replicas::{Keep, Next};
use crate::route::{At, propose_leading};
use crate::storage::state_machine::{PartitionMachine, QueueMachine};
use crate::webhooks::Pushers;

/// Most messages reported in one log entry.
const MAX_PROGRESS: usize = 1_000;
/// Most messages given up at a time.
const MAX_DOOMED: usize = 64;

impl Keep for QueueHandle {
    type Entry = QueueEntry;
    type Attended = ();

    fn entry(&self, directory: &Directory) -> Option<Arc<QueueEntry>> {
        let now = directory.queue_in(self.port.id)?;
        Some(now.entry.clone())
    }

    async fn configure(at: &At<Self>) -> Result<(), MessageError> {
        catalog::configure_queue(at).await
    }

    fn attend(_: &At<Self>, (): &mut ()) {}

    async fn tend(at: &At<Self>) -> Result<Next, MessageError> {
        tend_queue(at).await
    }
}

impl Keep for PartitionHandle {
    type Entry = Topic;
    type Attended = Pushers;

    fn entry(&self, directory: &Directory) -> Option<Arc<Topic>> {
        Some(self.topic_in(directory)?.entry.clone())
    }

    async fn configure(at: &At<Self>) -> Result<(), MessageError> {
        catalog::configure_partition(at).await
    }

    fn attend(at: &At<Self>, pushers: &mut Pushers) {
        pushers.follow(at);
    }

    async fn tend(at: &At<Self>) -> Result<Next, MessageError> {
        tend_partition(at).await
    }
}

struct QueueLook {
    progress: Vec<(u64, Progress)>,
    doomed: Vec<(Doomed, Stored)>,
    dead_letter: Option<Name>,
    /// Those that expired are no dead letters.
    drop_expired: bool,
    needs_upgrade: bool,
    next_due: Option<Millis>,
}

async fn tend_queue(at: &At<QueueHandle>) -> Result<Next, MessageError> {
    let At { broker, handle: queue, group, .. } = at;
    let term = at.term()?;
    let (now, returned) = (broker.now_ms(), queue.returned.take());
    let look = move |machine: &mut QueueMachine| {
        let mine = returned.iter().filter(|(epoch, _)| *epoch == Epoch(term.0));
        for (_, taken) in mine {
            machine.0.untake(taken);
        }
        machine.0.advance(now);
        QueueLook {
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
    queue.port.wake();
    let more = look.progress.len() == MAX_PROGRESS || look.doomed.len() == MAX_DOOMED;
    if !look.progress.is_empty() {
        let command = QueueCommand::Delivered { progress: look.progress.clone() };
        // Consumers must be able to drain a full disk.
        let command = (broker.payload(&command), true);
        if let Err(error) = propose_leading(group, term, command).await {
            group.local(move |machine| machine.0.report_again(&look.progress)).await?;
            return Err(error.into());
        }
    }
    let upgrade_due = if look.needs_upgrade { upgrade::propose(at).await? } else { None };
    if !look.doomed.is_empty() {
        let QueueLook { doomed, drop_expired, .. } = look;
        let is_letter = |doomed: &Doomed| !drop_expired || doomed.reason == Reason::MaxDeliveries;
        let (letters, dropped): (Vec<_>, Vec<_>) =
            doomed.into_iter().partition(|(doomed, _)| is_letter(doomed));
        dead_letter::give_up_jobs(at, &dropped, None).await?;
        dead_letter::give_up_jobs(at, &letters, look.dead_letter.as_ref()).await?;
    }
    Ok(match task::tend(at).await? {
        Next::Due(due) if !more => {
            Next::Due([look.next_due, due, upgrade_due].into_iter().flatten().min())
        }
        Next::Due(_) | Next::Now => Next::Now,
    })
}

struct PartitionLook {
    subscriptions: Vec<SubscriptionLook>,
    next_due: Option<Millis>,
    trim: bool,
    needs_upgrade: bool,
}

struct SubscriptionLook {
    id: SubscriptionId,
    name: Name,
    generation: u32,
    delivered: Option<Delivered>,
    doomed: Vec<Doomed>,
    dead_letter: Option<Name>,
}

async fn tend_partition(at: &At<PartitionHandle>) -> Result<Next, MessageError> {
    let At { broker, handle: partition, group, .. } = at;
    let term = at.term()?;
    let (now, returned) = (broker.now_ms(), partition.returned.take());
    let look = move |machine: &mut PartitionMachine| {
        let mine = returned.iter().filter(|((.., epoch), _)| *epoch == Epoch(term.0));
        for ((id, generation, _), taken) in mine {
            if let Some(mut leading) = machine.0.subscription_mut(*id)
                && leading.get().generation() == *generation
            {
                leading.untake(taken);
            }
        }
        look_at(machine, now)
    };
    let look = group.local(look).await?;
    partition.port.wake();
    if look.trim {
        let trim = (broker.payload(&PartitionCommand::Trim), true);
        propose_leading(group, term, trim).await?;
    }
    let (mut more, mut failure) = (look.trim, None);
    // One subscription's failure, such as a full dead-letter queue, must not hold up the others.
    for subscription in look.subscriptions {
        match tend_subscription(at, subscription).await {
            Ok(has_more) => more |= has_more,
            Err(error) => failure = Some(error),
        }
    }
    let upgrade_due = if look.needs_upgrade { upgrade::propose(at).await? } else { None };
    match failure {
        _ if more => Ok(Next::Now),
        Some(error) => Err(error),
        None => Ok(Next::Due(look.next_due.into_iter().chain(upgrade_due).min())),
    }
}

/// Logs a subscription's delivery progress and moves its dead letters. Returns true if more are due.
async fn tend_subscription(
    at: &At<PartitionHandle>,
    subscription: SubscriptionLook,
) -> Result<bool, MessageError> {
    let SubscriptionLook { id, name, generation, delivered, doomed, dead_letter } = subscription;
    let mut more = doomed.len() == MAX_DOOMED;
    if let Some(delivered) = delivered {
        more |= delivered.progress.len() == MAX_PROGRESS;
        let command = PartitionCommand::Delivered { id, delivered: delivered.clone() };
        // Consumers must be able to drain a full disk.
        let command = (at.broker.payload(&command), true);
        if let Err(error) = propose_leading(&at.group, at.term()?, command).await {
            let again = move |machine: &mut PartitionMachine| {
                if let Some(mut leading) = machine.0.subscription_mut(id) {
                    leading.report_again(&delivered);
                }
            };
            at.group.local(again).await?;
            return Err(error.into());
        }
    }
    if !doomed.is_empty() {
        let subscription = (id, &name, generation);
        let given_up = dead_letter::Messages { at, subscription, doomed: &doomed };
        given_up.give_up(dead_letter.as_ref()).await?;
    }
    Ok(more)
}

fn look_at(machine: &mut PartitionMachine, now: Millis) -> PartitionLook {
    let ids: Vec<_> = machine.0.subscriptions().map(|(id, _)| id).collect();
    let mut next_due = None;
    let mut subscriptions = Vec::new();
    for id in ids {
        let Some(mut leading) = machine.0.subscription_mut(id) else { continue };
        leading.advance(now);
        let (delivered, doomed) = (leading.take_progress(MAX_PROGRESS), leading.doomed(MAX_DOOMED));
        let subscription = leading.get();
        next_due = next_due.into_iter().chain(subscription.dispatcher().next_due()).min();
        if delivered.is_some() || !doomed.is_empty() {
            subscriptions.push(SubscriptionLook {
                id,
                name: subscription.name().clone(),
                generation: subscription.generation(),
                delivered,
                doomed,
                dead_letter: subscription.config().dead_letter.clone(),
            });
        }
    }
    let expires = machine.0.next_trim();
    let trim = expires.is_some_and(|at| at <= now);
    let next_due = next_due.into_iter().chain(expires).min();
    let needs_upgrade = !machine.0.is_upgraded() && machine.0.subscriptions().next().is_some();
    PartitionLook { subscriptions, next_due, trim, needs_upgrade }
}
