//! Leader maintenance of a partition: retention, subscription progress, dead letters and webhooks.

use std::sync::Arc;

use messaging::catalog::Topic;
use messaging::ids::{Epoch, Millis};
use messaging::partition::PartitionCommand;
use messaging::subscription::Delivered;

use super::dead_letter::SubscriptionDeadLetters;
use super::{MAX_DEAD_LETTERS, MAX_PROGRESS};
use crate::catalog::configure::configure_partition;
use crate::catalog::upgrade;
use crate::directory::{Directory, PartitionHandle};
use crate::error::MessageError;
use crate::replicas::{LeaderTask, NextRun};
use crate::route::{OnFullDisk, OpContext};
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

    async fn configure(&mut self, ctx: &OpContext<PartitionHandle>) -> Result<(), MessageError> {
        configure_partition(ctx).await?;
        self.pushers.reconcile(ctx);
        Ok(())
    }

    async fn maintain(ctx: &OpContext<PartitionHandle>) -> Result<NextRun, MessageError> {
        let OpContext { router, handle: partition, group, .. } = ctx;
        let term = ctx.term()?;
        let (now, returned) = (router.node.now_ms(), partition.returned.take());
        let collect = move |machine: &mut PartitionMachine| {
            let current = returned.iter().filter(|((.., epoch), _)| *epoch == Epoch(term.0));
            for ((id, generation, _), leased) in current {
                if let Some(mut leader) = machine.state.subscription_mut(*id)
                    && leader.get().generation() == *generation
                {
                    leader.untake(leased);
                }
            }
            collect_due_work(machine, now)
        };
        let work = group.local(collect).await?;
        partition.route.wake();
        if work.trim {
            ctx.propose(&PartitionCommand::Trim, OnFullDisk::Allow).await?;
        }
        let (mut more, mut failure) = (work.trim, None);
        // One subscription's failure, such as a full dead-letter queue, must not hold up the others.
        for subscription in work.subscriptions {
            match maintain_subscription(ctx, subscription).await {
                Ok(has_more) => more |= has_more,
                Err(error) => failure = Some(error),
            }
        }
        let upgrade_due = if work.needs_upgrade { upgrade::propose(ctx).await? } else { None };
        match failure {
            _ if more => Ok(NextRun::Now),
            Some(error) => Err(error),
            None => Ok(NextRun::Due(work.next_due.into_iter().chain(upgrade_due).min())),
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
    delivered: Option<Delivered>,
    dead_letters: SubscriptionDeadLetters,
}

/// Logs a subscription's delivery progress and moves its dead letters. Returns true if more are due.
async fn maintain_subscription(
    ctx: &OpContext<PartitionHandle>,
    subscription: SubscriptionWork,
) -> Result<bool, MessageError> {
    let SubscriptionWork { delivered, dead_letters } = subscription;
    let id = dead_letters.id;
    let mut more = dead_letters.pending.len() == MAX_DEAD_LETTERS;
    if let Some(delivered) = delivered {
        more |= delivered.progress.len() == MAX_PROGRESS;
        let command = PartitionCommand::Delivered { id, delivered: delivered.clone() };
        // Consumers must be able to drain a full disk.
        if let Err(error) = ctx.propose(&command, OnFullDisk::Allow).await {
            let requeue = move |machine: &mut PartitionMachine| {
                if let Some(mut leader) = machine.state.subscription_mut(id) {
                    leader.report_again(&delivered);
                }
            };
            ctx.group.local(requeue).await?;
            return Err(error.into());
        }
    }
    if !dead_letters.pending.is_empty() {
        dead_letters.remove(ctx).await?;
    }
    Ok(more)
}

fn collect_due_work(machine: &mut PartitionMachine, now: Millis) -> DueWork {
    let ids: Vec<_> = machine.state.subscriptions().map(|(id, _)| id).collect();
    let mut next_due = None;
    let mut subscriptions = Vec::new();
    for id in ids {
        let Some(mut leader) = machine.state.subscription_mut(id) else { continue };
        leader.advance(now);
        let (delivered, pending) =
            (leader.take_progress(MAX_PROGRESS), leader.doomed(MAX_DEAD_LETTERS));
        let subscription = leader.get();
        next_due = next_due.into_iter().chain(subscription.dispatcher().next_due()).min();
        if delivered.is_some() || !pending.is_empty() {
            let (name, generation) = (subscription.name().clone(), subscription.generation());
            let target = subscription.config().dead_letter.clone();
            let dead_letters = SubscriptionDeadLetters { id, name, generation, pending, target };
            subscriptions.push(SubscriptionWork { delivered, dead_letters });
        }
    }
    let expires = machine.state.next_trim();
    let trim = expires.is_some_and(|due| due <= now);
    let next_due = next_due.into_iter().chain(expires).min();
    let needs_upgrade =
        !machine.state.is_upgraded() && machine.state.subscriptions().next().is_some();
    DueWork { subscriptions, next_due, trim, needs_upgrade }
}
