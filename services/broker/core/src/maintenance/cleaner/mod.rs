//! The leader's job that runs the [cleaner](messaging::cleaner) of a compacted partition.
//!
//! A broker runs at most two passes at a time, which bounds their memory: one with a large key map, and
//! one with a small map, so that small partitions never wait for a large one. Both count against the
//! [memory budget](memory).

mod memory;
mod metrics;
mod pass;
mod records;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use chassis::Context;
use chassis::budget::Budget;
use chassis::jobs::Job;
use chassis::operation_span::OperationSpan;
use messaging::cleaner::{Backlog, PassOptions, Policy};
use tokio::sync::{Mutex, MutexGuard};

use super::Relocator;
use crate::catalog::segments::waits_for_segments;
use crate::config::Settings;
use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::replicas::{NextRun, TransferJob};
use crate::route::OpContext;
use crate::storage::state_machine::PartitionMachine;
use crate::storage_limits::StorageLimiter;
use crate::trace;
use metrics::{CleanerMetrics, DirtyBytes};
use pass::{PassEnd, PassRunner};

/// Maximum number of keys that one pass maps. They fill a table of 34 MiB. A memory budget below the
/// default lowers it.
const MAX_MAPPED_KEYS: usize = 1_835_008;
/// The same for a pass over a small partition, in 2.1 MiB.
const MAX_SMALL_MAPPED_KEYS: usize = 114_688;
/// Maximum size of a small partition.
const MAX_SMALL_BYTES: u64 = 16 << 20;
/// Minimum time between two passes over one partition.
const PAUSE: Duration = Duration::from_millis(500);
/// The same after a pass that has failed, or that a full disk has kept from finishing.
const LONG_PAUSE: Duration = Duration::from_secs(10);
/// Interval at which a job that waits for another partition's pass reports that it is not stalled.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The limits and metrics that the cleaning jobs of one broker share.
pub(crate) struct Cleaner {
    large_pass: Mutex<()>,
    small_pass: Mutex<()>,
    budget: Budget,
    /// The capacity of the large key map.
    max_mapped_keys: usize,
    /// Has the budget for copies on a full disk.
    pub(crate) relocator: Arc<Relocator>,
    storage_limiter: Arc<StorageLimiter>,
    metrics: CleanerMetrics,
}

/// The state of one partition's job between two runs.
struct JobState {
    /// The time to wait before the next run.
    pause: Option<Duration>,
    /// See [`PassOptions::resume_at`].
    resume_at: Option<u64>,
    dirty_bytes: DirtyBytes,
}

impl Cleaner {
    pub(crate) fn new(
        relocator: Arc<Relocator>,
        storage_limiter: Arc<StorageLimiter>,
        context: &Context<Settings>,
    ) -> Self {
        let affordable_keys =
            memory::affordable_keys(context.config.base.limits.max_buffered_bytes);
        Self {
            large_pass: Mutex::default(),
            small_pass: Mutex::default(),
            budget: context.budget().clone(),
            max_mapped_keys: affordable_keys.clamp(MAX_SMALL_MAPPED_KEYS, MAX_MAPPED_KEYS),
            relocator,
            storage_limiter,
            metrics: CleanerMetrics::new(&context.metrics),
        }
    }

    /// Starts the job of one partition. It ends when the result is dropped.
    pub(super) fn spawn(self: &Arc<Self>, ctx: &OpContext<PartitionHandle>) -> TransferJob {
        let job = ctx.node().jobs.register_for("cleaner", ctx.handle.route.title());
        let cleaner = Arc::clone(self);
        let state =
            JobState { pause: None, resume_at: None, dirty_bytes: self.metrics.dirty_bytes() };
        let state = Arc::new(Mutex::new(state));
        TransferJob::spawn(ctx, job, move |ctx, job| {
            let cleaner = Arc::clone(&cleaner);
            let state = Arc::clone(&state);
            async move {
                let mut state = state.lock().await;
                cleaner.advance(&ctx, &job, &mut state).await
            }
        })
    }

    /// Runs a pass if one is due.
    async fn advance(
        &self,
        ctx: &OpContext<PartitionHandle>,
        job: &Job,
        state: &mut JobState,
    ) -> Result<NextRun, MessageError> {
        if let Some(pause) = state.pause.take() {
            tokio::time::sleep(pause).await;
        }
        let Some(mut policy) = policy(ctx) else { return Ok(NextRun::Due(None)) };
        policy.dirty_partitions = self.metrics.dirty_partitions();
        let now = ctx.node().now_ms();
        let measure = move |machine: &mut PartitionMachine| {
            let is_configured = machine.state.version() == policy.version;
            is_configured.then(|| Backlog::of(&machine.state, &policy, now))
        };
        // The leader task wakes this job when the partition has the catalog's settings.
        let Some(backlog) = ctx.group.local(measure).await? else { return Ok(NextRun::Due(None)) };
        state.dirty_bytes.set(backlog.dirty_bytes);
        let is_due = backlog.due_ms.is_some_and(|due_ms| due_ms <= now);
        let is_possible = backlog.urgent_ms.is_some_and(|urgent_ms| urgent_ms <= now);
        if !(is_due || is_possible && self.is_storage_short(ctx).await) {
            return Ok(NextRun::Due(backlog.next_check_ms));
        }
        let is_small = backlog.total_bytes <= MAX_SMALL_BYTES
            && backlog.dirty_messages <= MAX_SMALL_MAPPED_KEYS as u64;
        let (turn, max_keys) = if is_small {
            (&self.small_pass, MAX_SMALL_MAPPED_KEYS)
        } else {
            (&self.large_pass, self.max_mapped_keys)
        };
        let _turn = wait_for_turn(turn, job).await;
        let mut options = PassOptions::new(max_keys, rand::random());
        options.resume_at = state.resume_at.take();
        state.pause = Some(LONG_PAUSE);
        match self.run_pass(ctx, job, policy, options).await? {
            PassEnd::Complete | PassEnd::SettingsChanged => state.pause = Some(PAUSE),
            PassEnd::Partial { resume_at } => state.resume_at = resume_at,
        }
        Ok(NextRun::Now)
    }

    async fn run_pass(
        &self,
        ctx: &OpContext<PartitionHandle>,
        job: &Job,
        policy: Policy,
        options: PassOptions,
    ) -> Result<PassEnd, MessageError> {
        let mut span = OperationSpan::start(trace::clean(&ctx.handle.topic, ctx.handle.number));
        let mut runner = PassRunner::new(self, ctx, job);
        let result = span.instrument(Box::pin(runner.run(policy, options))).await;
        let result = result.map_err(MessageError::from);
        if matches!(result, Ok(PassEnd::Complete)) {
            self.metrics.passes.inc();
        }
        if let Some(span) = span.recorded() {
            span.set("quartet.cleaner.removed_messages", runner.totals.removed_messages);
            span.set("quartet.cleaner.removed_bytes", runner.totals.removed_bytes);
            span.set("quartet.cleaner.written_bytes", runner.totals.written_bytes);
        }
        trace::finish(span, &result);
        result
    }

    /// Returns true if writes to the topic are rejected until the cleaner, or something else, frees space.
    async fn is_storage_short(&self, ctx: &OpContext<PartitionHandle>) -> bool {
        ctx.node().groups.wal().stats().disk_full
            || self.storage_limiter.is_reached(ctx.handle.topic.as_str()).await
    }
}

/// Returns `None` if the topic is deleted or no longer compacted.
fn policy(ctx: &OpContext<PartitionHandle>) -> Option<Policy> {
    let directory = ctx.node().directory();
    let topic = ctx.handle.topic_in(&directory).filter(|topic| topic.entry.compacted)?;
    let mut policy = Policy::new(&topic.settings, topic.entry.version, ctx.node().skew().ms());
    if waits_for_segments(ctx.node(), &topic) {
        policy.delay_ms = Policy::segment_delay_ms(&topic.settings);
    }
    Some(policy)
}

async fn wait_for_turn<'a>(turn: &'a Mutex<()>, job: &Job) -> MutexGuard<'a, ()> {
    let mut locking = pin!(turn.lock());
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut locking).await {
            Ok(guard) => return guard,
            Err(_) => job.progress(),
        }
    }
}
