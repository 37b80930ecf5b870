//! Background jobs, off the write path: preallocating, recycling, indexing and rewriting
//! segments.
//!
//! The log issues one job at a time. Its owner runs the job, on any thread, and returns the result.
//! A job never touches the active segment. A rewrite can take seconds, so during one the owner
//! preallocates spares itself ([`Log::replenish_spares`]).
//!
//! **Invariant:** a segment is released only after the write that dropped its last entry is
//! durable.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use consensus::GroupId;
use tokio::sync::oneshot;

use super::admission::WriteClass;
use super::format::file_name;
use super::index::state::{RunTable, Segment};
use super::index_file::{Indexed, Indexing, index_name};
use super::log::Log;
use super::repair::Replacement;
use super::rewrite::{self, Rewrite, Rewritten};
use super::run_table::{Recording, TableSchedule};
use super::segments::{Spare, spare_name};
use super::sweep::Sweep;
use crate::error::{Fault, SubmitError, WriteError};
use crate::file_system::{File, FileSystem};
use crate::mutants::{self, Mutant};

/// Number of spare segments. One is reserved for space-reclaiming writes on a full disk.
pub(crate) const SPARES: usize = 2;
/// Chunk size for zero-filling, which bounds the time to cancel a job.
const ZEROS: usize = 1 << 20;

/// A buffer that is aligned for direct I/O.
#[repr(align(4096))]
struct Zeros([u8; ZEROS]);

static ZERO_BUFFER: Zeros = Zeros([0; ZEROS]);

/// The spare segments and the scheduling state of background jobs.
#[derive(Default)]
pub(crate) struct Housekeeping {
    spares: Vec<Spare>,
    next_number: u64,
    running: bool,
    /// True if the running job is a rewrite.
    is_rewriting: bool,
    /// True if the last allocation failed for lack of space.
    full: bool,
    /// True if an allocation may be attempted although the disk is full.
    pub(crate) retry: bool,
    /// A rewrite may be attempted although the disk is full.
    retry_rewrite: bool,
    /// Spares to delete because the owner of the log needs the space.
    surplus: Vec<Spare>,
    /// True if a segment may have become dead.
    dirty: bool,
    /// True if a segment may have become worth rewriting.
    mostly_dead: bool,
    dead: Vec<(u64, Segment)>,
    /// Corruption that a job found and that admission control must learn of.
    pub(crate) faults: Vec<(GroupId, Fault)>,
    /// A cold segment whose install record is not durable yet.
    pub(crate) pending_install: Option<(u64, Segment)>,
    /// The damaged segment to replace next.
    pub(crate) replacement: Option<Replacement>,
    /// The requester of the replacement in progress.
    replacing: Option<oneshot::Sender<()>>,
    pub(crate) tables: TableSchedule,
    pub(crate) sweep: Sweep,
}

impl Housekeeping {
    pub(crate) fn new(next_number: u64, spares: Vec<Spare>) -> Self {
        Self { spares, next_number, dirty: true, mostly_dead: true, ..Self::default() }
    }

    /// Schedules a check for garbage after entries were dropped or moved, or a segment was sealed.
    pub(crate) fn note_change(&mut self) {
        self.dirty = true;
        self.mostly_dead = true;
    }

    pub(crate) fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }

    pub(crate) fn take_spare(&mut self) -> Option<Spare> {
        self.spares.pop()
    }

    pub(crate) fn spare_bytes(&self) -> u64 {
        self.spares.iter().map(|spare| spare.size).sum()
    }

    /// Returns true if entries will soon be rejected because the spares are not ready. `left` is
    /// the free space of the active segment, of which `space` requires twice the queue capacity.
    pub(crate) fn is_short_of_spares(&self, left: u64, queue_bytes: u64) -> bool {
        self.spares.len() < SPARES && left < 2 * queue_bytes + queue_bytes / 2
    }

    /// Checks that the spares and `left` bytes in the active segment suffice for writes of this
    /// class.
    pub(crate) fn space(
        &self,
        left: u64,
        class: WriteClass,
        queue_bytes: u64,
    ) -> Result<(), SubmitError> {
        // Writes that are already queued or in flight must still fit.
        let has_headroom = left >= 2 * queue_bytes;
        let spares = self.spares.len();
        let class = if mutants::is(Mutant::NoReserve) { WriteClass::Control } else { class };
        let can_grow = spares >= SPARES || (has_headroom && (spares > 0 || !self.full));
        // Once the reserve is in use, most of it is left to compactions.
        let has_reserve = spares > 0 || left >= 3 * queue_bytes + queue_bytes / 2;
        let enough = match class {
            WriteClass::Grow => can_grow,
            WriteClass::Free => can_grow || (self.full && has_reserve),
            WriteClass::Control => has_headroom || spares > 0 || !self.full,
        };
        match (enough, self.full) {
            (true, _) => Ok(()),
            (false, true) => Err(SubmitError::DiskFull),
            (false, false) => Err(SubmitError::QueueFull),
        }
    }
}

/// Signals to a running [`Job`].
#[derive(Debug, Default)]
pub struct JobControl {
    /// The job must stop.
    pub(crate) cancel: AtomicBool,
    /// The log is about to wait for the job's segment.
    pub(crate) hurry: AtomicBool,
    /// Free space that a second spare must leave on the file system.
    pub(crate) keep_free_bytes: AtomicU64,
}

/// A background job of the log.
pub struct Job {
    file_system: Arc<dyn FileSystem>,
    dir: PathBuf,
    work: Work,
}

pub(crate) enum Work {
    /// Preallocate a spare segment.
    Prepare { number: u64, size: u64, write_zeros: bool },
    /// Recycle (with a new name) or remove dead segments.
    Discard { files: Vec<Discard> },
    /// Write the index file of a hot segment.
    Index(Indexing),
    /// Write a run table.
    Record(Recording),
    /// Move live entries to a cold segment.
    Rewrite(Rewrite),
}

pub(crate) struct Discard {
    name: String,
    /// Set if the file is recycled as a spare.
    recycle: Option<Recycling>,
}

struct Recycling {
    spare_name: String,
    size: u64,
}

/// The result of a job. Give it to [`Log::finish_job`].
pub struct JobDone {
    result: Result<Outcome, WriteError>,
}

enum Outcome {
    Spares { spares: Vec<Spare>, freed: bool },
    Indexed(Indexed),
    Recorded(RunTable),
    Rewritten(Box<Rewritten>),
    Cancelled,
}

impl Job {
    /// Returns true if the job copies live entries, which takes much longer than other jobs.
    #[must_use]
    pub fn is_rewrite(&self) -> bool {
        matches!(self.work, Work::Rewrite(_))
    }

    /// Runs the job. Blocks on the disk, and returns soon after `control` cancels it.
    #[must_use]
    pub fn run(self, control: &JobControl) -> JobDone {
        let cancel = &control.cancel;
        let result = match &self.work {
            Work::Prepare { number, size, write_zeros } => {
                self.prepare(*number, *size, write_zeros.then_some(control))
            }
            Work::Discard { files } => self.discard(files),
            Work::Index(indexing) => {
                indexing.run(&*self.file_system, &self.dir).map(Outcome::Indexed)
            }
            Work::Record(recording) => {
                recording.run(&*self.file_system, &self.dir).map(Outcome::Recorded)
            }
            Work::Rewrite(rewrite) => match rewrite.run(&*self.file_system, &self.dir, cancel) {
                Ok(Some(moved)) => Ok(Outcome::Rewritten(Box::new(moved))),
                Ok(None) => Ok(Outcome::Cancelled),
                Err(error) => Err(error),
            },
        };
        JobDone { result }
    }

    fn prepare(
        &self,
        number: u64,
        size: u64,
        write_zeros: Option<&JobControl>,
    ) -> Result<Outcome, WriteError> {
        let name = spare_name(number);
        let temporary = format!("{number:016x}.new");
        let from = self.dir.join(&temporary);
        let to = self.dir.join(&name);
        let keep_free =
            write_zeros.map_or(0, |control| control.keep_free_bytes.load(Ordering::Relaxed));
        let create = || {
            if keep_free > 0 && crate::free_bytes(&self.dir)? < size.saturating_add(keep_free) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let file = self.file_system.create(&from)?;
            file.allocate(size)?;
            if let Some(control) = write_zeros
                && !fill_with_zeros(&*file, size, control)?
            {
                return Ok(None);
            }
            file.sync_data()?;
            self.file_system.rename(&from, &to)?;
            self.file_system.sync_dir(&self.dir)?;
            Ok(Some(file))
        };
        match create() {
            Ok(Some(file)) => {
                let spares = vec![Spare { name, file, size, zeroed: true }];
                Ok(Outcome::Spares { spares, freed: false })
            }
            Ok(None) => Ok(Outcome::Cancelled),
            Err(source) => {
                // Free the space now. If this fails, the next start removes the file.
                let _ = self.file_system.remove(&from);
                Err(WriteError { action: "reserve space in", path: from.clone(), source })
            }
        }
    }

    fn discard(&self, files: &[Discard]) -> Result<Outcome, WriteError> {
        let mut spares = Vec::new();
        let mut freed = false;
        for Discard { name, recycle } in files {
            let path = self.dir.join(name);
            let failed = |source| WriteError { action: "discard", path: path.clone(), source };
            match recycle {
                Some(Recycling { spare_name, size }) => {
                    let spare_path = self.dir.join(spare_name);
                    self.file_system.rename(&path, &spare_path).map_err(failed)?;
                    // The handle of a sealed segment is read-only.
                    let file = self.file_system.open(&spare_path).map_err(failed)?;
                    spares.push(Spare {
                        name: spare_name.clone(),
                        file,
                        size: *size,
                        zeroed: false,
                    });
                }
                None => match self.file_system.remove(&path) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        return Err(failed(error));
                    }
                    _ => freed = true,
                },
            }
        }
        let failed = |source| WriteError { action: "sync", path: self.dir.clone(), source };
        self.file_system.sync_dir(&self.dir).map_err(failed)?;
        Ok(Outcome::Spares { spares, freed })
    }
}

/// Writes every block once, so that later fsyncs need no extent metadata updates. Returns false if
/// cancelled. If the log needs the segment, the rest stays merely preallocated.
fn fill_with_zeros(file: &dyn File, size: u64, control: &JobControl) -> io::Result<bool> {
    let mut at = 0;
    while at < size {
        if control.cancel.load(Ordering::Relaxed) {
            return Ok(false);
        }
        if control.hurry.load(Ordering::Relaxed) {
            break;
        }
        let len = usize::try_from(size - at).unwrap_or(ZEROS).min(ZEROS);
        // Throttled, because the log's own fsyncs may have to wait for this write.
        file.write_unhurried(&ZERO_BUFFER.0[..len], at)?;
        at += len as u64;
    }
    Ok(true)
}

impl Log {
    /// Returns the next job, unless there is no work or one is running.
    pub fn next_job(&mut self) -> Option<Job> {
        if self.housekeeping.running || self.failed.is_some() {
            return None;
        }
        let repair = self.repair_work();
        // The requester resumes after `discard_work` has released the segment.
        let _requester = if repair.is_none() { self.housekeeping.replacing.take() } else { None };
        let work = repair.or_else(|| self.discard_work()).or_else(|| self.surplus_work());
        let work = work.or_else(|| self.prepare_work()).or_else(|| self.table_work());
        let work = work.or_else(|| self.rewrite_work())?;
        let job = self.job(work);
        self.housekeeping.running = true;
        self.housekeeping.is_rewriting = job.is_rewrite();
        Some(job)
    }

    /// Preallocates a spare on the calling thread, if appends would otherwise wait for a running
    /// rewrite. Beyond twice `hot_segments` they do wait, which bounds the backlog of rewrites.
    pub fn replenish_spares(&mut self, control: &JobControl) -> Result<(), Arc<WriteError>> {
        if !self.housekeeping.is_rewriting || self.failed.is_some() || !self.needs_spare_urgently()
        {
            return Ok(());
        }
        let hot = self.view.state().segments.values().filter(|segment| segment.is_hot()).count();
        if hot > 2 * self.config.hot_segments {
            return Ok(());
        }
        let Some(work) = self.prepare_work() else { return Ok(()) };
        // There is no time to fill the spare with zeros.
        control.hurry.store(true, Ordering::Relaxed);
        let done = self.job(work).run(control);
        self.apply_outcome(done)
    }

    fn job(&self, work: Work) -> Job {
        Job { file_system: Arc::clone(&self.file_system), dir: self.dir.clone(), work }
    }

    fn prepare_work(&mut self) -> Option<Work> {
        let housekeeping = &mut self.housekeeping;
        if housekeeping.spares.len() >= SPARES || (housekeeping.full && !housekeeping.retry) {
            return None;
        }
        // The first spare is needed soon, so it is only preallocated. The second is zero-filled,
        // and only once the log has grown enough to need it.
        let write_zeros = !housekeeping.spares.is_empty();
        if write_zeros && self.active.position.at < self.active.size / 4 {
            return None;
        }
        housekeeping.retry = false;
        let number = housekeeping.take_number();
        Some(Work::Prepare { number, size: self.spare_size(), write_zeros })
    }

    fn table_work(&mut self) -> Option<Work> {
        let obsolete = self.take_obsolete_table_files();
        if obsolete.is_empty() {
            return self.plan_run_table().map(Work::Record);
        }
        let files = obsolete.into_iter().map(|name| Discard { name, recycle: None }).collect();
        Some(Work::Discard { files })
    }

    fn rewrite_work(&mut self) -> Option<Work> {
        if self.housekeeping.full && !std::mem::take(&mut self.housekeeping.retry_rewrite) {
            return None;
        }
        if !std::mem::take(&mut self.housekeeping.mostly_dead) {
            return None;
        }
        let Some(work) = rewrite::choose(self, self.housekeeping.next_number) else {
            self.housekeeping.sweep.finish();
            return None;
        };
        // An index file creates no segment, so only a rewrite uses up the number.
        if matches!(work, Work::Rewrite(_)) {
            self.housekeeping.next_number += 1;
        }
        Some(work)
    }

    /// Returns true if the next replacement needs a new active segment: the damaged file is the
    /// active segment, or a run table that its checkpoint depends on.
    fn replacement_needs_rotation(&self) -> bool {
        self.housekeeping.replacement.as_ref().is_some_and(|replacement| {
            replacement.segment == self.active.number
                || self.view.state().uses_run_table(replacement.segment)
        })
    }

    /// Seals the active segment if a replacement needs that and a spare is ready.
    pub(crate) fn seal_damaged_segment(&mut self) -> Result<(), Arc<WriteError>> {
        if !self.replacement_needs_rotation() {
            return Ok(());
        }
        if self.housekeeping.full {
            // The last spare is reserved for space-reclaiming writes.
            self.housekeeping.replacement = None;
            return Ok(());
        }
        if self.housekeeping.spares.is_empty() {
            return Ok(());
        }
        let active = self.active.number;
        let rotated = match self.housekeeping.replacement.take_if(|next| next.segment != active) {
            Some(table) => self.abandon_run_table(table.segment),
            None => self.rotate(),
        };
        rotated.map_err(|error| self.fail(error))
    }

    fn repair_work(&mut self) -> Option<Work> {
        if self.replacement_needs_rotation() {
            return None;
        }
        let Replacement { segment, copies, done } = self.housekeeping.replacement.take()?;
        self.housekeeping.replacing = Some(done);
        // An inexact estimate of its live bytes would keep the segment.
        self.view.state_mut().recount_segments(&[segment]);
        self.housekeeping.note_change();
        let number = self.housekeeping.take_number();
        Rewrite::repair(self, number, segment, copies).map(Work::Rewrite)
    }

    fn surplus_work(&mut self) -> Option<Work> {
        let Spare { name, .. } = self.housekeeping.surplus.pop()?;
        Some(Work::Discard { files: vec![Discard { name, recycle: None }] })
    }

    fn discard_work(&mut self) -> Option<Work> {
        if std::mem::take(&mut self.housekeeping.dirty) {
            let mut state = self.view.state_mut();
            for number in state.dead_segments(self.active.number) {
                if let Some(mut segment) = state.segments.remove(&number) {
                    if self.view.damage.remove(number) {
                        // Without a handle, the file is deleted and not recycled.
                        segment.open = None;
                    }
                    self.housekeeping.dead.push((number, segment));
                }
            }
        }
        if self.housekeeping.dead.is_empty() {
            return None;
        }
        let size = self.spare_size();
        let housekeeping = &mut self.housekeeping;
        housekeeping.tables.has_changed = true;
        let mut spares_needed = (SPARES + 1).saturating_sub(housekeeping.spares.len());
        let mut files = Vec::new();
        for (number, segment) in std::mem::take(&mut housekeeping.dead) {
            let name = file_name(number, segment.cold);
            if segment.has_index_file {
                files.push(Discard { name: index_name(number), recycle: None });
            }
            // A file that a reader has open must not be overwritten, so it is removed instead.
            let is_unshared = segment.open.is_some_and(|open| Arc::strong_count(&open.file) == 1);
            let mut recycle = None;
            if is_unshared && !segment.cold && segment.size >= size && spares_needed > 0 {
                spares_needed -= 1;
                let spare_name = spare_name(housekeeping.take_number());
                recycle = Some(Recycling { spare_name, size: segment.size });
            }
            files.push(Discard { name, recycle });
        }
        Some(Work::Discard { files })
    }

    /// Applies the result of a job. Its changes become durable with the next flush.
    pub fn finish_job(&mut self, done: JobDone) -> Result<(), Arc<WriteError>> {
        self.housekeeping.running = false;
        self.housekeeping.is_rewriting = false;
        self.apply_outcome(done)
    }

    fn apply_outcome(&mut self, done: JobDone) -> Result<(), Arc<WriteError>> {
        match done.result {
            Ok(Outcome::Cancelled) => (),
            Ok(Outcome::Spares { spares, freed }) => {
                let housekeeping = &mut self.housekeeping;
                housekeeping.full &= spares.is_empty();
                housekeeping.retry |= freed;
                housekeeping.spares.extend(spares);
            }
            Ok(Outcome::Indexed(indexed)) => self.finish_indexing(indexed),
            Ok(Outcome::Recorded(table)) => self.finish_run_table(table),
            Ok(Outcome::Rewritten(moved)) => {
                self.housekeeping.full = false;
                self.finish_rewrite(*moved);
            }
            Err(error) if error.source.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!(path = %error.path.display(), "the disk is full");
                self.housekeeping.full = true;
                self.housekeeping.mostly_dead = true;
            }
            Err(error) => return Err(self.fail(error)),
        }
        Ok(())
    }

    /// Lets the next job retry a failed allocation. Call it periodically while
    /// [`is_full`](Self::is_full).
    pub fn retry_space(&mut self) {
        self.housekeeping.retry = true;
        self.housekeeping.retry_rewrite = true;
    }

    /// Schedules the deletion of all but `spares` spare segments.
    pub(crate) fn release_spares(&mut self, spares: usize) {
        let housekeeping = &mut self.housekeeping;
        let kept = spares.min(housekeeping.spares.len());
        housekeeping.surplus.extend(housekeeping.spares.drain(kept..));
    }

    /// Seals the active segment early if entries are rejected for lack of space although most of
    /// it is dead. Only a sealed segment can be recycled, and without entries it would never fill.
    pub(crate) fn seal_dead_segment(&mut self) -> Result<(), Arc<WriteError>> {
        let housekeeping = &self.housekeeping;
        let is_stuck = self.space_for(WriteClass::Grow) == Err(SubmitError::DiskFull);
        if !is_stuck || housekeeping.running || housekeeping.dirty || housekeeping.spares.is_empty()
        {
            return Ok(());
        }
        let used = self.active.position.at - self.active.start;
        self.view.state_mut().recount_segments(&[self.active.number]);
        let live =
            self.view.state().segments.get(&self.active.number).map(|segment| segment.live_bytes);
        if self.staged_bytes() == 0 && live.is_some_and(|live| live <= used / 4) {
            self.rotate().map_err(|error| self.fail(error))?;
        }
        Ok(())
    }

    /// Returns true if the last allocation failed for lack of space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.housekeeping.full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file that counts the bytes written.
    #[derive(Default)]
    struct Counter(AtomicU64);

    impl File for Counter {
        fn size(&self) -> io::Result<u64> {
            Ok(0)
        }

        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
            Ok(0)
        }

        fn write_at(&self, bytes: &[u8], _: u64) -> io::Result<()> {
            self.0.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            Ok(())
        }

        fn sync_data(&self) -> io::Result<()> {
            Ok(())
        }

        fn allocate(&self, _: u64) -> io::Result<()> {
            Ok(())
        }
    }

    /// Otherwise, consecutive large writes would be rejected until zero-filling finishes.
    #[test]
    fn zero_fill_stops_when_segment_is_needed() {
        const SIZE: u64 = 3 * ZEROS as u64 + 5;
        let check = |cancel: bool, hurry: bool, finished: bool, written: u64| {
            let control =
                JobControl { cancel: cancel.into(), hurry: hurry.into(), ..JobControl::default() };
            let file = Counter::default();
            assert_eq!(fill_with_zeros(&file, SIZE, &control).unwrap(), finished);
            assert_eq!(file.0.into_inner(), written);
        };
        check(false, false, true, SIZE);
        check(false, true, true, 0);
        check(true, true, false, 0);
    }
}
