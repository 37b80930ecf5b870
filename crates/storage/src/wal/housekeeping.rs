//! Housekeeping off the ack path: spare segments, dead segments, rewriting.
//!
//! The log names one job at a time; whoever owns the log runs it, on another thread or in place,
//! and brings back the result. A job touches only files that no batch goes to.
//!
//! **Invariant:** a segment is given up only after the write that killed its last entry is durable.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use consensus::GroupId;

use super::admission::Purpose;
use super::format::file_name;
use super::index::state::Segment;
use super::log::Log;
use super::rewrite::{Moved, Rewrite};
use super::segments::{Spare, spare_name};
use crate::error::{Fault, SubmitError, WriteError};
use crate::file_system::{File, FileSystem};
use crate::mutants::{self, Mutant};

/// Spares in waiting: one is reserved for what frees space on a full disk.
pub(crate) const SPARES: usize = 2;
/// Zeros are written in pieces of this size, so that a job can be stopped soon.
const ZEROS: usize = 1 << 20;

/// In memory aligned as disks want it.
#[repr(align(4096))]
struct Zeros([u8; ZEROS]);

static NOTHING: Zeros = Zeros([0; ZEROS]);

/// What the log keeps for itself about its files.
#[derive(Default)]
pub(crate) struct Housekeeping {
    spares: Vec<Spare>,
    next_number: u64,
    running: bool,
    /// The newest attempt to reserve space failed.
    full: bool,
    /// Try again although it is full.
    pub(crate) retry: bool,
    /// A rewrite may be attempted although the disk is full.
    retry_rewrite: bool,
    /// Spares to delete because the owner of the log needs the space.
    surplus: Vec<Spare>,
    /// Something may have become dead.
    dirty: bool,
    /// Something may have become worth rewriting.
    mostly_dead: bool,
    dead: Vec<(u64, Segment)>,
    /// Damage that a job met; whoever admits writes has to know.
    pub(crate) faults: Vec<(GroupId, Fault)>,
    /// A cold segment whose install record is on its way.
    pub(crate) arriving: Option<(u64, Segment)>,
}

impl Housekeeping {
    pub(crate) fn new(next_number: u64, spares: Vec<Spare>) -> Self {
        Self { spares, next_number, dirty: true, mostly_dead: true, ..Self::default() }
    }

    /// Entries have died or moved, or a segment was sealed.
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

    /// Whether the log would soon have to refuse entries, with `left` bytes in its segment, because
    /// the next ones are not ready.
    pub(crate) fn is_late(&self, left: u64, queue_bytes: u64) -> bool {
        // `space` wants twice the queue.
        self.spares.len() < SPARES && left < 2 * queue_bytes + queue_bytes / 2
    }

    /// True while new entries have no room because space could not be reserved.
    pub(crate) fn is_full(&self) -> bool {
        self.full
    }

    /// Whether `left` bytes in the segment and the spares are enough to accept writes.
    pub(crate) fn space(
        &self,
        left: u64,
        purpose: Purpose,
        queue_bytes: u64,
    ) -> Result<(), SubmitError> {
        // What was accepted already, queued and in flight, must still fit.
        let roomy = left >= 2 * queue_bytes;
        let spares = self.spares.len();
        let purpose = if mutants::is(Mutant::NoReserve) { Purpose::Upkeep } else { purpose };
        let grow = spares >= SPARES || (roomy && (spares > 0 || !self.full));
        // Once the reserve is in use, most of it is left to compactions.
        let reserve = spares > 0 || left >= 3 * queue_bytes + queue_bytes / 2;
        let enough = match purpose {
            Purpose::Grow => grow,
            Purpose::Free => grow || (self.full && reserve),
            Purpose::Upkeep => roomy || spares > 0 || !self.full,
        };
        match (enough, self.full) {
            (true, _) => Ok(()),
            (false, true) => Err(SubmitError::DiskFull),
            (false, false) => Err(SubmitError::QueueFull),
        }
    }
}

/// What a job is told while it runs.
#[derive(Debug, Default)]
pub struct Told {
    /// Nobody needs it any more.
    pub(crate) cancel: AtomicBool,
    /// The log is about to wait for it.
    pub(crate) hurry: AtomicBool,
    /// Free space that a second spare must leave on the file system.
    pub(crate) keep_free_bytes: AtomicU64,
}

/// A piece of work that the log wants done.
pub struct Job {
    file_system: Arc<dyn FileSystem>,
    dir: PathBuf,
    work: Work,
}

pub(crate) enum Work {
    /// Reserve space for a segment.
    Prepare { number: u64, size: u64, write_zeros: bool },
    /// Recycle (with a new name) or remove dead segments.
    Discard { files: Vec<Discard> },
    /// Move live entries to a cold segment.
    Rewrite(Rewrite),
}

pub(crate) struct Discard {
    name: String,
    /// Becomes a spare of this name.
    recycle: Option<(String, Arc<dyn File>, u64)>,
}

/// The result of a job. Give it to [`Log::finish_job`].
pub struct JobDone {
    result: Result<Outcome, WriteError>,
}

enum Outcome {
    Spares { spares: Vec<Spare>, freed: bool },
    Moved(Box<Moved>),
    Cancelled,
}

impl Job {
    /// Does it. Blocks on the disk; returns soon after `told` to end.
    #[must_use]
    pub fn run(self, told: &Told) -> JobDone {
        let cancel = &told.cancel;
        let result = match &self.work {
            Work::Prepare { number, size, write_zeros } => {
                self.prepare(*number, *size, write_zeros.then_some(told))
            }
            Work::Discard { files } => self.discard(files),
            Work::Rewrite(rewrite) => rewrite
                .run(&*self.file_system, &self.dir, cancel)
                .map(|moved| moved.map_or(Outcome::Cancelled, |m| Outcome::Moved(Box::new(m)))),
        };
        JobDone { result }
    }

    fn prepare(
        &self,
        number: u64,
        size: u64,
        write_zeros: Option<&Told>,
    ) -> Result<Outcome, WriteError> {
        let (name, temporary) = (spare_name(number), format!("{number:016x}.new"));
        let (from, to) = (self.dir.join(&temporary), self.dir.join(&name));
        let keep_free = write_zeros.map_or(0, |told| told.keep_free_bytes.load(Ordering::Relaxed));
        let create = || {
            if keep_free > 0 && crate::free_bytes(&self.dir)? < size.saturating_add(keep_free) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let file = self.file_system.create(&from)?;
            file.allocate(size)?;
            if let Some(told) = write_zeros
                && !fill_with_zeros(&*file, size, told)?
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
                // Gives back what little space there was; a leftover goes at the next start.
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
                Some((name, file, size)) => {
                    self.file_system.rename(&path, &self.dir.join(name)).map_err(failed)?;
                    let (name, file, size) = (name.clone(), Arc::clone(file), *size);
                    spares.push(Spare { name, file, size, zeroed: false });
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

/// Writes every block once, so that later fsyncs need not record that blocks became valid.
/// `Ok(false)` if it was cancelled. If the segment is wanted, what is left of it stays reserved.
fn fill_with_zeros(file: &dyn File, size: u64, told: &Told) -> io::Result<bool> {
    let mut at = 0;
    while at < size {
        if told.cancel.load(Ordering::Relaxed) {
            return Ok(false);
        }
        if told.hurry.load(Ordering::Relaxed) {
            break;
        }
        let len = usize::try_from(size - at).unwrap_or(ZEROS).min(ZEROS);
        // The log's own fsyncs may have to wait for it (B37).
        file.write_unhurried(&NOTHING.0[..len], at)?;
        at += len as u64;
    }
    Ok(true)
}

impl Log {
    /// Names the next piece of work, if any and if none is under way.
    pub fn next_job(&mut self) -> Option<Job> {
        if self.housekeeping.running || self.failed.is_some() {
            return None;
        }
        let work = self.discard_work().or_else(|| self.surplus_work());
        let work = work.or_else(|| self.prepare_work()).or_else(|| self.rewrite_work())?;
        self.housekeeping.running = true;
        let (file_system, dir) = (Arc::clone(&self.file_system), self.dir.clone());
        Some(Job { file_system, dir, work })
    }

    fn prepare_work(&mut self) -> Option<Work> {
        let keep = &mut self.housekeeping;
        if keep.spares.len() >= SPARES || (keep.full && !keep.retry) {
            return None;
        }
        // The first is needed soon, so it is only reserved; the second has time to be written, and
        // a log that hardly grows never needs it.
        let write_zeros = !keep.spares.is_empty();
        if write_zeros && self.active.position.at < self.active.size / 4 {
            return None;
        }
        keep.retry = false;
        let number = keep.take_number();
        Some(Work::Prepare { number, size: self.spare_size(), write_zeros })
    }

    fn rewrite_work(&mut self) -> Option<Work> {
        if self.housekeeping.full && !std::mem::take(&mut self.housekeeping.retry_rewrite) {
            return None;
        }
        if !std::mem::take(&mut self.housekeeping.mostly_dead) {
            return None;
        }
        let rewrite = Rewrite::choose(self, self.housekeeping.next_number)?;
        self.housekeeping.next_number += 1;
        Some(Work::Rewrite(rewrite))
    }

    fn surplus_work(&mut self) -> Option<Work> {
        let Spare { name, .. } = self.housekeeping.surplus.pop()?;
        Some(Work::Discard { files: vec![Discard { name, recycle: None }] })
    }

    fn discard_work(&mut self) -> Option<Work> {
        if std::mem::take(&mut self.housekeeping.dirty) {
            let mut state = self.view.state_mut();
            for number in state.dead_segments(self.active.number) {
                if let Some(segment) = state.segments.remove(&number) {
                    self.housekeeping.dead.push((number, segment));
                }
            }
        }
        if self.housekeeping.dead.is_empty() {
            return None;
        }
        let size = self.spare_size();
        let keep = &mut self.housekeeping;
        let mut wanted = (SPARES + 1).saturating_sub(keep.spares.len());
        let mut files = Vec::new();
        for (number, segment) in std::mem::take(&mut keep.dead) {
            let name = file_name(number, segment.cold);
            // A reader that still has it open must not see it overwritten: then it is removed.
            let recycle = segment.open.map(|open| open.file).filter(|file| {
                !segment.cold && segment.size >= size && Arc::strong_count(file) == 1 && wanted > 0
            });
            let recycle = recycle.map(|file| {
                wanted -= 1;
                (spare_name(keep.take_number()), file, segment.size)
            });
            files.push(Discard { name, recycle });
        }
        Some(Work::Discard { files })
    }

    /// Takes a job's result back. What it changed becomes durable with the next flush.
    pub fn finish_job(&mut self, done: JobDone) -> Result<(), Arc<WriteError>> {
        self.housekeeping.running = false;
        match done.result {
            Ok(Outcome::Cancelled) => (),
            Ok(Outcome::Spares { spares, freed }) => {
                let keep = &mut self.housekeeping;
                keep.full &= spares.is_empty();
                keep.retry |= freed;
                keep.spares.extend(spares);
            }
            Ok(Outcome::Moved(moved)) => {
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

    /// Lets the next job try to reserve space although the last attempt failed. Call it now and
    /// then while [`is_full`](Self::is_full).
    pub fn retry_space(&mut self) {
        self.housekeeping.retry = true;
        self.housekeeping.retry_rewrite = true;
    }

    /// Schedules the deletion of all but `spares` spare segments.
    pub(crate) fn release_spares(&mut self, spares: usize) {
        let keep = &mut self.housekeeping;
        keep.surplus.extend(keep.spares.drain(spares.min(keep.spares.len())..));
    }

    /// Seals the active segment early if entries are rejected for lack of space although most of
    /// it is dead. Only a sealed segment can be recycled, and without entries it would never fill.
    pub(crate) fn seal_dead_segment(&mut self) -> Result<(), Arc<WriteError>> {
        let keep = &self.housekeeping;
        let is_stuck = self.space_for(Purpose::Grow) == Err(SubmitError::DiskFull);
        if !is_stuck || keep.running || keep.dirty || keep.spares.is_empty() {
            return Ok(());
        }
        let used = self.active.position.at - self.active.start;
        let live = self.view.state().segments.get(&self.active.number).map(|it| it.live_bytes);
        if self.staged_bytes() == 0 && live.is_some_and(|live| live <= used / 4) {
            self.rotate().map_err(|error| self.fail(error))?;
        }
        Ok(())
    }

    /// True while space could not be reserved.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.housekeeping.is_full()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts what is written.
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

    /// Else large messages that come one after the other are refused until all zeros are written.
    #[test]
    fn a_segment_that_the_log_waits_for_is_there_at_once() {
        const SIZE: u64 = 3 * ZEROS as u64 + 5;
        let check = |cancel: bool, hurry: bool, finished: bool, written: u64| {
            let told = Told { cancel: cancel.into(), hurry: hurry.into(), ..Told::default() };
            let file = Counter::default();
            assert_eq!(fill_with_zeros(&file, SIZE, &told).unwrap(), finished);
            assert_eq!(file.0.into_inner(), written);
        };
        check(false, false, true, SIZE);
        check(false, true, true, 0);
        check(true, true, false, 0);
    }
}
