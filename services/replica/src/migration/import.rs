//! The destination's side of one slot move.
//!
//! [`Migration`] decides the order of the steps, and the [`Importer`] performs their I/O:
//!
//! 1. Reconcile: read the source's table, since an earlier attempt may have taken the slots already.
//! 2. Copy the records and then their changes, while the source still accepts writes.
//! 3. Fence: the source pauses the writes to the slots, and reports its last position.
//! 4. Copy the remaining changes up to that position.
//! 5. Transfer: the source logs that it no longer owns the slots, if its fence still holds.
//! 6. Claim: this group logs that it owns them.
//!
//! After a failure, the outcome of the last request is unknown, so the import reconciles again. The
//! logged [`Checkpoint`] saves it from copying the same records twice.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chassis::copy_progress::{CopyHandle, CopyKind, CopySubject};
use client::http::Path;
use http::Method;
use replication::command::{Mutation, Record};
use replication::slots::{Arrival, Migration, MigrationStep, Table};
use replication::{Epoch, Position};
use resilience::retry::Repeat;

use super::checkpoint::{Checkpoint, PartialImport};
use super::error::{MoveError, Result};
use super::export::{
    EXPORT, ExportFrame, ExportRequest, SliceContinuation, SliceFrame, SliceRequest,
};
use super::export_stream::ExportStream;
use super::propose::{COMMAND_TIMEOUT, propose, propose_import};
use super::sweep::sweep;
use crate::driver::SlotCommand;
use crate::groups::rpc::{GroupError, GroupOp, GroupState};
use crate::groups::{Groups, Progress};
use crate::peer::copy::copied_bytes;
use crate::replica::ReplicaHandle;
use crate::view::View;
use crate::write::WriteError;

/// Delay before a failed step is retried.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum backoff between fences. Writes proceed during it.
const MAX_FENCE_DELAY: Duration = Duration::from_secs(10);
/// The backoff doubles with each fence up to this count, which keeps it from overflowing.
const MAX_COUNTED_FENCES: u32 = 16;
/// The source may fence writes once at most this many entries remain to be copied.
const FENCE_LAG_ENTRIES: u64 = 1_000;
/// The same limit in bytes. A larger rest might outlast the fence in every attempt.
const FENCE_LAG_BYTES: u64 = 2 * 1024 * 1024;
/// A round of changes that takes longer postpones the fence, because more writes have arrived during it.
const SLOW_ROUND: Duration = Duration::from_millis(500);
/// Limits those postponements, since the rounds do not get shorter on every link.
const MAX_SLOW_ROUNDS: u32 = 8;
/// Idle timeout of an export stream.
const EXPORT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// One import, for as long as this node is the primary of one epoch.
pub(super) struct Importer<'a> {
    replica: &'a ReplicaHandle,
    groups: &'a Groups,
    migration: Migration,
    /// The epoch in which this import runs. Another primary may change the records after it.
    epoch: Epoch,
    /// The import's entry among the copies that the node reports.
    copy_status: CopyHandle,
    /// Identifies the latest fence, so that the source transfers the slots only while that one holds.
    fence_token: u64,
    /// Number of fences that this import has raised.
    fence_count: u32,
    /// Start of the latest fence.
    fenced_at: Option<Instant>,
    /// The source position up to which records are imported.
    imported_through: Option<Position>,
    progress: Progress,
}

impl<'a> Importer<'a> {
    pub(super) fn start(replica: &'a ReplicaHandle, groups: &'a Groups, arrival: Arrival) -> Self {
        tracing::info!(from = arrival.from, slots = %arrival.slots, "slot import started");
        let subject = CopySubject::Named(format!("slots {}", arrival.slots));
        let copy_status = replica.shared.copies.start(CopyKind::SlotMove, subject);
        copy_status.set_source(format_args!("group {}", arrival.from));
        let progress = Progress { id: arrival.id, ..Progress::default() };
        Self {
            replica,
            groups,
            migration: Migration::new(groups.me().to_owned(), arrival),
            epoch: replica.view().epoch,
            copy_status,
            fence_token: 0,
            fence_count: 0,
            fenced_at: None,
            imported_through: None,
            progress,
        }
    }

    pub(super) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Runs the next step and reports its outcome. After a failure, it waits before it returns.
    pub(super) async fn advance(&mut self) {
        match self.step().await {
            Ok(()) => self.progress.problem = None,
            Err(error) => {
                tracing::info!(%error, "slot import failed; retrying");
                self.progress.problem = Some(error.to_string());
                self.copy_status.fail(&error);
                self.migration.failed();
                self.publish_progress();
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        self.publish_progress();
    }

    pub(super) fn finish(self) {
        self.copy_status.finish();
        self.groups.set_progress(None);
    }

    fn publish_progress(&self) {
        self.groups.set_progress(Some(self.progress.clone()));
    }

    async fn step(&mut self) -> Result<()> {
        match self.migration.next().clone() {
            MigrationStep::Settle => self.reconcile().await,
            MigrationStep::Copy { through } => self.catch_up(through).await,
            MigrationStep::Fence => self.fence_source().await,
            MigrationStep::Give => self.request_transfer().await,
            MigrationStep::Claim { table, at } => self.claim(table, at).await,
            MigrationStep::Abandon => self.abandon().await,
        }
    }

    async fn request_source(&self, operation: GroupOp) -> Result<GroupState> {
        let source_group = &self.migration.arrival().from;
        Ok(self.replica.request_group(source_group, operation).await?)
    }

    async fn reconcile(&mut self) -> Result<()> {
        let source = self.request_source(GroupOp::Reconcile).await?;
        let own_table = self.replica.view().slots.as_deref().cloned().unwrap_or_default();
        self.migration.settled(source.table, &own_table, source.at);
        Ok(())
    }

    /// `fence_position` is `None` while the source still accepts writes.
    async fn catch_up(&mut self, fence_position: Option<Position>) -> Result<()> {
        let has_lost_fence = fence_position.is_none() && self.fence_count > 0;
        if has_lost_fence {
            // Back off, so that a slow destination does not pause writes constantly.
            let pause = RETRY_DELAY * 2_u32.saturating_pow(self.fence_count);
            tokio::time::sleep(pause.min(MAX_FENCE_DELAY)).await;
        }
        let imported_through = self.copy(fence_position).await?;
        self.migration.copied(imported_through);
        Ok(())
    }

    async fn fence_source(&mut self) -> Result<()> {
        self.fence_token = rand::random();
        self.fence_count = (self.fence_count + 1).min(MAX_COUNTED_FENCES);
        self.fenced_at = Some(self.replica.shared.clock.now());
        let slots = self.migration.arrival().slots;
        let source = self.request_source(GroupOp::Fence { token: self.fence_token, slots }).await?;
        self.migration.fenced(source.at);
        Ok(())
    }

    async fn request_transfer(&mut self) -> Result<()> {
        let source = self.request_source(GroupOp::Transfer { token: self.fence_token }).await?;
        self.migration.given(source.table, source.at);
        Ok(())
    }

    /// Takes the ownership that the source's table, as of its position `at`, has released.
    async fn claim(&self, source_table: Box<Table>, at: Position) -> Result<()> {
        let Arrival { id, from, slots, .. } = self.migration.arrival();
        propose(self.replica, SlotCommand::Claim { id: *id, table: source_table, at }).await?;
        let metrics = self.groups.metrics();
        if let Some(fenced_at) = self.fenced_at {
            let pause = self.replica.shared.clock.now() - fenced_at;
            metrics.pause.observe_for(pause.as_secs_f64(), None);
        }
        metrics.moves.with(&["ok"]).inc();
        tracing::info!(from, %slots, records = self.progress.records, "slot import finished");
        self.wait_until_ended(*id).await;
        Ok(())
    }

    async fn abandon(&self) -> Result<()> {
        let Arrival { id, from, slots, .. } = self.migration.arrival();
        propose(self.replica, SlotCommand::Abandon { id: *id }).await?;
        self.groups.metrics().moves.with(&["abandoned"]).inc();
        tracing::info!(from, %slots, "slot import abandoned");
        self.wait_until_ended(*id).await;
        Ok(())
    }

    /// Waits until the view shows that the move has ended, so that its last step is not repeated.
    async fn wait_until_ended(&self, id: u64) {
        let mut views = self.replica.shared.view.clone();
        let is_over = |view: &Arc<View>| {
            let Some(table) = &view.slots else { return true };
            table.arrivals().iter().all(|arrival| arrival.id != id)
        };
        let _ = tokio::time::timeout(COMMAND_TIMEOUT, views.wait_for(is_over)).await;
    }

    /// Copies changes up to `through` or, without it, until few remain.
    async fn copy(&mut self, through: Option<Position>) -> Result<Position> {
        let mut imported_through = match self.imported_through {
            Some(imported_through) => imported_through,
            None => self.copy_records().await?,
        };
        let clock = &self.replica.shared.clock;
        let mut slow_rounds = 0;
        loop {
            let started = clock.now();
            let changes = self.fetch_changes(imported_through).await?;
            let has_records = !changes.records.is_empty();
            let at = changes.at;
            let is_caught_up = match through {
                Some(through) => at.index >= through.index,
                None => changes.allow_short_fence(imported_through),
            };
            // The next request releases the source's log up to `at`, so a restart must resume there.
            if is_caught_up || at != imported_through {
                self.store(changes.records, &Checkpoint::Complete(at)).await?;
            }
            imported_through = at;
            self.imported_through = Some(imported_through);
            if is_caught_up {
                let is_slow = has_records && clock.now() - started > SLOW_ROUND;
                if through.is_some() || !is_slow || slow_rounds == MAX_SLOW_ROUNDS {
                    return Ok(imported_through);
                }
                slow_rounds += 1;
            }
            self.check_not_cancelled()?;
        }
    }

    async fn fetch_changes(&mut self, after: Position) -> Result<Changes> {
        match self.export(Some(after), None).await?.next().await? {
            ExportFrame::Through { records, at, left } => {
                Ok(Changes { records, at, entries_left: left })
            }
            _ => Err(self.restart().await),
        }
    }

    /// Resets the stored progress, and returns the error that ends this attempt.
    async fn restart(&mut self) -> MoveError {
        self.imported_through = None;
        match self.store(Vec::new(), &Checkpoint::Empty).await {
            Ok(()) => MoveError::Restart,
            Err(error) => error,
        }
    }

    fn check_not_cancelled(&self) -> Result<()> {
        let id = self.migration.arrival().id;
        let view = self.replica.view();
        let arrivals = view.slots.as_ref().map(|table| table.arrivals()).unwrap_or_default();
        let is_active = arrivals.iter().any(|arrival| arrival.id == id && !arrival.unwanted);
        if is_active { Ok(()) } else { Err(MoveError::Cancelled) }
    }

    /// Copies the records that earlier attempts have not. Returns the source position after which the
    /// changes remain to be copied.
    async fn copy_records(&mut self) -> Result<Position> {
        let Arrival { id, slots, .. } = self.migration.arrival().clone();
        let mut checkpoint = Checkpoint::read(&self.replica.view(), id);
        loop {
            checkpoint = match checkpoint {
                Checkpoint::Empty => {
                    self.progress.records = 0;
                    self.copy_status.restart();
                    // No checkpoint may describe the records that the sweep deletes.
                    self.store(Vec::new(), &Checkpoint::Empty).await?;
                    sweep(self.replica, &slots, Some(id)).await?;
                    self.copy_slice(None).await?
                }
                Checkpoint::Partial(partial) => self.copy_slice(Some(partial)).await?,
                Checkpoint::Complete(at) => return Ok(at),
            };
        }
    }

    /// Copies the next slice, and then the changes up to its position, so that the source can compact
    /// its log.
    async fn copy_slice(&mut self, mut partial: Option<PartialImport>) -> Result<Checkpoint> {
        let slice = partial.as_ref().map_or_else(SliceRequest::default, |partial| SliceRequest {
            after_key: partial.last_key.clone(),
            not_before: partial.changes_through,
        });
        let mut stream = self.export(None, Some(slice)).await?;
        loop {
            self.check_not_cancelled()?;
            let frame = match stream.next().await? {
                ExportFrame::Slice(frame) => frame,
                // A source with release 0.2.0 sends all records from one snapshot.
                ExportFrame::Records(records) if partial.is_none() => {
                    self.store(records, &Checkpoint::Empty).await?;
                    continue;
                }
                ExportFrame::Through { records, at, .. } if partial.is_none() => {
                    self.store(records, &Checkpoint::Complete(at)).await?;
                    return Ok(Checkpoint::Complete(at));
                }
                _ => return Err(self.restart().await),
            };
            let SliceFrame { records, at, last_key, total_bytes, next } = frame;
            let changes_through = partial.as_ref().map_or(at, |partial| partial.changes_through);
            let bytes = partial.map_or(0, |partial| partial.bytes) + size_of_records(&records);
            let copied = PartialImport { last_key, changes_through, bytes };
            let checkpoint = match next {
                // The fence comes later than every slice, so the changes up to it cover them all.
                SliceContinuation::End => Checkpoint::Complete(changes_through),
                _ => Checkpoint::Partial(copied.clone()),
            };
            self.store(records, &checkpoint).await?;
            self.copy_status.set_bytes_left(total_bytes.saturating_sub(bytes));
            match next {
                SliceContinuation::Frame => partial = Some(copied),
                SliceContinuation::Slice => return self.update_partial(copied, at).await,
                SliceContinuation::End => return Ok(checkpoint),
            }
        }
    }

    /// Copies the changes up to `through` for the keys that have been copied.
    async fn update_partial(
        &mut self,
        mut partial: PartialImport,
        through: Position,
    ) -> Result<Checkpoint> {
        while partial.changes_through.index < through.index {
            self.check_not_cancelled()?;
            let Changes { mut records, at, .. } =
                self.fetch_changes(partial.changes_through).await?;
            // The later slices are at least as new as these changes.
            records.retain(|(key, _)| *key <= partial.last_key);
            partial.changes_through = at;
            self.store(records, &Checkpoint::Partial(partial.clone())).await?;
        }
        Ok(Checkpoint::Partial(partial))
    }

    /// Starts an export at the first node of the source group that can serve it. The response is
    /// [`ExportFrame::Broken`] only if no node can, because just one of them may have pinned its log.
    async fn export(
        &self,
        after: Option<Position>,
        slice: Option<SliceRequest>,
    ) -> Result<ExportStream> {
        let groups = self.groups;
        let Arrival { from, slots, .. } = self.migration.arrival();
        let group = groups.get(from).ok_or_else(|| GroupError::NoGroup(from.clone()))?;
        let request = ExportRequest { slots: *slots, after, slice };
        let mut cause = String::new();
        let mut broken = None;
        for client in groups.nodes(group) {
            let call = client.call(Method::POST, Path::encoded(EXPORT));
            let call = call.json(&request).timeout(EXPORT_IDLE_TIMEOUT);
            match call.repeat(Repeat::Unsafe).stream().await {
                Ok(body) => {
                    let stream = ExportStream::open(body.idle_timeout(EXPORT_IDLE_TIMEOUT)).await?;
                    if !stream.is_broken() {
                        return Ok(stream);
                    }
                    broken = Some(stream);
                }
                Err(error) => cause = error.to_string(),
            }
        }
        broken.ok_or_else(|| MoveError::Unreachable { group: from.clone(), cause })
    }

    /// Logs records together with the checkpoint that they reach.
    async fn store(&mut self, records: Vec<Mutation>, checkpoint: &Checkpoint) -> Result<()> {
        let Self { replica, groups, .. } = *self;
        let id = self.migration.arrival().id;
        let count = records.len() as u64;
        // Versions and expiry times arrive in the form that clients see, and each group stores its own.
        let skew = replica.shared.time.skew();
        let localized = |(key, record): Mutation| {
            let localized = record.map(|record| {
                let version = groups.tag().take(record.version);
                let expires_at_ms = record.expires_at_ms.map(|at| skew.to_service(at));
                Record { version, expires_at_ms, ..record }
            });
            (key, localized)
        };
        let mut records: Vec<_> = records.into_iter().map(localized).collect();
        let bytes = size_of_records(&records);
        records.push(checkpoint.to_mutation(id, self.epoch));
        if replica.view().epoch != self.epoch {
            return Err(WriteError::NoPrimary.into());
        }
        propose_import(replica, id, records).await?;
        // A frame without records advances the scan, which is progress too.
        self.copy_status.advance(bytes.max(1));
        self.progress.records += count;
        groups.metrics().records.add(count);
        self.publish_progress();
        Ok(())
    }
}

/// One response to a request for changes.
struct Changes {
    records: Vec<Mutation>,
    /// The source position that `records` reach.
    at: Position,
    /// Number of entries after `at`.
    entries_left: u64,
}

impl Changes {
    /// Returns whether the remaining entries can be copied during a fence, if they are as large as these
    /// changes, which start after `after`.
    fn allow_short_fence(&self, after: Position) -> bool {
        let entries = self.at.index.0.saturating_sub(after.index.0).max(1);
        let entry_bytes = size_of_records(&self.records) / entries;
        self.entries_left <= FENCE_LAG_ENTRIES && self.entries_left * entry_bytes <= FENCE_LAG_BYTES
    }
}

fn size_of_records(records: &[Mutation]) -> u64 {
    records.iter().map(|(key, record)| copied_bytes(key, record.as_ref())).sum()
}
