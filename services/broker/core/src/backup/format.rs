//! The backup file, version 1.
//!
//! ```text
//! file   = "QTBROKR1\n" | summary (JSON) "\n" | group … | End | SHA-256 of all preceding bytes
//! group  = Group | State … | Entries …                  the catalog is the first group
//! record = length (u32 LE) | CRC-32C (u32 LE) | postcard
//! ```
//!
//! The CRC keeps corrupt bytes away from the decoders. The SHA-256 proves that the file is complete.

use std::io::{self, BufRead, ErrorKind, Read as _, Write};
use std::ops::RangeInclusive;

use api::broker::{BACKUP_MAGIC, BackupSummary, MAX_BACKUP_SUMMARY_BYTES};
use bytes::Bytes;
use consensus::{Entry, EntryKind, GroupId, Index};
use messaging::export::{Export, StatePart};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use storage::Wal;

/// Maximum length of a record. A log entry has at most 15 MiB.
const MAX_RECORD_BYTES: usize = 16 << 20;
/// Limits of one read from the WAL. Each entry of a read can keep a buffer of `READ_BYTES` alive,
/// so their product bounds the memory for entries that lie far apart.
const READ_BYTES: usize = 64 << 10;
const READ_ENTRIES: u64 = 256;

/// The order of the variants is part of the format.
#[derive(Debug, Serialize, Deserialize)]
pub enum Record {
    /// Starts a group. None of its entries has an index above `last_index`.
    Group {
        id: GroupId,
        last_index: Index,
    },
    State(StatePart),
    /// Log entries in ascending order. The payload is empty unless the entry is a command.
    Entries(Vec<(Index, Bytes)>),
    End,
}

impl Record {
    pub(super) fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        let bytes = postcard::to_stdvec(self).map_err(io::Error::other)?;
        let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        output.write_all(&len.to_le_bytes())?;
        output.write_all(&checksum::crc32c(&bytes).to_le_bytes())?;
        output.write_all(&bytes)
    }
}

/// The first two lines of a backup.
pub(super) fn header(summary: &BackupSummary) -> Vec<u8> {
    let summary = serde_json::to_vec(summary).expect("serializing a summary cannot fail");
    [BACKUP_MAGIC.as_slice(), &summary, b"\n"].concat()
}

/// Writes the records of one group. Blocks on the disk if `export` has entries.
pub(super) fn write_group(
    output: &mut dyn Write,
    id: GroupId,
    export: Export,
    wal: &Wal,
) -> io::Result<()> {
    let last_index = export.entries().last().map_or(Index(1), |range| *range.end());
    Record::Group { id, last_index }.write(output)?;
    let mut ranges = export.encode(&mut |part| Record::State(part).write(output))?;
    let mut remaining = ranges.as_mut_slice();
    while !remaining.is_empty() {
        Record::Entries(read_next(wal, id, &mut remaining)?).write(output)?;
    }
    Ok(())
}

/// Reads at least one entry from the start of `remaining`, and removes those that it has read. The
/// payload is empty unless the entry is a command.
pub(super) fn read_next(
    wal: &Wal,
    id: GroupId,
    remaining: &mut &mut [RangeInclusive<Index>],
) -> io::Result<Vec<(Index, Bytes)>> {
    let next_ranges = next_read(remaining);
    let entries = wal.read_ranges(id, &next_ranges, READ_BYTES).map_err(io::Error::other)?;
    let mut payloads = Vec::with_capacity(entries.len());
    let mut entries = entries.into_iter();
    while let Some(range) = remaining.first() {
        let index = *range.start();
        let entry = match entries.next() {
            Some(entry) if entry.index == index => entry,
            None if !payloads.is_empty() => break,
            _ => return Err(io::Error::other(format!("log entry {index} is missing"))),
        };
        payloads.push((index, command_of(entry)));
        skip_through(remaining, index);
    }
    Ok(payloads)
}

/// Returns the payload of a command, and no bytes for any other entry.
pub(super) fn command_of(entry: Entry) -> Bytes {
    if entry.kind == EntryKind::Command { entry.payload } else { Bytes::new() }
}

/// Removes the indexes up to `last` from ascending ranges.
pub fn skip_through(remaining: &mut &mut [RangeInclusive<Index>], last: Index) {
    while remaining.first().is_some_and(|range| *range.end() <= last) {
        remaining.split_off_first_mut();
    }
    if let Some(range) = remaining.first_mut() {
        *range = last.next().max(*range.start())..=*range.end();
    }
}

/// The first [`READ_ENTRIES`] indexes of `ranges`.
fn next_read(ranges: &[RangeInclusive<Index>]) -> Vec<RangeInclusive<Index>> {
    let mut remaining = READ_ENTRIES;
    let clipped = ranges.iter().map_while(|range| {
        let last = range.end().0.min(range.start().0 + remaining.checked_sub(1)?);
        remaining -= last - range.start().0 + 1;
        Some(*range.start()..=Index(last))
    });
    clipped.collect()
}

/// The reason that a file cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(transparent)]
    Io(io::Error),
    #[error("it is a coordinator backup; restore it with `quartet-coordinator restore`")]
    Coordinator,
    #[error("it is a replica snapshot; restore it with `quartet-replica restore`")]
    Replica,
    #[error("it is not a broker backup; create one with `quartet broker snapshot FILE`")]
    Foreign,
    #[error("it has a newer format than this release reads; use the release that wrote it")]
    Version,
    #[error("it is truncated; use another backup, and check that its download succeeded")]
    Truncated,
    #[error("it is corrupt ({0}); use another backup")]
    Corrupt(&'static str),
}

impl From<io::Error> for FormatError {
    fn from(error: io::Error) -> Self {
        if error.kind() == ErrorKind::UnexpectedEof { Self::Truncated } else { Self::Io(error) }
    }
}

/// Reads a backup record by record.
pub struct Reader<R> {
    input: R,
    hash: Sha256,
    /// A record that was read ahead.
    pending: Option<Record>,
}

impl<R: BufRead> Reader<R> {
    pub fn open(mut input: R) -> Result<(Self, BackupSummary), FormatError> {
        let mut line = Vec::new();
        input.by_ref().take(BACKUP_MAGIC.len() as u64).read_to_end(&mut line)?;
        match line.as_slice() {
            magic if magic == BACKUP_MAGIC => {}
            magic if BACKUP_MAGIC.starts_with(magic) => return Err(FormatError::Truncated),
            magic if magic.starts_with(b"QTBROKR") => return Err(FormatError::Version),
            magic if magic.starts_with(b"QTCOORD") => return Err(FormatError::Coordinator),
            b"{\"algorit" | b"{\"group\":" => return Err(FormatError::Replica),
            _ => return Err(FormatError::Foreign),
        }
        input.by_ref().take(MAX_BACKUP_SUMMARY_BYTES).read_until(b'\n', &mut line)?;
        if input.fill_buf()?.is_empty() {
            return Err(FormatError::Truncated);
        }
        let summary = serde_json::from_slice(&line[BACKUP_MAGIC.len()..])
            .map_err(|_| FormatError::Corrupt("invalid summary line"))?;
        Ok((Self { input, hash: Sha256::new_with_prefix(&line), pending: None }, summary))
    }

    pub fn next_record(&mut self) -> Result<Record, FormatError> {
        if let Some(record) = self.pending.take() {
            return Ok(record);
        }
        let mut len = [0; 4];
        let mut crc = [0; 4];
        self.read(&mut len)?;
        self.read(&mut crc)?;
        let len = u32::from_le_bytes(len) as usize;
        if len > MAX_RECORD_BYTES {
            return Err(FormatError::Corrupt("invalid record length"));
        }
        let mut bytes = vec![0; len];
        self.read(&mut bytes)?;
        if checksum::crc32c(&bytes) != u32::from_le_bytes(crc) {
            return Err(FormatError::Corrupt("record checksum mismatch"));
        }
        postcard::from_bytes(&bytes).map_err(|_| FormatError::Corrupt("invalid record"))
    }

    /// The next part of the current group's state, if there is one.
    pub fn next_state(&mut self) -> Result<Option<StatePart>, FormatError> {
        match self.next_record()? {
            Record::State(part) => return Ok(Some(part)),
            other => self.pending = Some(other),
        }
        Ok(None)
    }

    /// The next entries of the current group, if there are any.
    pub fn next_entries(&mut self) -> Result<Option<Vec<(Index, Bytes)>>, FormatError> {
        match self.next_record()? {
            Record::Entries(entries) => return Ok(Some(entries)),
            other => self.pending = Some(other),
        }
        Ok(None)
    }

    /// Verifies the checksum that follows [`Record::End`].
    pub fn finish(mut self) -> Result<(), FormatError> {
        let mut checksum = [0; 32];
        self.input.read_exact(&mut checksum)?;
        if self.hash.finalize()[..] != checksum {
            return Err(FormatError::Corrupt("SHA-256 mismatch"));
        }
        if !self.input.fill_buf()?.is_empty() {
            return Err(FormatError::Corrupt("data follows the checksum"));
        }
        Ok(())
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.input.read_exact(buffer)?;
        self.hash.update(&*buffer);
        Ok(())
    }
}
