//! Leader maintenance of a partition: retention, subscription progress, dead letters, webhooks,
//! relocation and cleaning.

use std::collections::BTreeMap;
use std::sync::Arc;

use messaging::catalog::Topic;
use messaging::cleaner;
use messaging::ids::{Epoch, Millis, Name, SubscriptionId};
use messaging::partition::PartitionCommand;
use messaging::partition::keyed::{Keyed, TOMBSTONE_MS};
use messaging::relocation::MessageStore;
use messaging::subscription::Delivered;

use super::retention_losses::{LossTotal, RetentionLosses};
use super::{Cleaner, MAX_PROGRESS, Relocator};
use crate::catalog::configure::configure_partition;
use crate::catalog::{segments, upgrade};
use crate::directory::{Directory, PartitionHandle, is_coordinator_topic};
use crate::error::MessageError;
use crate::exchanges::Exchanges;
use crate::features::Feature;
use crate::moves::{Forwarders, MoverHandle, SubscriptionDeadLetters};
use crate::replicas::{LeaderTask, NextRun, TransferJob};
use crate::route::{OnFullDisk, OpContext, propose_leading};
use crate::storage::state_machine::PartitionMachine;
use crate::webhooks::{Pushers, Webhooks};

/// The age of a last tombstone at which its keyed partition is converted. The margin is wide, because
/// other entries than a trim also remove expired tombstones.
const LAST_TOMBSTONE_MS: u64 = TOMBSTONE_MS / 2;

/// The leader task of a partition. It also runs the partition's webhook pushers and forwarders.
pub(crate) struct PartitionMaintenance {
    pushers: Pushers,
    exchanges: Arc<Exchanges>,
    forwarders: Forwarders,
    /// The jobs of the subscriptions that have had dead letters in this term.
    dead_lettering: BTreeMap<SubscriptionId, MoverHandle>,
    relocator: Arc<Relocator>,
    /// Starts when the partition is first sparse.
    relocation: Option<TransferJob>,
    cleaner: Arc<Cleaner>,
    /// Exists while the topic is compacted and the partition is not keyed.
    cleaning: Option<TransferJob>,
    /// The state at which that job was last woken.
    cleaning_state: Option<CleaningState>,
    /// The time of the next search for expired segments, if the topic needs one.
    segments_due: Option<Millis>,
    retention_losses: RetentionLosses,
}

/// The state of a converted partition, whose change the cleaner must examine.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CleaningState {
    settings_version: u64,
    clean_until: u64,
    is_dirty: bool,
}

impl PartitionMaintenance {
    pub(crate) fn new(
        webhooks: &Arc<Webhooks>,
        exchanges: &Arc<Exchanges>,
        relocator: &Arc<Relocator>,
        cleaner: &Arc<Cleaner>,
    ) -> Self {
        Self {
            pushers: Pushers::new(webhooks),
            exchanges: exchanges.clone(),
            forwarders: Forwarders::default(),
            dead_lettering: BTreeMap::new(),
            relocator: relocator.clone(),
            relocation: None,
            cleaner: cleaner.clone(),
            cleaning: None,
            cleaning_state: None,
            segments_due: None,
            retention_losses: RetentionLosses::default(),
        }
    }

    /// Starts, wakes or stops the cleaner's job if `state` has changed.
    fn reconcile_cleaning(
        &mut self,
        ctx: &OpContext<PartitionHandle>,
        state: Option<CleaningState>,
    ) {
        if state.is_none() {
            self.cleaning = None;
        }
        if std::mem::replace(&mut self.cleaning_state, state) == state {
            return;
        }
        let topic = Self::entry(&ctx.handle, &ctx.node().directory());
        if state.is_some() && topic.is_some_and(|topic| topic.compacted) {
            self.cleaning.get_or_insert_with(|| self.cleaner.spawn(ctx)).wake();
        } else {
            self.cleaning = None;
        }
    }
}

impl LeaderTask for PartitionMaintenance {
    const NAME: &str = "partition_maintenance";
    type On = PartitionHandle;
    type Entry = Topic;

    fn entry(partition: &PartitionHandle, directory: &Directory) -> Option<Arc<Topic>> {
        Some(partition.topic_in(directory)?.entry.clone())
    }

    async fn configure(&mut self, ctx: &OpContext<PartitionHandle>) -> Result<(), MessageError> {
        configure_partition(ctx).await?;
        self.pushers.reconcile(ctx);
        self.forwarders.reconcile(&self.exchanges, ctx);
        // The catalog of a new leader can lag behind the settings in the partition's log.
        self.cleaning_state = None;
        self.segments_due = Some(0);
        Ok(())
    }

    async fn maintain(
        &mut self,
        ctx: &OpContext<PartitionHandle>,
    ) -> Result<NextRun, MessageError> {
        let OpContext { router, handle: partition, group, .. } = ctx;
        let term = ctx.term()?;
        let now = router.node.now_ms();
        let returned = partition.returned.take();
        let route = partition.route.clone();
        let collect = move |machine: &mut PartitionMachine| {
            for (scope, leased) in &returned {
                // A lease of an earlier term or generation has already ended.
                if scope.epoch == Epoch(term.0)
                    && let Some(mut leader) = machine.state.subscription_mut(scope.subscription)
                    && leader.get().generation() == scope.generation
                {
                    leader.untake(leased);
                }
            }
            let work = collect_due_work(machine, now);
            // Delays may have ended or messages were released, so the long polls check again.
            for (id, subscription) in machine.state.subscriptions() {
                if !subscription.dispatcher().is_empty() {
                    route.wake_subscription(machine, id);
                }
            }
            work
        };
        let work = group.local(collect).await?;
        self.retention_losses.report(ctx, work.retention_losses);
        let mut more = work.trim;
        let mut failure = None;
        // Progress that was taken from the state machine must be logged or put back.
        for (id, delivered) in work.progress {
            match log_progress(ctx, id, delivered).await {
                Ok(has_more) => more |= has_more,
                Err(error) => failure = Some(error),
            }
        }
        self.dead_lettering.retain(|id, _| work.subscriptions.contains(id));
        for (id, name) in &work.with_dead_letters {
            let spawn = || SubscriptionDeadLetters::spawn(&self.exchanges, ctx, *id, name);
            self.dead_lettering.entry(*id).or_insert_with(spawn).wake();
        }
        if work.is_sparse {
            self.relocation.get_or_insert_with(|| self.relocator.spawn(ctx)).wake();
        }
        self.reconcile_cleaning(ctx, work.cleaning);
        let mut upgrade_due = None;
        if work.lacks_log_start {
            upgrade_due = upgrade::propose_log_state(ctx).await?;
        }
        if self.segments_due.is_some_and(|due| due <= now) {
            self.segments_due = match partition.topic_in(&router.node.directory()) {
                Some(topic) => segments::update_retention_bound(ctx, &topic).await?,
                None => None,
            };
        }
        let conversion_due = keep_last_tombstone(ctx, work.last_tombstone_ms, now).await?;
        if work.trim {
            ctx.propose(&PartitionCommand::Trim, OnFullDisk::Allow).await?;
        }
        if work.needs_upgrade {
            upgrade_due = upgrade::propose(ctx).await?.or(upgrade_due);
        }
        if more {
            return Ok(NextRun::Now);
        }
        let due_times = [work.next_due, upgrade_due, conversion_due, self.segments_due];
        match failure {
            Some(error) => Err(error),
            None => Ok(NextRun::Due(due_times.into_iter().flatten().min())),
        }
    }
}

struct DueWork {
    subscriptions: Vec<SubscriptionId>,
    progress: Vec<(SubscriptionId, Delivered)>,
    with_dead_letters: Vec<(SubscriptionId, Name)>,
    next_due: Option<Millis>,
    trim: bool,
    is_sparse: bool,
    needs_upgrade: bool,
    /// The partition is keyed, and does not know the start of its log.
    lacks_log_start: bool,
    /// Set if the partition is keyed, and ends with a tombstone.
    last_tombstone_ms: Option<Millis>,
    cleaning: Option<CleaningState>,
    retention_losses: Vec<LossTotal>,
}

/// Hands a keyed partition to the cleaner before its last message, a tombstone, expires. The cleaner keeps
/// that message, whereas the keyed index would remove it. Returns the time of the next call.
async fn keep_last_tombstone(
    ctx: &OpContext<PartitionHandle>,
    published_ms: Option<Millis>,
    now: Millis,
) -> Result<Option<Millis>, MessageError> {
    let Some(published_ms) = published_ms else { return Ok(None) };
    if is_coordinator_topic(ctx.handle.topic.as_str()) {
        return Ok(None);
    }
    let due_ms = published_ms.saturating_add(LAST_TOMBSTONE_MS);
    if now < due_ms {
        return Ok(Some(due_ms));
    }
    if !ctx.node().supports(Feature::Cleaner).await {
        return Ok(None);
    }
    propose_leading(&ctx.group, ctx.term()?, cleaner::conversion(now), OnFullDisk::Allow).await?;
    // The next run starts the cleaner's job.
    Ok(Some(now))
}

/// Logs a subscription's delivery progress. Returns true if more is due.
async fn log_progress(
    ctx: &OpContext<PartitionHandle>,
    id: SubscriptionId,
    delivered: Delivered,
) -> Result<bool, MessageError> {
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
    Ok(delivered.progress.len() == MAX_PROGRESS)
}

fn collect_due_work(machine: &mut PartitionMachine, now: Millis) -> DueWork {
    let subscriptions: Vec<_> = machine.state.subscriptions().map(|(id, _)| id).collect();
    let mut progress = Vec::new();
    let mut with_dead_letters = Vec::new();
    let mut next_due = None;
    for &id in &subscriptions {
        let Some(mut leader) = machine.state.subscription_mut(id) else { continue };
        leader.advance(now);
        if let Some(delivered) = leader.take_progress(MAX_PROGRESS) {
            progress.push((id, delivered));
        }
        if leader.get().dispatcher().has_unclaimed_dead_letters() {
            with_dead_letters.push((id, leader.get().name().clone()));
        }
        next_due = next_due.into_iter().chain(leader.get().dispatcher().next_due()).min();
    }
    let expires = machine.state.next_trim();
    let trim = expires.is_some_and(|due| due <= now);
    let next_due = next_due.into_iter().chain(expires).min();
    let needs_upgrade =
        !machine.state.is_upgraded() && machine.state.subscriptions().next().is_some();
    let is_sparse = MessageStore::Partition(&machine.state).is_sparse();
    let may_clean = machine.state.is_converted() && !machine.state.is_retention_suspended();
    let cleaning = may_clean.then(|| CleaningState {
        settings_version: machine.state.version(),
        clean_until: machine.state.clean_until(),
        is_dirty: machine.state.is_dirty(),
    });
    DueWork {
        subscriptions,
        progress,
        with_dead_letters,
        next_due,
        trim,
        is_sparse,
        needs_upgrade,
        lacks_log_start: machine.state.keyed().is_some() && !machine.state.has_log_state(),
        last_tombstone_ms: machine.state.keyed().and_then(Keyed::last_tombstone_ms),
        cleaning,
        retention_losses: RetentionLosses::totals(&machine.state),
    }
}
