//! The leader's job that [relocates](messaging::relocation) the live messages of sparse log entries.
//!
//! The job lists the entries with dead bytes, waits for `broker.relocation_delay_seconds`, and copies
//! those that are sparse then. The next snapshot lets log compaction delete the old entries. The dead
//! bytes are replicated, so a new leader finds the work that its predecessor has left.

mod full_disk;

use std::sync::Arc;

use chassis::jobs::Job;
use chassis::operation_span::OperationSpan;
use erased::join_all;
use messaging::ids::{Millis, Name};
use messaging::relocation::{Candidates, DiskSpace, MessageStore, Pass, Relocation};
use mutex::Mutex;
use telemetry::metrics::{Counter, Registry};
use tokio::sync::Semaphore;

use super::entries::for_each_entry;
use crate::directory::{PartitionHandle, QueueHandle};
use crate::error::{LogError, MessageError};
use crate::features::Feature;
use crate::node::Node;
use crate::replicas::{NextRun, TransferJob};
use crate::route::{GroupHandle, OnFullDisk, OpContext, propose_leading};
use crate::storage::state_machine::{PartitionMachine, QueueMachine};
use crate::trace;
use full_disk::FullDiskBudget;

/// Maximum number of concurrent steps on one broker, which bounds their memory and I/O.
const CONCURRENT_STEPS: usize = 2;

/// A group whose messages can be relocated.
pub(super) trait RelocationTarget: GroupHandle {
    fn store(machine: &Self::Machine) -> MessageStore<'_>;
    /// Returns the name of the queue or topic.
    fn destination(&self) -> &Name;
}

impl RelocationTarget for QueueHandle {
    fn store(machine: &QueueMachine) -> MessageStore<'_> {
        MessageStore::Queue(&machine.state)
    }

    fn destination(&self) -> &Name {
        &self.name
    }
}

impl RelocationTarget for PartitionHandle {
    fn store(machine: &PartitionMachine) -> MessageStore<'_> {
        MessageStore::Partition(&machine.state)
    }

    fn destination(&self) -> &Name {
        &self.topic
    }
}

/// The limits and metrics that the relocation jobs of one broker share.
pub(crate) struct Relocator {
    delay_ms: u64,
    steps: Semaphore,
    full_disk: Mutex<FullDiskBudget>,
    relocated_messages: Counter,
    relocated_bytes: Counter,
}

/// Candidates whose consumers still get time to finish them.
struct ScheduledPass {
    due_ms: Millis,
    candidates: Candidates,
}

/// The totals of the entries that one step has committed.
#[derive(Clone, Copy, Debug, Default)]
struct Copied {
    messages: u64,
    bytes: u64,
}

impl Relocator {
    pub(crate) fn new(delay_seconds: u64, registry: &Registry) -> Self {
        Self {
            delay_ms: delay_seconds * 1_000,
            steps: Semaphore::new(CONCURRENT_STEPS),
            full_disk: Mutex::default(),
            relocated_messages: registry.counter(
                "messaging_quartet_relocated_messages",
                "Messages that this broker has appended again to release sparse log entries",
            ),
            relocated_bytes: registry.counter(
                "messaging_quartet_relocated_bytes",
                "Size of the log entries with which this broker has relocated messages",
            ),
        }
    }

    /// Starts the job of one group. It ends when the result is dropped.
    pub(super) fn spawn<H: RelocationTarget>(self: &Arc<Self>, ctx: &OpContext<H>) -> TransferJob {
        let job = ctx.node().jobs.register_for("relocation", ctx.handle.route().title());
        let relocator = Arc::clone(self);
        let scheduled = Arc::new(tokio::sync::Mutex::new(None));
        TransferJob::spawn(ctx, job, move |ctx, job| {
            let relocator = Arc::clone(&relocator);
            let scheduled = Arc::clone(&scheduled);
            async move {
                let mut scheduled = scheduled.lock().await;
                relocator.advance(&ctx, &job, &mut scheduled).await
            }
        })
    }

    /// Runs the scheduled pass if it is due, and schedules the next one if the group is sparse.
    async fn advance<H: RelocationTarget>(
        &self,
        ctx: &OpContext<H>,
        job: &Job,
        scheduled: &mut Option<ScheduledPass>,
    ) -> Result<NextRun, MessageError> {
        let now = ctx.node().now_ms();
        if let Some(due) = scheduled.take_if(|pass| pass.due_ms <= now)
            && ctx.node().supports(Feature::Relocation).await
        {
            self.run_pass(ctx, job, due.candidates.into_pass()).await?;
        }
        if scheduled.is_none() {
            let capture = |machine: &mut H::Machine| {
                let store = H::store(machine);
                store.is_sparse().then(|| Candidates::of(store))
            };
            let candidates = ctx.group.local(capture).await?;
            let due_ms = ctx.node().now_ms().saturating_add(self.delay_ms);
            *scheduled = candidates.map(|candidates| ScheduledPass { due_ms, candidates });
        }
        Ok(NextRun::Due(scheduled.as_ref().map(|pass| pass.due_ms)))
    }

    async fn run_pass<H: RelocationTarget>(
        &self,
        ctx: &OpContext<H>,
        job: &Job,
        mut pass: Pass,
    ) -> Result<(), MessageError> {
        while !pass.is_done() {
            let _permit = self.steps.acquire().await.expect("the semaphore is never closed");
            let log = ctx.node().groups.wal().stats();
            let space = self.full_disk.lock().disk_space(log.disk_full, log.disk_bytes);
            let Some(space) = space else { return Ok(()) };
            let _excludes_purges = ctx.handle.route().relocation_lock.lock().await;
            let plan = move |machine: &mut H::Machine| {
                let relocations = pass.next_step(H::store(machine), space);
                (pass, relocations)
            };
            // The closure runs where the state machine lives, so it takes the pass and returns it.
            let (advanced_pass, relocations) = ctx.group.local(plan).await?;
            pass = advanced_pass;
            if !relocations.is_empty() {
                self.run_step(ctx, relocations, space).await?;
            }
            job.progress();
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn run_step<H: RelocationTarget>(
        &self,
        ctx: &OpContext<H>,
        relocations: Vec<Relocation>,
        space: DiskSpace,
    ) -> Result<(), MessageError> {
        let mut span = OperationSpan::start(trace::relocate(ctx.handle.destination()));
        let result = span.instrument(copy_and_propose(ctx, relocations, space)).await;
        if let Ok(copied) = &result {
            self.relocated_messages.add(copied.messages);
            self.relocated_bytes.add(copied.bytes);
            self.count_copy(copied.bytes);
            trace::relocated(&mut span, copied.messages, copied.bytes);
        }
        trace::finish(span, &result);
        result.map(drop)
    }

    /// Returns the bytes that the leaders on this broker may still copy, if its disk is full.
    pub(super) fn full_disk_allowance(&self, node: &Node) -> Option<u64> {
        let log = node.groups.wal().stats();
        self.full_disk.lock().allowance(log.disk_full, log.disk_bytes)
    }

    /// Subtracts a committed copy from that allowance.
    pub(super) fn count_copy(&self, bytes: u64) {
        self.full_disk.lock().count(bytes);
    }
}

/// Builds the entries of one step, and commits them together.
async fn copy_and_propose<H: RelocationTarget>(
    ctx: &OpContext<H>,
    relocations: Vec<Relocation>,
    space: DiskSpace,
) -> Result<Copied, MessageError> {
    let term = ctx.term()?;
    let on_full_disk =
        if space == DiskSpace::Full { OnFullDisk::Allow } else { OnFullDisk::Reject };
    let mut proposals = Vec::new();
    for mut relocation in relocations {
        for sources in relocation.sources() {
            for_each_entry(&ctx.group, sources, |index, payload| relocation.copy(index, payload))
                .await?;
        }
        let messages = relocation.copied_messages() as u64;
        let Some(payload) = relocation.finish(ctx.node().now_ms()) else { continue };
        let copied = Copied { messages, bytes: payload.len() as u64 };
        proposals.push(async move {
            let proposed = propose_leading(&ctx.group, term, payload, on_full_disk).await;
            proposed.map(|_reply| copied).map_err(LogError::from)
        });
    }
    let mut total = Copied::default();
    for proposed in join_all(proposals).await {
        match proposed {
            Ok(copied) => {
                total.messages += copied.messages;
                total.bytes += copied.bytes;
            }
            // The messages fill a whole entry, and stay where they are.
            Err(LogError::TooLarge { .. }) => (),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(total)
}
