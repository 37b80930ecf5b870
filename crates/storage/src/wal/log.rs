//! The single-threaded core of the log: staging, flushing and confirming batches.
//!
//! Its owner calls:
//!
//! 1. [`Log::stage`] for each submit, which encodes it into the batch buffer without I/O;
//! 2. [`Log::flush`], which makes the batch durable with one write and one fsync, and then visible;
//! 3. [`Log::next_job`], runs the job on any thread, and passes the result to [`Log::finish_job`];
//!    while a job runs, [`Log::replenish_spares`] after each flush;
//! 4. [`Log::confirm`] when the log is idle, and before shutdown;
//! 5. [`Log::start_sweep`] periodically.
//!
//! The owner is the writer of [`Wal`](super::Wal), or a test.
//!
//! **Invariant:** a write is neither visible to readers nor reported as durable before its fsync.
//!
//! **Invariant:** after a failed write or fsync, no further write is accepted.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus::{Entry, GroupId};

use super::admission::{Admission, WriteClass, encoded_len};
use super::batch::BatchBuffer;
use super::checkpoint::encode_op;
use super::direct_io::BlockWriter;
use super::format::{RECORD_HEADER, RecordHeader};
use super::handles::HandleCache;
use super::housekeeping::Housekeeping;
use super::index::ranges::Ranges;
use super::index::state::{EntryLocation, Op};
use super::segments::ActiveSegment;
use super::stats::Stats;
use super::view::LogView;
use crate::config::Config;
use crate::error::{SubmitError, WriteError};
use crate::file_system::{FileSystem, Lock};
use crate::mutants::{self, Mutant};
use crate::types::{IoToken, Write};

/// A write-ahead log with one owner.
pub struct Log {
    pub(crate) file_system: Arc<dyn FileSystem>,
    pub(crate) dir: PathBuf,
    pub(crate) handles: Arc<HandleCache>,
    pub(crate) config: Config,
    pub(crate) view: LogView,
    pub(crate) admission: Admission,
    pub(crate) active: ActiveSegment,
    pub(crate) batch: BatchBuffer,
    pub(crate) blocks: BlockWriter,
    /// The index updates to apply once the batch is durable.
    pub(crate) pending: Vec<Pending>,
    pub(crate) staged: IoToken,
    pub(crate) durable: IoToken,
    pub(crate) failed: Option<Arc<WriteError>>,
    /// Nothing has been written since the last [`confirm`](Log::confirm).
    pub(crate) confirmed: bool,
    pub(crate) housekeeping: Housekeeping,
    pub(crate) stats: Stats,
    /// The last field, so that it is dropped last.
    pub(crate) _lock: Box<dyn Lock>,
}

/// The effect of a staged write; `at` is its offset in the batch.
pub(crate) enum Pending {
    Append { group: GroupId, at: u32, entries: Vec<Entry> },
    Op(Op),
}

impl Log {
    /// Returns a read handle that can be used on any thread.
    #[must_use]
    pub fn view(&self) -> LogView {
        self.view.clone()
    }

    /// Bytes in the batch so far.
    #[must_use]
    pub fn staged_bytes(&self) -> usize {
        self.batch.len()
    }

    /// Returns the error that stopped the log, if any.
    #[must_use]
    pub fn failure(&self) -> Option<Arc<WriteError>> {
        self.failed.clone()
    }

    /// Adds writes to the batch, all or none. They take effect with the next flush.
    pub fn stage(&mut self, writes: Vec<Write>) -> Result<IoToken, SubmitError> {
        self.stage_for(WriteClass::of(&writes, WriteClass::Grow), writes)
    }

    /// Like [`stage`](Self::stage), for space-reclaiming entries.
    pub fn stage_freeing(&mut self, writes: Vec<Write>) -> Result<IoToken, SubmitError> {
        self.stage_for(WriteClass::of(&writes, WriteClass::Free), writes)
    }

    fn stage_for(&mut self, class: WriteClass, writes: Vec<Write>) -> Result<IoToken, SubmitError> {
        if self.failed.is_some() {
            return Err(SubmitError::Failed);
        }
        let bytes = encoded_len(&writes);
        let max = self.config.queue_bytes;
        if bytes > max {
            return Err(SubmitError::TooLarge { bytes, max });
        }
        if self.batch.len() + bytes > max + self.config.batch_bytes {
            return Err(SubmitError::QueueFull);
        }
        self.space_for(class)?;
        self.admission.admit(&writes)?;
        Ok(self.stage_admitted(writes))
    }

    /// Adds writes that passed the checks of [`stage`](Self::stage) elsewhere.
    pub(crate) fn stage_admitted(&mut self, writes: Vec<Write>) -> IoToken {
        for write in writes {
            match write {
                // The index of an entry tells a backfill from an append.
                Write::Append { group, entries } | Write::Refill { group, entries } => {
                    self.stage_entries(group, entries);
                }
                Write::HardState { group, hard_state } => {
                    self.stage_op(Op::HardState { group, hard_state });
                }
                Write::Truncate { group, from } => {
                    self.stage_op(Op::Truncate { group, from: from.0 });
                }
                Write::Compact { group, through, keep } => {
                    let keep = Ranges::from_indexes(&keep);
                    self.stage_op(Op::Compact { group, through: through.0, keep });
                }
                Write::Reset { group, next, term, keep, filling } => {
                    let keep = Ranges::from_indexes(&keep);
                    let next = next.0;
                    let term = term.0;
                    self.stage_op(Op::Reset { group, next, term, keep, filling });
                }
                Write::Filled { group } => self.stage_op(Op::Filled { group }),
                Write::Remove { group } => self.stage_op(Op::Remove { group }),
            }
        }
        self.staged = IoToken(self.staged.0 + 1);
        self.staged
    }

    fn stage_entries(&mut self, group: GroupId, entries: Vec<Entry>) {
        let at = u32::try_from(self.batch.len()).expect("a batch is smaller than a segment");
        for entry in &entries {
            let header = RecordHeader::entry(group.0, entry);
            self.batch.push(header, &entry.payload);
            self.stats.appended_bytes += entry.payload.len() as u64;
        }
        self.stats.appended_entries += entries.len() as u64;
        self.pending.push(Pending::Append { group, at, entries });
    }

    pub(crate) fn stage_op(&mut self, op: Op) {
        let (header, payload) = encode_op(&op);
        self.batch.push(header, &payload);
        self.pending.push(Pending::Op(op));
    }

    /// Makes everything staged durable with one write and one fsync, and then visible. Returns the
    /// newest durable token.
    pub fn flush(&mut self) -> Result<IoToken, Arc<WriteError>> {
        if let Some(failed) = &self.failed {
            return Err(Arc::clone(failed));
        }
        if !self.batch.is_empty() {
            let batch_start = self.write_batch().map_err(|error| self.fail(error))?;
            self.stats.batches += 1;
            self.stats.fsyncs += 1;
            self.publish(batch_start);
            self.confirmed = false;
        }
        self.durable = self.staged;
        Ok(self.durable)
    }

    /// Writes an empty batch after the last one, unless that was done. A successor proves that a
    /// batch was complete, so recovery can tell corruption in it from a torn write. Call it when
    /// the log is idle, and before shutdown.
    pub fn confirm(&mut self) -> Result<(), Arc<WriteError>> {
        if let Some(failed) = &self.failed {
            return Err(Arc::clone(failed));
        }
        if self.confirmed || !self.batch.is_empty() {
            return Ok(());
        }
        // If the segment is full, the next segment will serve as the successor.
        let fits = self.active.position.at + self.batch.len_on_disk() <= self.active.size;
        let skips_confirm = mutants::is(Mutant::NoConfirm);
        if fits && !skips_confirm {
            let batch_start = self.write_batch().map_err(|error| self.fail(error))?;
            self.publish(batch_start);
        }
        self.confirmed = true;
        Ok(())
    }

    /// Returns true if the last batch has a successor, or there is no batch.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.confirmed
    }

    /// Writes and syncs the batch. Returns its offset in the segment.
    fn write_batch(&mut self) -> Result<u64, WriteError> {
        if self.active.position.at + self.batch.len_on_disk() > self.active.size {
            self.rotate()?;
        }
        let from = self.active.position;
        let (bytes, next) = self.batch.finish(self.active.open.salt, from);
        let path = || self.dir.join(self.active.file_name());
        let failed = |action, source| WriteError { action, path: path(), source };
        self.blocks.write(&self.active, bytes).map_err(|error| failed("write", error))?;
        let mut synced = Ok(());
        if !mutants::is(Mutant::AckBeforeSync) {
            synced = self.active.open.file.sync_data();
        }
        if mutants::is(Mutant::RetriedSync) && synced.is_err() {
            synced = self.active.open.file.sync_data();
        }
        synced.map_err(|error| failed("sync", error))?;
        self.stats.written_bytes += bytes.len() as u64;
        self.active.position = next;
        Ok(from.at)
    }

    /// Makes the batch at offset `batch_start` visible to readers.
    fn publish(&mut self, batch_start: u64) {
        let segment = self.active.number;
        let view = self.view.clone();
        let mut state = view.state_mut();
        for pending in self.pending.drain(..) {
            match pending {
                Pending::Append { group, at, entries } => {
                    let mut at = batch_start + u64::from(at);
                    for entry in entries {
                        let bytes = (RECORD_HEADER + entry.payload.len()) as u64;
                        let term = entry.term.0;
                        let index = entry.index.0;
                        let location = EntryLocation { term, index, at, bytes };
                        state.add_entry(group, segment, location, Some(entry));
                        at += bytes;
                    }
                }
                Pending::Op(op) => {
                    if !matches!(op, Op::HardState { .. }) {
                        self.housekeeping.note_change();
                    }
                    if matches!(op, Op::Install(_))
                        && let Some((number, segment)) = self.housekeeping.pending_install.take()
                    {
                        state.segments.insert(number, segment);
                        self.housekeeping.tables.has_changed = true;
                    }
                    state.apply(op);
                }
            }
        }
        if let Some(active) = state.segments.get_mut(&segment) {
            active.end = self.active.position.at;
        }
        state.shrink_cache();
        drop(state);
        self.batch.clear(2 * self.config.batch_bytes);
    }

    /// Stops the log permanently after an I/O error.
    pub(crate) fn fail(&mut self, error: WriteError) -> Arc<WriteError> {
        tracing::error!(
            action = error.action,
            path = %error.path.display(),
            error = %error.source,
            "write-ahead log failed"
        );
        Arc::clone(self.failed.insert(Arc::new(error)))
    }

    /// Counters since the log was opened, and sizes now. `queue_bytes` and `last_fsync` are known
    /// only to [`Wal`](super::Wal).
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.counters().with_segments(&self.view.state())
    }

    /// The part of [`stats`](Self::stats) whose cost does not grow with the number of segments.
    pub(crate) fn counters(&self) -> Stats {
        Stats {
            queue_bytes: self.batch.len() as u64,
            disk_bytes: self.housekeeping.spare_bytes(),
            disk_full: self.space_for(WriteClass::Grow) == Err(SubmitError::DiskFull),
            ..self.stats.clone()
        }
    }

    /// The data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}
