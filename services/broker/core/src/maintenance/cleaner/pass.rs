//! Runs one pass of the cleaner: reads the entries of each step, filters them on a blocking thread, and
//! proposes the results.

use bytes::Bytes;
use chassis::jobs::Job;
use erased::join_all;
use messaging::cleaner::{Pass, PassOptions, Policy, Rewritten, Step, StepError};
use messaging::partition::PartitionReply;

use super::Cleaner;
use super::memory::ChargedPass;
use super::metrics::PassTotals;
use super::records::StoredRecords;
use crate::directory::PartitionHandle;
use crate::error::LogError;
use crate::maintenance::entries::for_each_entry;
use crate::route::{OnFullDisk, OpContext, propose_leading};
use crate::storage::state_machine::PartitionMachine;

/// Maximum number of attempts at one step. Retention can overtake a step, and its last span can grow.
const MAX_ATTEMPTS: u32 = 10;

/// The outcome of a pass.
#[derive(Clone, Copy, Debug)]
pub(super) enum PassEnd {
    Complete,
    /// A full disk has kept the pass from removing all superseded records.
    Partial {
        resume_at: Option<u64>,
    },
    SettingsChanged,
}

/// The I/O of one pass.
pub(super) struct PassRunner<'a> {
    cleaner: &'a Cleaner,
    ctx: &'a OpContext<PartitionHandle>,
    job: &'a Job,
    pub(super) totals: PassTotals,
}

impl<'a> PassRunner<'a> {
    pub(super) fn new(
        cleaner: &'a Cleaner,
        ctx: &'a OpContext<PartitionHandle>,
        job: &'a Job,
    ) -> Self {
        Self { cleaner, ctx, job, totals: PassTotals::default() }
    }

    pub(super) async fn run(
        &mut self,
        policy: Policy,
        options: PassOptions,
    ) -> Result<PassEnd, LogError> {
        let ctx = self.ctx;
        let now = ctx.node().now_ms();
        let plan =
            move |machine: &mut PartitionMachine| Pass::new(&machine.state, policy, now, options);
        let pass = ctx.group.local(plan).await?;
        let mut charged = ChargedPass::new(pass, self.cleaner.budget.charge());
        let mut attempts = 0;
        while let Some(offsets) = charged.pass.remaining() {
            attempts += 1;
            // A purge states the size of a part of a span, which must not change meanwhile.
            let _excludes_purges = ctx.handle.route.relocation_lock.lock().await;
            let locate =
                move |machine: &mut PartitionMachine| Step::locate(&machine.state, offsets);
            let located = ctx.group.local(locate).await?;
            charged.charge_for(&located).await?;
            let step = self.read(located).await?;
            charged.charge_for(&step).await?;
            let allowance = self.cleaner.relocator.full_disk_allowance(ctx.node());
            let stamp = ctx.node().now_ms();
            let execute = move || {
                let outcome = charged.pass.execute::<StoredRecords>(step, stamp, allowance);
                (charged, outcome)
            };
            let executing = runtime::spawn_blocking("clean_partition", execute);
            let (advanced, outcome) = executing.await.map_err(|_| LogError::Stopped)?;
            charged = advanced;
            match outcome {
                Ok(rewritten) => {
                    if self.commit(rewritten, allowance.is_some()).await? {
                        attempts = 0;
                        self.job.progress();
                    } else {
                        charged.pass.repeat_step();
                    }
                }
                Err(StepError::SettingsChanged) => return Ok(PassEnd::SettingsChanged),
                Err(StepError::MissingEntries { .. }) if attempts < MAX_ATTEMPTS => (),
                Err(error) => {
                    let partition = ctx.handle.route.title();
                    tracing::error!(partition, %error, "cannot compact a partition");
                    return Err(LogError::Unreadable { source: None });
                }
            }
            if attempts >= MAX_ATTEMPTS {
                return Ok(PassEnd::Partial { resume_at: None });
            }
        }
        let Some(checkpoint) = charged.pass.checkpoint(ctx.node().now_ms()) else {
            return Ok(PassEnd::Partial { resume_at: charged.pass.resume_at() });
        };
        self.propose(checkpoint, OnFullDisk::Allow).await?;
        Ok(PassEnd::Complete)
    }

    async fn read(&self, mut step: Step) -> Result<Step, LogError> {
        for (position, sources) in step.sources().into_iter().enumerate() {
            let add = |index, payload: &Bytes| step.add_entry(position, index, payload);
            for_each_entry(&self.ctx.group, sources, add).await?;
        }
        Ok(step)
    }

    /// Commits the entries of one step together. Returns false if one of them was outdated.
    async fn commit(&mut self, rewritten: Vec<Rewritten>, is_full: bool) -> Result<bool, LogError> {
        let on_full_disk = if is_full { OnFullDisk::Allow } else { OnFullDisk::Reject };
        let mut proposals = Vec::new();
        for entry in &rewritten {
            proposals.push(self.propose(entry.payload.clone(), on_full_disk));
        }
        let outcomes = join_all(proposals).await;
        let mut is_current = true;
        for (entry, outcome) in rewritten.iter().zip(outcomes) {
            if outcome? {
                self.count(entry);
            } else {
                is_current = false;
            }
        }
        Ok(is_current)
    }

    /// Returns false if the entry was outdated.
    async fn propose(&self, payload: Bytes, on_full_disk: OnFullDisk) -> Result<bool, LogError> {
        let reply =
            propose_leading(&self.ctx.group, self.ctx.term()?, payload, on_full_disk).await?;
        // Ordered messages may have waited behind the removed ones.
        self.ctx.handle.route.wake();
        Ok(reply == PartitionReply::Done)
    }

    fn count(&mut self, entry: &Rewritten) {
        let written_bytes = entry.payload.len() as u64;
        self.totals.removed_messages += entry.removed_messages;
        self.totals.removed_bytes += entry.removed_bytes;
        self.totals.written_bytes += written_bytes;
        let Cleaner { metrics, relocator, .. } = self.cleaner;
        metrics.removed_messages.add(entry.removed_messages);
        metrics.removed_bytes.add(entry.removed_bytes);
        metrics.written_bytes.add(written_bytes);
        relocator.count_copy(written_bytes);
    }
}
