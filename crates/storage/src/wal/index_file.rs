//! Index files, with which a live segment becomes cold without being copied.
//!
//! Recovery scans a hot segment to find its entries. `NUMBER.index` lists them instead, as the footer
//! of a cold segment does. The segment keeps its name and format, so a release that does not know index
//! files scans it.
//!
//! A hot segment gets a preliminary index file as soon as two newer segments exist. That bounds the
//! scan of a recovery, however far the background jobs are behind.
//!
//! ```text
//! 0 magic   8 version   12 crc of 16..   16 salt   20 segment number   28 runs, as in a footer
//! ```
//!
//! **Invariant:** an index file is only a cache. If it is missing, invalid or incomplete, recovery
//! scans the segment, which is then hot again.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::cold::{Contents, decode_footer, encode_footer};
use super::format::{hot_file_name, u32_at};
use super::index::runs::{POINT_BYTES, Run};
use super::index::state::{Segment, State};
use super::log::Log;
use crate::error::WriteError;
use crate::file_system::{File, FileSystem};

const MAGIC: [u8; 8] = *b"QTWALIDX";
const VERSION: u32 = 1;
/// The offset of the bytes that the checksum covers.
const CHECKED_AT: usize = 16;

/// A segment stays in arrival order only if replaying its groups one by one reads at most this many
/// times their size. A rewrite sorts the entries of more finely interleaved groups.
const MAX_READ_AMPLIFICATION: u64 = 4;

/// Smaller segments get no preliminary index file, because their scan takes only a few reads.
const MIN_PRELIMINARY_BYTES: u64 = 1 << 20;

pub(crate) fn index_name(number: u64) -> String {
    format!("{number:016x}.index")
}

/// The fields that tie an index to one segment.
fn identity(number: u64, salt: u32) -> Vec<u8> {
    [&salt.to_le_bytes()[..], &number.to_le_bytes()].concat()
}

fn encode(number: u64, salt: u32, contents: &Contents) -> Vec<u8> {
    let checked = [identity(number, salt), encode_footer(contents)].concat();
    let crc = checksum::crc32c(&checked);
    [&MAGIC[..], &VERSION.to_le_bytes(), &crc.to_le_bytes(), &checked].concat()
}

fn decode(bytes: &[u8], number: u64, salt: u32) -> Option<Contents> {
    let (header, checked) = bytes.split_at_checked(CHECKED_AT)?;
    let is_intact = header.starts_with(&MAGIC)
        && u32_at(header, 8) == VERSION
        && u32_at(header, 12) == checksum::crc32c(checked);
    if !is_intact {
        return None;
    }
    let footer = checked.strip_prefix(&identity(number, salt)[..])?;
    decode_footer(footer)
}

/// Returns the runs that the index of a segment lists, or `None` if it has no valid index.
pub(crate) fn read(
    file_system: &dyn FileSystem,
    dir: &Path,
    number: u64,
    salt: u32,
) -> Option<Contents> {
    // The file is only a cache. After any error, the caller scans the segment instead.
    let file = file_system.open(&dir.join(index_name(number))).ok()?;
    let size = file.size().ok()?;
    let mut bytes = vec![0; usize::try_from(size).ok()?];
    file.read_at(&mut bytes, 0).ok()?;
    decode(&bytes, number, salt)
}

/// A planned index file.
pub(crate) struct Indexing {
    number: u64,
    bytes: Vec<u8>,
}

/// A segment whose index file is durable.
pub(crate) struct Indexed {
    number: u64,
    /// A new handle of the segment, without the writer's descriptor for direct I/O.
    file: Arc<dyn File>,
}

impl Indexing {
    /// Plans the index of a sealed hot segment, unless it is better rewritten.
    pub(crate) fn plan(log: &Log, state: &State, number: u64) -> Option<Self> {
        let segment = &state.segments[&number];
        let percent = u64::from(log.config.rewrite_live_percent);
        if segment.live_bytes * 100 <= segment.size * percent || log.view.damage.contains(number) {
            return None;
        }
        let contents = contents(state, number);
        let runs = contents.iter().flat_map(|(_, runs)| runs);
        let salt = segment.open.as_ref()?.salt;
        is_local(segment, runs).then(|| Self { number, bytes: encode(number, salt, &contents) })
    }

    pub(crate) fn run(
        &self,
        file_system: &dyn FileSystem,
        dir: &Path,
    ) -> Result<Indexed, WriteError> {
        let path = dir.join(index_name(self.number));
        let write = || -> io::Result<_> {
            file_system.replace_file(&path, &self.bytes)?;
            file_system.open(&dir.join(hot_file_name(self.number)))
        };
        match write() {
            Ok(file) => Ok(Indexed { number: self.number, file }),
            Err(source) => Err(WriteError { action: "write", path, source }),
        }
    }
}

/// Returns true if the `runs` of a segment can be read one by one without a rewrite.
pub(crate) fn is_local<'a>(segment: &Segment, runs: impl Iterator<Item = &'a Run>) -> bool {
    // A reader scans at most `POINT_BYTES` for the entries that follow a point.
    let scanned = |run: &Run| (run.points.len() as u64 * POINT_BYTES).min(segment.end - run.begin);
    runs.map(scanned).sum::<u64>() <= MAX_READ_AMPLIFICATION * segment.live_bytes
}

/// Returns the runs in a segment.
fn contents(state: &State, number: u64) -> Contents {
    let of_group = |runs: &[Run]| -> Vec<Run> {
        runs.iter().filter(|run| run.segment == number).cloned().collect()
    };
    let groups = state.groups.iter().map(|(group, log)| (*group, of_group(&log.runs)));
    groups.filter(|(_, runs)| !runs.is_empty()).collect()
}

impl Log {
    /// Writes the preliminary index files of the hot segments before `newest_sealed`.
    pub(crate) fn index_hot_segments(&self, newest_sealed: u64) {
        let state = self.view.state();
        // The runs of a faulty group may lack their points.
        if state.groups.values().any(|log| log.fault.is_some()) {
            return;
        }
        let mut files = Vec::new();
        for (number, segment) in state.segments.range(..newest_sealed) {
            let needs_index = segment.is_hot()
                && !segment.has_index_file
                && segment.size >= MIN_PRELIMINARY_BYTES
                && !self.view.damage.contains(*number);
            if needs_index && let Some(open) = &segment.open {
                files.push((*number, encode(*number, open.salt, &contents(&state, *number))));
            }
        }
        drop(state);
        for (number, bytes) in files {
            // The file is only a cache, so it needs no fsync, and a failure is harmless.
            let created = self.file_system.create(&self.dir.join(index_name(number)));
            if let Err(error) = created.and_then(|file| file.write_at(&bytes, 0)) {
                tracing::debug!(%error, "cannot write the index file of a WAL segment");
            }
            if let Some(segment) = self.view.state_mut().segments.get_mut(&number) {
                segment.has_index_file = true;
            }
        }
    }

    pub(crate) fn finish_indexing(&mut self, Indexed { number, file }: Indexed) {
        if let Some(segment) = self.view.state_mut().segments.get_mut(&number) {
            segment.is_indexed = true;
            segment.has_index_file = true;
            // Recycling counts the references to one handle, so a reader's handle must stay in use.
            if let Some(open) = &mut segment.open
                && Arc::strong_count(&open.file) == 1
            {
                open.file = self.handles.adopt(self.dir.join(hot_file_name(number)), file);
            }
        }
        self.housekeeping.note_change();
    }
}

#[cfg(test)]
mod tests {
    use consensus::GroupId;

    use super::*;

    /// The index of [`two_groups`] in segment 7 with salt 9.
    const VERSION_1: &[u8] = include_bytes!("../../tests/fixtures/index-1");

    fn two_groups() -> Contents {
        let run = |term, first: u64, at: u64| {
            let mut run = Run::new(term, 7, first);
            for n in 0..4 {
                run.add(first + n, at + n * 40_000, 20_000);
            }
            run
        };
        vec![(GroupId(1), vec![run(2, 1, 4096)]), (GroupId(5), vec![run(3, 100, 24_096)])]
    }

    #[test]
    fn version_1_is_written_and_read() {
        assert_eq!(encode(7, 9, &two_groups()), VERSION_1);
        assert_eq!(decode(VERSION_1, 7, 9), Some(two_groups()));
    }

    #[test]
    fn changed_shortened_or_foreign_index_is_ignored() {
        for at in 0..VERSION_1.len() {
            let mut changed = VERSION_1.to_vec();
            changed[at] ^= 2;
            assert_eq!(decode(&changed, 7, 9), None, "byte {at}");
            assert_eq!(decode(&VERSION_1[..at], 7, 9), None, "length {at}");
        }
        assert_eq!((decode(VERSION_1, 8, 9), decode(VERSION_1, 7, 10)), (None, None));
    }
}
