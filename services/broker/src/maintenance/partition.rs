//! Leader maintenance of a partition: retention, subscription progress, dead letters and webhooks.

use std::sync::Arc;

use messaging::catalog::Topic;
use messaging::dispatch::Doomed;
use messaging::ids::{Epoch, Millis, Name, SubscriptionId};
use messaging::partition::PartitionCommand;
use messaging::subscription::Delivered;

use super::{MAX_DOOMED, MAX_PROGRESS, dead_letter};
use crate::catalog::configure::configure_partition;
use crate::catalog::upgrade;
use crate::directory::{Directory, PartitionHandle};
use crate::error::MessageError;
use crate::replicas::{LeaderTask, NextRun};
use crate::route::{OnFullDisk, OpContext, propose_leading};
use crate::storage::state_machine::PartitionMachine;
use crate::webhooks::{Pushers, Webhooks};

/// The leader task of a partition. It also runs the partition's webhook pushers.
pub(crate) struct PartitionMaintenance {
    pushers: Pushers,
}

impl PartitionMaintenance {
    pub(crate) fn new(webhooks: &Arc<Webhooks>) -> Self {
        Self { pushers: Pushers::new(webhooks) }
    }
}

impl LeaderTask for PartitionMaintenance {
    type On = PartitionHandle;
    type Entry = Topic;

    fn entry(partition: &PartitionHandle, directory: &Directory) -> Option<Arc<Topic>> {
        Some(partition.topic_in(directory)?.entry.clone())
    }

    async fn configure(&mut self, at: &OpContext<PartitionHandle>) -> Result<(), MessageError> {
        configure_partition(at).await?;
        self.pushers.follow(at);
        Ok(())
    }

    async fn maintain(at: &OpContext<PartitionHandle>) -> Result<NextRun, MessageError> {
        let OpContext { router, handle: partition, group, .. } = at;
        let term = at.term()?;
        let (now, returned) = (router.node.now_ms(), partition.returned.take());
        let look = move |machine: &mut PartitionMachine| {
            let mine = returned.iter().filter(|((.., epoch), _)| *epoch == Epoch(term.0));
            for ((id, generation, _), taken) in mine {
                if let Some(mut leading) = machine.0.subscription_mut(*id)
                    && leading.get().generation() == *generation
                {
                    leading.untake(taken);
                }
            }
            collect_due_work(machine, now)
        };
        let look = group.local(look).await?;
        partition.route.wake();
        if look.trim {
            let trim = router.node.payload(&PartitionCommand::Trim);
            propose_leading(group, term, trim, OnFullDisk::Allow).await?;
        }
        let (mut more, mut failure) = (look.trim, None);
        // One subscription's failure, such as a full dead-letter queue, must not hold up the others.
        for subscription in look.subscriptions {
            match maintain_subscription(at, subscription).await {
                Ok(has_more) => more |= has_more,
                Err(error) => failure = Some(error),
            }
        }
        let upgrade_due = if look.needs_upgrade { upgrade::propose(at).await? } else { None };
        match failure {
            _ if more => Ok(NextRun::Now),
            Some(error) => Err(error),
            None => Ok(NextRun::Due(look.next_due.into_iter().chain(upgrade_due).min())),
        }
    }
}

struct DueWork {
    subscriptions: Vec<SubscriptionWork>,
    next_due: Option<Millis>,
    trim: bool,
    needs_upgrade: bool,
}

struct SubscriptionWork {
    id: SubscriptionId,
    name: Name,
    generation: u32,
    delivered: Option<Delivered>,
    doomed: Vec<Doomed>,
    dead_letter: Option<Name>,
}

/// Logs a subscription's delivery progress and moves its dead letters. Returns true if more are due.
async fn maintain_subscription(
    at: &OpContext<PartitionHandle>,
    subscription: SubscriptionWork,
) -> Result<bool, MessageError> {
    let SubscriptionWork { id, name, generation, delivered, doomed, dead_letter } = subscription;
    let mut more = doomed.len() == MAX_DOOMED;
    if let Some(delivered) = delivered {
        more |= delivered.progress.len() == MAX_PROGRESS;
        let command = PartitionCommand::Delivered { id, delivered: delivered.clone() };
        // Consumers must be able to drain a full disk.
        let command = at.node().payload(&command);
        if let Err(error) = propose_leading(&at.group, at.term()?, command, OnFullDisk::Allow).await
        {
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
        let given_up = dead_letter::SubscriptionDeadLetters { at, subscription, doomed: &doomed };
        given_up.remove(dead_letter.as_ref()).await?;
    }
    Ok(more)
}

fn collect_due_work(machine: &mut PartitionMachine, now: Millis) -> DueWork {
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
            subscriptions.push(SubscriptionWork {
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
    DueWork { subscriptions, next_due, trim, needs_upgrade }
}
