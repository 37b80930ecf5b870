//! The active segment and segment rotation.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::admission::WriteClass;
use super::batch::{BatchBuffer, Position};
use super::checkpoint::{self, EncodedCheckpoint};
use super::format::{HEADERS_LEN, Kind, RecordHeader, SegmentHeader, hot_file_name, sector_up};
use super::index::state::{OpenFile, Segment};
use super::log::Log;
use crate::error::{SubmitError, WriteError};
use crate::file_system::{File, FileSystem};
use crate::mutants::{self, Mutant};

/// The segment that receives the next batch.
pub(crate) struct ActiveSegment {
    pub(crate) number: u64,
    pub(crate) open: OpenFile,
    pub(crate) position: Position,
    /// The offset of its first batch, after the checkpoints.
    pub(crate) start: u64,
    /// Its preallocated size.
    pub(crate) size: u64,
}

impl ActiveSegment {
    pub(crate) fn file_name(&self) -> String {
        hot_file_name(self.number)
    }

    /// Returns its entry for the index.
    pub(crate) fn segment(&self) -> Segment {
        Segment {
            cold: false,
            is_indexed: false,
            has_index_file: false,
            start: self.start,
            end: self.position.at,
            size: self.size,
            live_bytes: 0,
            open: Some(self.open.clone()),
        }
    }
}

/// A preallocated file that can become the next segment.
pub(crate) struct Spare {
    pub(crate) name: String,
    pub(crate) file: Arc<dyn File>,
    pub(crate) size: u64,
    /// True if the whole file reads as zeros.
    pub(crate) zeroed: bool,
}

/// Returns the file name of a fully allocated spare. After a restart, its content is unknown.
pub(crate) fn spare_name(number: u64) -> String {
    format!("{number:016x}.spare")
}

/// The initial content of a new segment.
pub(crate) struct SegmentHead {
    pub(crate) number: u64,
    /// The end of the previous segment; only `lsn` and `chain` are used.
    pub(crate) after: Position,
    pub(crate) checkpoint: EncodedCheckpoint,
    /// Bytes that must fit after the checkpoints.
    pub(crate) reserve_bytes: u64,
}

/// Turns a spare into the active segment. The file is renamed only after its header and checkpoints
/// are durable, so an invalid header in a segment always means corruption.
pub(crate) fn activate(
    file_system: &dyn FileSystem,
    dir: &Path,
    spare: Spare,
    head: &SegmentHead,
) -> Result<ActiveSegment, WriteError> {
    let (bytes, header) = encode_head(file_system, &spare, head);
    let name = hot_file_name(head.number);
    let from = dir.join(&spare.name);
    let to = dir.join(&name);
    let failed = |action, path: &Path| {
        let path = path.to_owned();
        move |source: io::Error| WriteError { action, path, source }
    };
    let size = spare.size.max(sector_up(bytes.len() as u64 + head.reserve_bytes));
    spare.file.allocate(size).map_err(failed("reserve space in", &from))?;
    spare.file.write_at(&bytes, 0).map_err(failed("write", &from))?;
    spare.file.sync_data().map_err(failed("sync", &from))?;
    file_system.rename(&from, &to).map_err(failed("rename", &from))?;
    if !mutants::is(Mutant::NoDirectorySync) {
        file_system.sync_dir(dir).map_err(failed("sync", dir))?;
    }
    let start = header.data_start();
    let position = Position { at: start, lsn: header.first_lsn + 2, chain: header.chain };
    let open = OpenFile { file: spare.file, salt: header.salt };
    Ok(ActiveSegment { number: head.number, open, position, start, size })
}

/// Encodes both copies of the header and of the checkpoint.
fn encode_head(
    file_system: &dyn FileSystem,
    spare: &Spare,
    head: &SegmentHead,
) -> (Vec<u8>, SegmentHeader) {
    let mut header = SegmentHeader {
        cold: false,
        zeroed: spare.zeroed,
        uses_run_tables: head.checkpoint.uses_run_tables,
        salt: (file_system.nonce() >> 32) as u32,
        number: head.number,
        first_lsn: head.after.lsn,
        checkpoint_bytes: 0,
        chain: head.after.chain,
    };
    let mut bytes = vec![0; HEADERS_LEN as usize];
    for copy in 0..2 {
        let mut batch = BatchBuffer::default();
        batch.push(RecordHeader::new(Kind::Checkpoint, 0, 0, 0), &head.checkpoint.payload);
        let from = Position { at: 0, lsn: header.first_lsn + copy, chain: header.chain };
        let (batch, _) = batch.finish(header.salt, from);
        header.checkpoint_bytes = u32::try_from(batch.len()).expect("far below 4 GiB");
        bytes.extend_from_slice(batch);
    }
    bytes[..HEADERS_LEN as usize].copy_from_slice(&header.encode());
    (bytes, header)
}

/// Preallocates a spare synchronously, without zero-filling it.
pub(crate) fn create_spare(
    file_system: &dyn FileSystem,
    dir: &Path,
    number: u64,
    size: u64,
) -> Result<Spare, WriteError> {
    let name = spare_name(number);
    let path = dir.join(&name);
    let create = || {
        let file = file_system.create(&path)?;
        file.allocate(size)?;
        Ok(file)
    };
    let failed = |source| WriteError { action: "create", path: path.clone(), source };
    Ok(Spare { name, file: create().map_err(failed)?, size, zeroed: true })
}

impl Log {
    /// Seals the active segment and starts a new one.
    pub(crate) fn rotate(&mut self) -> Result<(), WriteError> {
        let sealed = self.active.number;
        self.view.state_mut().prune_run_tables();
        let head = SegmentHead {
            number: self.housekeeping.take_number(),
            after: self.active.position,
            checkpoint: checkpoint::encode(&self.view.state()),
            reserve_bytes: self.batch.len_on_disk(),
        };
        let spare = match self.housekeeping.take_spare() {
            Some(spare) => spare,
            // No spare is ready just after startup, or if writes outpace housekeeping.
            None => create_spare(&*self.file_system, &self.dir, head.number, self.spare_size())?,
        };
        self.active = activate(&*self.file_system, &self.dir, spare, &head)?;
        self.stats.fsyncs += 2;
        self.stats.written_bytes += self.active.start;
        let mut state = self.view.state_mut();
        state.segments.insert(self.active.number, self.active.segment());
        state.recount_segments(&[sealed]);
        state.note_checkpoint(sealed);
        drop(state);
        self.index_hot_segments(sealed);
        self.housekeeping.tables.has_changed = true;
        self.housekeeping.note_change();
        Ok(())
    }

    /// Returns the size of a spare: the configured size plus space for the checkpoints. It grows in
    /// steps, so that spares stay usable when the state changes slightly.
    pub(crate) fn spare_size(&self) -> u64 {
        spare_size(self.config.segment_bytes, self.active.start)
    }

    /// Rejects writes up front that could later run out of space. The last spare is reserved for
    /// space-reclaiming writes.
    pub(crate) fn space_for(&self, class: WriteClass) -> Result<(), SubmitError> {
        let left = self.active.size.saturating_sub(self.active.position.at);
        self.housekeeping.space(left, class, self.config.queue_bytes as u64)
    }

    pub(crate) fn needs_spare_urgently(&self) -> bool {
        let left = self.active.size.saturating_sub(self.active.position.at);
        self.housekeeping.is_short_of_spares(left, self.config.queue_bytes as u64)
    }
}

/// Returns the file size for `segment_bytes` of batches after `head` bytes of headers and
/// checkpoints.
pub(crate) fn spare_size(segment_bytes: u64, head: u64) -> u64 {
    sector_up(segment_bytes) + 2 * head.next_power_of_two()
}
