//! The write-ahead log, and its thread-safe handle [`Wal`].
//!
//! - Write path: `writer` (group commit), `admission`, `log`, `batch`, `direct_io`, `segments`.
//! - Execution: `threads`, or `tasks` in a simulation.
//! - Read path: `view`, `index`, `read`, `read_ahead`, `handles`.
//! - Background work: `housekeeping`, `index_file`, `rewrite`, `sweep`, `run_table`, `repair`.
//! - Startup: `recovery`, `durable_mark`, `loss_marker`, `newest_marker`, `source`.
//! - On-disk format: `format`, `checkpoint`, `cold`, `codec`.

mod tasks;
mod threads;
mod writer;

mod log;

mod admission;
mod segments;

mod housekeeping;
mod index_file;
mod repair;
mod rewrite;
mod run_table;
mod sweep;

mod recovery;

mod durable_mark;
mod loss_marker;
mod newest_marker;

mod handles;
mod read;
mod read_ahead;
mod view;

mod stats;

mod batch;
mod checkpoint;
mod codec;
mod cold;
mod direct_io;
mod format;
mod index;
mod source;

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use consensus::{Entry, GroupId, Index, Term};
use tokio::sync::watch;

pub use housekeeping::{Job, JobControl, JobDone};
pub use log::Log;
pub use newest_marker::WalFiles;
pub use recovery::Recovery;
pub use repair::{OfflineGroup, OfflineLog, RepairSession};
pub use stats::Stats;
pub use view::LogView;
pub use writer::DurableLsn;

use crate::config::Config;
use crate::error::{Fault, OpenError, ReadError, SubmitError, WriteError};
use crate::file_system::FileSystem;
use crate::types::{Durable, GroupState, IoToken, Write};
use admission::WriteClass;
use loss_marker::LossMarker;
use recovery::OnLoss;
use tasks::Tasks;
use threads::Threads;
use writer::{Shared, Writer};

/// A shared handle to the log. Dropping the last clone flushes the queue and unlocks the directory.
#[derive(Clone)]
pub struct Wal {
    open: Arc<OpenLog>,
}

struct OpenLog {
    shared: Arc<Shared>,
    loss: LossMarker,
    _workers: Workers,
}

#[expect(dead_code, reason = "the fields close the log when they are dropped")]
enum Workers {
    Threads(Threads),
    Tasks(Tasks),
}

impl Wal {
    /// Opens or creates the log in `dir`, locks the directory, and starts the writer and
    /// housekeeping threads. Blocks on the disk.
    ///
    /// The log opens even if some groups are corrupt: see [`Recovery::faulty`]. If it has
    /// [lost writes](Self::lost_writes), it is left unchanged and the error is
    /// [`OpenError::Corrupt`].
    pub fn open(
        file_system: Arc<dyn FileSystem>,
        dir: &Path,
        config: Config,
    ) -> Result<(Self, Recovery), OpenError> {
        Self::open_with(file_system, dir, config, OnLoss::Fail)
    }

    /// Like [`open`](Self::open), but a log that has lost writes opens in the newest state that is
    /// left, which may be empty. The caller must check [`lost_writes`](Self::lost_writes).
    pub fn open_for_repair(
        file_system: Arc<dyn FileSystem>,
        dir: &Path,
        config: Config,
    ) -> Result<(Self, Recovery), OpenError> {
        Self::open_with(file_system, dir, config, OnLoss::Record)
    }

    /// Returns the position from which synced writes are missing, because the newest segment was
    /// shortened, overwritten or deleted. Any group may lack acknowledged entries and votes, or be
    /// absent. The result survives restarts until [`clear_lost_writes`](Self::clear_lost_writes).
    #[must_use]
    pub fn lost_writes(&self) -> Option<Fault> {
        self.open.loss.get()
    }

    /// Records that the caller has durably repaired or accepted the loss. Blocks on the disk.
    pub fn clear_lost_writes(&self) -> std::io::Result<()> {
        self.open.loss.clear()
    }

    fn open_with(
        file_system: Arc<dyn FileSystem>,
        dir: &Path,
        config: Config,
        on_loss: OnLoss,
    ) -> Result<(Self, Recovery), OpenError> {
        let (mut log, recovery, loss) = Log::open_with(file_system, dir, config, on_loss)?;
        let shared = Arc::new(Shared::new(&mut log));
        let (writer, jobs) = Writer::new(log, Arc::clone(&shared));
        let workers = if let Some(host) = runtime::simulation::host() {
            let disk_delay = Arc::new(move || host.disk_delay());
            Workers::Tasks(Tasks::start(disk_delay, &shared, writer, jobs, dir))
        } else {
            let action = "start a thread for";
            let failed = |source| OpenError::Io { action, path: dir.to_owned(), source };
            Workers::Threads(Threads::start(&shared, writer, jobs, dir).map_err(failed)?)
        };
        Ok((Self { open: Arc::new(OpenLog { shared, loss, _workers: workers }) }, recovery))
    }

    /// Atomically queues writes and returns the token that [`durable`](Self::durable) reports once
    /// they are synced. Never waits for the disk. Readers see the writes when they are durable.
    pub fn submit(&self, mut writes: Vec<Write>) -> Result<IoToken, SubmitError> {
        self.open.shared.submit(&mut writes, WriteClass::Grow)
    }

    /// Like [`submit`](Self::submit), for space-reclaiming entries such as acks and deletes. They
    /// are accepted on a full disk while the reserve lasts, so keep them small.
    pub fn submit_freeing(&self, mut writes: Vec<Write>) -> Result<IoToken, SubmitError> {
        self.try_submit_freeing(&mut writes)
    }

    /// Like [`submit_freeing`](Self::submit_freeing), but leaves rejected writes to the caller for a
    /// retry. `writes` is empty if they are accepted.
    pub fn try_submit_freeing(&self, writes: &mut Vec<Write>) -> Result<IoToken, SubmitError> {
        self.open.shared.submit(writes, WriteClass::Free)
    }

    /// Checks that `bytes` of entries would be accepted now, for a caller that must know before it
    /// assigns their indexes. `freeing` selects the rule of
    /// [`submit_freeing`](Self::submit_freeing).
    pub fn room_for(&self, bytes: usize, freeing: bool) -> Result<(), SubmitError> {
        self.open.shared.room_for(bytes, freeing)
    }

    /// Subscribes to the durability watermark.
    #[must_use]
    pub fn durable(&self) -> watch::Receiver<Durable> {
        self.open.shared.durable.subscribe()
    }

    /// Waits until `token` is durable. Returns the error if the log has failed.
    pub async fn wait_durable(&self, token: IoToken) -> Result<(), Arc<WriteError>> {
        let mut durable = self.durable();
        let reached = durable.wait_for(|now| now.token >= token || now.failed.is_some()).await;
        reached.expect("this handle owns the sender").failed.clone().map_or(Ok(()), Err)
    }

    /// Returns a handle to the current log sequence number. It does not keep the log open.
    #[must_use]
    pub fn durable_lsn(&self) -> DurableLsn {
        self.open.shared.lsn.clone()
    }

    /// Subscribes to the failure of the log. Unlike [`durable`](Self::durable), it does not wake
    /// the receiver for every batch.
    #[must_use]
    pub fn failure(&self) -> watch::Receiver<Option<Arc<WriteError>>> {
        self.open.shared.failure.subscribe()
    }

    /// Reads live entries starting at `from`, skipping compacted ones: up to `max_bytes` of
    /// payload, but at least one entry if any exists. Blocks on the disk on a tail cache miss.
    ///
    /// A corrupt entry is never returned; its group becomes faulty, unless a
    /// [`RepairSession`] repairs it.
    pub fn read(
        &self,
        group: GroupId,
        from: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        self.checked(self.open.shared.view.read(group, from, max_bytes))
    }

    /// Like [`read`](Self::read), but may return commands with an empty payload, which is then
    /// neither read nor verified. Use it to find the terms and the other kinds of entries.
    pub fn read_outline(
        &self,
        group: GroupId,
        from: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        self.checked(self.open.shared.view.read_outline(group, from, max_bytes))
    }

    /// Makes admission reject further writes to a group in which a read found corruption.
    fn checked(&self, read: Result<Vec<Entry>, ReadError>) -> Result<Vec<Entry>, ReadError> {
        if let Err(ReadError::Corrupt { group, file, offset }) = &read {
            let file = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            self.open.shared.mark(*group, Fault { file, offset: *offset });
        }
        read
    }

    /// Like [`read`](Self::read), restricted to the sorted, disjoint `ranges`. Missing entries are
    /// skipped.
    pub fn read_ranges(
        &self,
        group: GroupId,
        ranges: &[RangeInclusive<Index>],
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        self.checked(self.open.shared.view.read_ranges(group, ranges, max_bytes))
    }

    /// Like [`read`](Self::read), from the tail cache only. Returns `None` if the first entry is
    /// not cached.
    #[must_use]
    pub fn cached(&self, group: GroupId, from: Index, max_bytes: usize) -> Option<Vec<Entry>> {
        self.open.shared.view.cached(group, from, max_bytes)
    }

    /// Returns the durable state of a group.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<GroupState> {
        self.open.shared.view.group(group)
    }

    /// Returns [`GroupState::filling`] without copying the rest of the state.
    #[must_use]
    pub fn is_filling(&self, group: GroupId) -> bool {
        self.open.shared.view.is_filling(group)
    }

    /// Returns all groups, sorted.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.open.shared.view.groups()
    }

    /// The term of a live entry, or of the one before the first. Never touches the disk.
    #[must_use]
    pub fn term(&self, group: GroupId, index: Index) -> Option<Term> {
        self.open.shared.view.term(group, index)
    }

    /// Returns the parts of `wanted` that are not in the log, as sorted, disjoint ranges. For an
    /// unknown group, that is all of them. Never touches the disk.
    #[must_use]
    pub fn missing(
        &self,
        group: GroupId,
        wanted: &[RangeInclusive<Index>],
    ) -> Vec<RangeInclusive<Index>> {
        self.open.shared.view.missing(group, wanted)
    }

    /// Estimates the bytes of the entries that a compaction up to `through` would drop, if it keeps
    /// `keep`. Never touches the disk.
    #[must_use]
    pub fn compactable_bytes(
        &self,
        group: GroupId,
        through: Index,
        keep: &[RangeInclusive<Index>],
    ) -> u64 {
        self.open.shared.view.compactable_bytes(group, through, keep)
    }

    /// Estimates the size of a group's live entries after index `after`, including their record
    /// headers. Never touches the disk.
    #[must_use]
    pub fn bytes_after(&self, group: GroupId, after: Index) -> u64 {
        self.open.shared.view.bytes_after(group, after)
    }

    /// Returns the groups whose uncompacted entries pin the oldest `segments` segments, oldest
    /// segment first. Snapshotting them releases those segments. O(groups); never touches the disk.
    #[must_use]
    pub fn pinning(&self, segments: usize) -> Vec<GroupId> {
        self.open.shared.view.pinning(segments)
    }

    /// Deletes, in the background, recycled segments that the log does not need to accept writes.
    /// Call it when other files on the same disk need the space.
    pub fn shrink(&self) {
        self.open.shared.shrink_to(housekeeping::SPARES);
    }

    /// Like [`shrink`](Self::shrink), but keeps only the spare that space-reclaiming writes need.
    /// Set [`keep_free`](Self::keep_free) first, or the log allocates the other one again.
    pub fn shrink_to_reserve(&self) {
        self.open.shared.shrink_to(1);
    }

    /// Leaves `bytes` of the real file system to other files: the log reports a full disk instead of
    /// taking that space for a second spare segment.
    pub fn keep_free(&self, bytes: u64) {
        self.open.shared.keep_free(bytes);
    }

    /// Allows or forbids new run tables, which keep the checkpoints of a log with many groups small.
    /// They are forbidden until this call, because releases up to 0.2.0 reject a log that has one.
    pub fn allow_run_tables(&self, is_allowed: bool) {
        self.open.shared.allow_run_tables(is_allowed);
    }

    /// Counters and sizes, as of the last batch. It takes time in proportion to the number of segments.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.open.shared.stats()
    }
}
