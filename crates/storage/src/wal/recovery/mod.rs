//! Crash recovery: opens a log directory and rebuilds the in-memory index.
//!
//! The newest segment starts with a checkpoint, and replaying its records on top gives the state.
//! Older segments are read only to locate and verify their live entries.
//!
//! **Invariant:** only a torn last batch is truncated. Corrupt data stays on disk, and every group
//! that lost acknowledged data is reported as faulty, with file and offset.
//!
//! **Invariant:** if synced writes are missing from the end of the log, no segment is changed
//! before the [`LossMarker`] is durable.
//!
//! **Invariant:** every recovered batch is on disk, also if the last process failed to sync it.

pub(super) mod files;
mod locate;
pub(super) mod scan;
mod tail;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus::GroupId;

use self::files::{Files, OpenedSegment, io_error};
use self::locate::Locator;
use self::scan::{Affected, BatchRead, Corruption, ScanResult, ScannedRecord, read_batch, scan};
use super::admission::Admission;
use super::batch::{BatchBuffer, Position};
use super::checkpoint::{self, Checkpoint};
use super::direct_io::BlockWriter;
use super::durable_mark::DurableMark;
use super::format::{HEADERS_LEN, Kind, SegmentHeader, SegmentName, cold_file_name, hot_file_name};
use super::handles::HandleCache;
use super::housekeeping::Housekeeping;
use super::index::state::{EntryLocation, OpenFile, Segment, State};
use super::log::Log;
use super::loss_marker::LossMarker;
use super::run_table;
use super::segments::{ActiveSegment, SegmentHead, activate, create_spare, spare_size};
use super::source::{FileSource, Source as _};
use super::stats::Stats;
use super::sweep::Sweep;
use super::view::LogView;
use crate::config::Config;
use crate::error::{Fault, OpenError, WriteError};
use crate::file_system::{FileSystem, Lock};
use crate::mutants::{self, Mutant};
use crate::types::IoToken;

/// The findings of recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The position at which an incomplete, never acknowledged last batch was truncated.
    pub torn: Option<Fault>,
    /// All corruption that was found, even if it affects no group.
    pub damage: Vec<Fault>,
    /// Groups that lost acknowledged data. Each must be reset or removed.
    pub faulty: Vec<(GroupId, Fault)>,
}

const LOCK_FILE: &str = "LOCK";

/// The treatment of a log that has lost synced writes from its end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnLoss {
    /// Opens it like a log with a torn tail.
    Ignore,
    /// Returns an error.
    Fail,
    /// Records the loss and opens the newest state that is left.
    Record,
}

impl Log {
    /// Opens the log in `dir`, or creates it. Takes the directory lock.
    pub fn open(
        file_system: Arc<dyn FileSystem>,
        dir: &Path,
        config: Config,
    ) -> Result<(Self, Recovery), OpenError> {
        let (log, recovery, _) = Self::open_with(file_system, dir, config, OnLoss::Ignore)?;
        Ok((log, recovery))
    }

    pub(crate) fn open_with(
        file_system: Arc<dyn FileSystem>,
        dir: &Path,
        config: Config,
        on_loss: OnLoss,
    ) -> Result<(Self, Recovery, LossMarker), OpenError> {
        config.validate().map_err(OpenError::Config)?;
        file_system.create_dir_all(dir).map_err(io_error("create", dir))?;
        let lock_path = dir.join(LOCK_FILE);
        let lock = file_system.lock(&lock_path).map_err(io_error("lock", &lock_path))?;
        let lock = lock.ok_or_else(|| OpenError::Locked { dir: dir.to_owned() })?;
        let files = Files::list(&*file_system, dir)?;
        let mut recoverer = Recoverer {
            on_loss,
            loss: LossMarker::load(Arc::clone(&file_system), dir).map_err(io_error("read", dir))?,
            durable_lsn: DurableMark::read(&*file_system, dir),
            handles: HandleCache::new(Arc::clone(&file_system)),
            file_system,
            dir: dir.to_owned(),
            state: State::new(config.cache_bytes),
            config,
            recovery: Recovery::default(),
        };
        let active = recoverer.recover_newest(&files)?;
        if on_loss == OnLoss::Record && recoverer.loss.get().is_some() {
            DurableMark::reset(&*recoverer.file_system, dir, active.position.lsn)
                .map_err(io_error("write to", dir))?;
        }
        recoverer.finish(active, files, lock)
    }
}

/// The state of a recovery in progress.
pub(crate) struct Recoverer {
    pub(crate) file_system: Arc<dyn FileSystem>,
    pub(crate) dir: PathBuf,
    pub(crate) handles: Arc<HandleCache>,
    pub(crate) config: Config,
    pub(crate) state: State,
    pub(crate) recovery: Recovery,
    on_loss: OnLoss,
    loss: LossMarker,
    /// The LSN that the log is known to have reached.
    durable_lsn: u64,
}

impl Recoverer {
    /// Recovers from the newest readable segment. Each segment describes a complete state.
    fn recover_newest(&mut self, files: &Files) -> Result<ActiveSegment, OpenError> {
        if let Some(Fault { file, offset }) = self.loss.get() {
            self.report_loss(file, offset)?;
        }
        if let Some(marked) = files.marked.filter(|marked| Some(marked) > files.hot.last()) {
            self.report_loss(hot_file_name(marked), 0)?;
        }
        for number in files.hot.iter().rev() {
            match self.recover(*number, files) {
                Err(OpenError::Corrupt { offset, .. }) if self.on_loss == OnLoss::Record => {
                    self.report_loss(hot_file_name(*number), offset)?;
                }
                recovered => return recovered,
            }
        }
        self.create(files)
    }

    /// Handles the loss of the synced writes from `offset` in `file` on.
    fn report_loss(&self, file: String, offset: u64) -> Result<(), OpenError> {
        match self.on_loss {
            OnLoss::Ignore => Ok(()),
            OnLoss::Fail => Err(OpenError::Corrupt { file: self.dir.join(file), offset }),
            OnLoss::Record => {
                tracing::error!(file, offset, "write-ahead log is corrupt: synced writes are lost");
                self.loss.set(Fault { file, offset }).map_err(io_error("write to", &self.dir))
            }
        }
    }

    fn create(&mut self, files: &Files) -> Result<ActiveSegment, OpenError> {
        if let Some(cold) = files.cold.first() {
            // The hot segments, whose checkpoints describe the cold ones, have been deleted.
            let name = cold_file_name(*cold);
            if self.on_loss != OnLoss::Record {
                return Err(OpenError::Corrupt { file: self.dir.join(name), offset: 0 });
            }
            self.report_loss(name, 0)?;
        } else if self.durable_lsn > 0 && self.loss.get().is_none() {
            self.report_loss("*.wal".to_owned(), 0)?;
        }
        self.next_segment(files.next_number, Position { at: 0, lsn: 1, chain: 0 })
    }

    /// Starts a segment with a checkpoint of the current state.
    fn next_segment(&mut self, number: u64, after: Position) -> Result<ActiveSegment, OpenError> {
        self.state.prune_run_tables();
        let checkpoint = checkpoint::encode(&self.state);
        let head_bytes = HEADERS_LEN + 2 * checkpoint.payload.len() as u64;
        let size = spare_size(self.config.segment_bytes, head_bytes);
        let spare =
            create_spare(&*self.file_system, &self.dir, number, size).map_err(open_error)?;
        let head = SegmentHead { number, after, checkpoint, reserve_bytes: 0 };
        activate(&*self.file_system, &self.dir, spare, &head).map_err(open_error)
    }

    fn recover(&mut self, newest: u64, files: &Files) -> Result<ActiveSegment, OpenError> {
        let name = hot_file_name(newest);
        let path = self.dir.join(&name);
        let corrupt = |offset| OpenError::Corrupt { file: path.clone(), offset };
        let opened =
            OpenedSegment::new(&*self.file_system, &path, newest)?.ok_or_else(|| corrupt(0))?;
        let OpenedSegment { file, header, bad_copy } = opened;
        if let Some(at) = bad_copy {
            self.report_corruption(&name, at);
        }
        let mut source = FileSource::new(Arc::clone(&file)).map_err(io_error("read", &path))?;
        let checkpoint = self
            .read_checkpoint(&mut source, &header, &name)
            .map_err(io_error("read", &path))?
            .ok_or_else(|| corrupt(HEADERS_LEN))?;
        self.restore(checkpoint)?;
        let open = OpenFile { file: Arc::clone(&file), salt: header.salt };
        let start = header.data_start();
        let size = file.size().map_err(io_error("read", &path))?;
        // The two copies of the checkpoint take the first two LSNs.
        let position = Position { at: start, lsn: header.first_lsn + 2, chain: header.chain };
        let mut active = ActiveSegment { number: newest, open, position, start, size };
        self.state.segments.insert(newest, active.segment());

        let scanned =
            self.replay(&mut source, &header, position).map_err(io_error("read", &path))?;
        if scanned.end.lsn < self.durable_lsn
            || is_shortened(&mut source, &header, &scanned).map_err(io_error("read", &path))?
        {
            self.report_loss(name.clone(), scanned.end.at)?;
        }
        active.position = scanned.end;
        if let Some(segment) = self.state.segments.get_mut(&newest) {
            segment.end = scanned.end.at;
        }
        self.mark_affected_groups(&name, &scanned.corruption);
        self.repair_tail(&active, &header, &scanned).map_err(io_error("write", &path))?;
        Locator::new(self).locate(newest)?;
        self.report_faulty();
        let is_newest = files.hot.last() == Some(&newest) && files.marked <= Some(newest);
        if scanned.corruption.is_empty() && is_newest {
            return Ok(active);
        }
        // Continue in a new segment, so that the corrupt one is preserved for repair.
        let position = Position { lsn: active.position.lsn + 1, ..active.position };
        self.next_segment(files.next_number, position)
    }

    /// Takes the state from a checkpoint and its run tables. Changes no state if both copies of a
    /// table are damaged, which is as bad as the loss of the checkpoint itself.
    fn restore(&mut self, checkpoint: Checkpoint) -> Result<(), OpenError> {
        let mut tables = Vec::new();
        for table in &checkpoint.run_tables {
            let [name, _] = run_table::file::table_names(table.number);
            let path = self.dir.join(name);
            let copies = run_table::file::read(&*self.file_system, &self.dir, table)
                .map_err(io_error("read", &path))?;
            for name in &copies.damaged {
                self.report_corruption(name, 0);
            }
            tables.push(copies.contents.ok_or(OpenError::Corrupt { file: path, offset: 0 })?);
        }
        self.state.groups = checkpoint.groups;
        run_table::restore_runs(&mut self.state.groups, tables);
        self.state.run_tables.checkpointed.clone_from(&checkpoint.run_tables);
        self.state.run_tables.current = checkpoint.run_tables;
        for listed in checkpoint.segments {
            let segment = Segment::listed(listed.cold, listed.end);
            self.state.segments.insert(listed.number, segment);
        }
        Ok(())
    }

    /// Returns the first intact copy of the checkpoint.
    fn read_checkpoint(
        &mut self,
        source: &mut FileSource,
        header: &SegmentHeader,
        name: &str,
    ) -> io::Result<Option<Checkpoint>> {
        let mut intact = None;
        for copy in 0..2 {
            let at = HEADERS_LEN + copy * u64::from(header.checkpoint_bytes);
            let expected = Position { at, lsn: header.first_lsn + copy, chain: header.chain };
            let checkpoint = match read_batch(source, header.salt, at)? {
                BatchRead::Intact(batch) if batch.follows(expected) => batch
                    .records
                    .iter()
                    .find(|found| found.header.kind == Kind::Checkpoint)
                    .and_then(|found| checkpoint::decode(&found.payload)),
                _ => None,
            };
            match checkpoint {
                Some(checkpoint) if intact.is_none() => intact = Some(checkpoint),
                // The second copy is read only to report its corruption.
                Some(_) => {}
                None => self.report_corruption(name, at),
            }
        }
        Ok(intact)
    }

    /// Applies the records of the newest segment.
    fn replay(
        &mut self,
        source: &mut FileSource,
        header: &SegmentHeader,
        from: Position,
    ) -> io::Result<ScanResult> {
        let state = &mut self.state;
        let mut unknown = Vec::new();
        let mut scanned = scan(source, header, from, None, &mut |found: ScannedRecord| {
            let ScannedRecord { header: record, at, payload } = found;
            if record.kind == Kind::Entry {
                let location = EntryLocation {
                    term: record.term,
                    index: record.index,
                    at,
                    bytes: record.size(),
                };
                state.add_entry(GroupId(record.group), header.number, location, None);
            } else if let Some(op) = checkpoint::decode_op(&record, &payload) {
                state.replay(op);
            } else {
                unknown.push(Corruption { at, affects: Affected::AnyGroup });
            }
        })?;
        scanned.corruption.append(&mut unknown);
        Ok(scanned)
    }

    /// Marks the groups that corruption in the newest segment may have affected as faulty.
    fn mark_affected_groups(&mut self, name: &str, corruption: &[Corruption]) {
        for Corruption { at, affects } in corruption {
            self.report_corruption(name, *at);
            let fault = Fault { file: name.to_owned(), offset: *at };
            match affects {
                Affected::Group(group) => {
                    let group = self.state.groups.entry(GroupId(*group)).or_default();
                    group.fault.get_or_insert(fault);
                }
                Affected::NoGroup => (),
                Affected::AnyGroup => {
                    for group in self.state.groups.values_mut() {
                        group.fault.get_or_insert(fault.clone());
                    }
                }
            }
        }
    }

    /// Erases a torn batch and makes the segment durable. Its last batches may have been only in the
    /// page cache when the process died.
    fn repair_tail(
        &mut self,
        active: &ActiveSegment,
        header: &SegmentHeader,
        scanned: &ScanResult,
    ) -> io::Result<()> {
        if let Some(until) = scanned.torn_until {
            let at = scanned.end.at;
            if self.loss.get().is_none() {
                tracing::warn!(file = active.file_name(), offset = at, "truncated a torn WAL tail");
                self.recovery.torn = Some(Fault { file: active.file_name(), offset: at });
            }
            if header.zeroed {
                let len = usize::try_from(until - at).map_err(io::Error::other)?;
                active.open.file.write_at(&vec![0; len], at)?;
            }
        }
        if scanned.corruption.is_empty() {
            // A copy of the directory may have lost the preallocated space.
            active.open.file.allocate(active.size.max(self.config.segment_bytes))?;
        }
        if mutants::is(Mutant::NoSyncOnOpen) {
            return Ok(());
        }
        let skips_rewrite = mutants::is(Mutant::NoRewriteOnOpen);
        let rewritten = if skips_rewrite { 0..0 } else { tail::rewrite(active, self.durable_lsn)? };
        // The next recovery must see a torn batch again if its erasure has not reached the disk.
        active.open.file.sync_data().inspect_err(|_| active.open.file.evict())?;
        if scanned.corruption.is_empty() {
            tail::verify(active, rewritten)?;
        }
        self.file_system.sync_dir(&self.dir)
    }

    pub(crate) fn report_corruption(&mut self, file: &str, offset: u64) {
        tracing::error!(file, offset, "write-ahead log is corrupt");
        self.recovery.damage.push(Fault { file: file.to_owned(), offset });
    }

    fn report_faulty(&mut self) {
        let faulty = self.state.groups.iter();
        self.recovery.faulty =
            faulty.filter_map(|(group, log)| Some((*group, log.fault.clone()?))).collect();
    }

    fn finish(
        mut self,
        mut active: ActiveSegment,
        files: Files,
        lock: Box<dyn Lock>,
    ) -> Result<(Log, Recovery, LossMarker), OpenError> {
        active.size = active.open.file.size().map_err(io_error("read", &self.dir))?;
        self.state.segments.insert(active.number, active.segment());
        self.state.recount();
        // The lost writes may have referred to any segment, so all are kept until the repair.
        let keeps_all = self.loss.get().is_some();
        let is_referenced = |SegmentName { number, cold }| {
            keeps_all
                || self.state.segments.get(&number).is_some_and(|segment| segment.cold == cold)
        };
        let is_indexed =
            |number| self.state.segments.get(&number).is_some_and(|segment| segment.has_index_file);
        let needed = spare_size(self.config.segment_bytes, active.start);
        let spares =
            files.clean_up(&*self.file_system, &self.dir, needed, is_referenced, is_indexed)?;
        let next_number = files.next_number.max(active.number) + 1;
        let mut housekeeping = Housekeeping::new(next_number, spares);
        housekeeping.sweep = Sweep::new(active.number);
        if !keeps_all {
            housekeeping.tables.on_disk.clone_from(&files.run_tables);
        }
        // The previous checkpoint was not read, so it may need any table from before the active one.
        let previous = files.hot.iter().rfind(|number| **number < active.number);
        self.state.run_tables.fallback_segment = previous.copied().unwrap_or(0);
        self.state.run_tables.fallback = files.run_tables.range(..active.number).copied().collect();
        let confirmed = active.position.at == active.start;
        let log = Log {
            admission: Admission::new(&self.state),
            view: LogView::new(self.state, self.dir.clone()),
            file_system: self.file_system,
            dir: self.dir,
            handles: self.handles,
            config: self.config,
            active,
            batch: BatchBuffer::default(),
            blocks: BlockWriter::default(),
            pending: Vec::new(),
            staged: IoToken(0),
            durable: IoToken(0),
            failed: None,
            confirmed,
            housekeeping,
            stats: Stats::default(),
            _lock: lock,
        };
        Ok((log, self.recovery, self.loss))
    }
}

/// Returns true if the file ends within a batch. Segments are preallocated, so no crash does that.
fn is_shortened(
    source: &mut FileSource,
    header: &SegmentHeader,
    scanned: &ScanResult,
) -> io::Result<bool> {
    if scanned.torn_until.is_none() {
        return Ok(false);
    }
    let batch = read_batch(source, header.salt, scanned.end.at)?;
    Ok(matches!(batch, BatchRead::Broken { end, .. } if end > source.size()))
}

fn open_error(error: WriteError) -> OpenError {
    OpenError::Io { action: error.action, path: error.path, source: error.source }
}
