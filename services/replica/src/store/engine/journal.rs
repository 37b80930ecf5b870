//! Repairs, checks and measures fjall's journal files.
//!
//! They hold the batches of 0.3.0 and earlier, and the small checkpoints on a full disk. A power
//! loss can leave a hole before later data.
//! fjall drops an unterminated batch, but refuses to open a journal with a corrupt terminated one.
//! Such a journal is truncated at that batch; the log has the lost entries.
//!
//! A batch is a start (tag, number of items, sequence number), its items, and an end (tag, hash of
//! the items, trailer). All numbers are little endian.

use std::fs::{self, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

const START: u8 = 1;
const START_BYTES: usize = 1 + 4 + 8;
const ITEM: u8 = 2;
/// Tag, kind, compression, keyspace, and the lengths of key, value and stored value.
const ITEM_BYTES: usize = 1 + 1 + 1 + 8 + 2 + 4 + 4;
const END: u8 = 3;
const END_BYTES: usize = 1 + 8 + 4;
const CLEAR: u8 = 4;
const CLEAR_BYTES: usize = 1 + 8;
/// The size of the first read of a journal that is probably empty.
const FIRST_CHUNK_BYTES: usize = 4096;
/// The distance between two consecutive batches that is still plausible. Each flush and each
/// compaction also takes a sequence number.
const MAX_SEQUENCE_STEP: u64 = 8;

/// The sequence numbers of the intact batches of all journals, oldest first.
pub(super) struct Sequences {
    journals: usize,
    numbers: Vec<u64>,
    /// A journal other than the active one is damaged, although it was synced.
    has_damaged_sealed: bool,
}

impl Sequences {
    pub(super) fn read(dir: &Path) -> io::Result<Self> {
        let paths = all(dir)?;
        let mut sequences =
            Self { journals: paths.len(), numbers: Vec::new(), has_damaged_sealed: false };
        for path in &paths {
            let is_sealed = Some(path) != paths.last();
            let file = fs::File::open(path)?;
            // The active journal is preallocated, and its unwritten part is a hole.
            let limit = if is_sealed { u64::MAX } else { file.metadata()?.blocks() * 512 };
            let mut journal = Vec::new();
            file.take(limit).read_to_end(&mut journal)?;
            let mut rest = &journal[..];
            while let Some(next) = after_batch(rest) {
                sequences.numbers.extend(sequence_number(rest));
                rest = next;
            }
            sequences.has_damaged_sealed |= is_sealed && rest.iter().any(|byte| *byte != 0);
        }
        Ok(sequences)
    }

    /// Returns whether there is no journal file.
    pub(super) const fn is_empty(&self) -> bool {
        self.journals == 0
    }

    /// Returns whether the batches follow without a gap after `flushed`, the last one in a table.
    pub(super) fn continue_from(&self, flushed: Option<u64>) -> bool {
        let flushed = flushed.unwrap_or_default();
        let mut previous = flushed;
        let has_gap = self.numbers.iter().filter(|number| **number > flushed).any(|number| {
            number.saturating_sub(std::mem::replace(&mut previous, *number)) > MAX_SEQUENCE_STEP
        });
        !has_gap && !self.has_damaged_sealed && self.numbers.is_sorted()
    }
}

/// Truncates the active journal after its last intact batch. Older journals were synced.
pub(super) fn truncate(dir: &Path) -> io::Result<()> {
    let Some(path) = newest(dir)? else { return Ok(()) };
    let intact_len = intact_len(&fs::read(&path)?);
    let file = OpenOptions::new().write(true).open(&path)?;
    file.set_len(intact_len as u64)?;
    file.sync_all()
}

/// Writes the intact batches of the active journal again, and syncs them.
///
/// After a failed fsync, Linux keeps the unwritten pages in its cache and marks them clean. fjall would
/// recover batches that are not on the disk, and the node would then compact the log that has them.
pub(super) fn rewrite(dir: &Path) -> io::Result<()> {
    if !dir.try_exists()? {
        return Ok(());
    }
    let Some(path) = newest(dir)? else { return Ok(()) };
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut journal = Vec::new();
    // The journal is preallocated with a hole, so read only as far as its batches may go.
    let mut intact = 0;
    loop {
        let chunk_bytes = journal.len().max(FIRST_CHUNK_BYTES);
        let read = (&file).take(chunk_bytes as u64).read_to_end(&mut journal)?;
        intact += intact_len(&journal[intact..]);
        if read == 0 || journal.get(intact).is_some_and(|tag| *tag != START) {
            break;
        }
    }
    if intact == 0 {
        return Ok(());
    }
    file.write_all_at(&journal[..intact], 0)?;
    file.sync_data()
}

/// Empties the journals of a closed database, all of whose batches are in tables. The active file
/// stays, because fjall recovers its sequence number only if it finds one.
pub(super) fn clear(dir: &Path) -> io::Result<()> {
    let mut journals = all(dir)?;
    let Some(path) = journals.pop() else { return Ok(()) };
    for sealed in journals {
        fs::remove_file(sealed)?;
        // A sealed journal must not reappear without the batches that followed it.
        fs::File::open(dir)?.sync_all()?;
    }
    let file = OpenOptions::new().write(true).open(&path)?;
    file.set_len(0)?;
    file.sync_all()
}

/// Disk space that the active journal occupies. The file is sparse.
pub(super) fn allocated_bytes(dir: &Path) -> io::Result<u64> {
    let Some(path) = newest(dir)? else { return Ok(0) };
    Ok(fs::metadata(path)?.blocks() * 512)
}

/// Disk space that all journals occupy.
pub(super) fn total_allocated_bytes(dir: &Path) -> io::Result<u64> {
    // fjall may remove a sealed journal at any time.
    let files = all(dir)?.into_iter().filter_map(|path| fs::metadata(path).ok());
    Ok(files.map(|file| file.blocks() * 512).sum())
}

fn newest(dir: &Path) -> io::Result<Option<PathBuf>> {
    Ok(all(dir)?.pop())
}

/// Lists the journals, oldest first.
fn all(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut journals = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".jnl"));
        if let Some(number) = number.and_then(|number| number.parse::<u64>().ok()) {
            journals.push((number, path));
        }
    }
    journals.sort();
    Ok(journals.into_iter().map(|(_, path)| path).collect())
}

/// Returns the sequence number of the first batch.
fn sequence_number(journal: &[u8]) -> Option<u64> {
    let start = journal.get(..START_BYTES)?;
    start.last_chunk().copied().map(u64::from_le_bytes)
}

/// Returns the length of the leading intact batches.
fn intact_len(journal: &[u8]) -> usize {
    let mut rest = journal;
    while let Some(next) = after_batch(rest) {
        rest = next;
    }
    journal.len() - rest.len()
}

/// Returns the bytes after the first batch, if that is intact.
fn after_batch(journal: &[u8]) -> Option<&[u8]> {
    let (start, items) = journal.split_at_checked(START_BYTES)?;
    let mut rest = items;
    for _ in 0..u32::from_le_bytes(*start[1..].first_chunk()?) {
        rest = after_item(rest)?;
    }
    let hash = xxh3_64(&items[..items.len() - rest.len()]);
    let (end, next) = rest.split_at_checked(END_BYTES)?;
    let is_intact = start[0] == START && end[0] == END && end[1..].starts_with(&hash.to_le_bytes());
    is_intact.then_some(next)
}

fn after_item(items: &[u8]) -> Option<&[u8]> {
    match *items.first()? {
        ITEM => {
            let lengths = items.get(11..ITEM_BYTES)?;
            let key = u16::from_le_bytes(*lengths.first_chunk()?);
            let stored = u32::from_le_bytes(*lengths.last_chunk()?);
            items.get(ITEM_BYTES + usize::from(key) + stored as usize..)
        }
        CLEAR => items.get(CLEAR_BYTES..),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use replication::command::{Change, Command, Space};
    use replication::{Epoch, Head};

    use super::*;
    use crate::store::engine::fjall::Store;
    use crate::store::engine::{DecodedEntry, Engine as _};

    const BATCHES: u64 = 20;

    /// Writes batches of one value each, and returns the journal's path.
    fn written(dir: &Path) -> PathBuf {
        let store = Store::open(dir, "g").unwrap();
        let mut head = Head::genesis("g");
        for i in 0..BATCHES {
            let key = Space::User.key(&[i as u8]);
            let value = Bytes::from(vec![b'v'; 700]);
            let change = Change::Put { key, value, content_type: None, expires_at_ms: Some(i) };
            let command = Command::Write { changes: vec![change] };
            let entry = head.extend(Epoch(1), command.encode());
            head = entry.head();
            let mutations = command.mutations(entry.position);
            store.apply(&[Arc::new(DecodedEntry { head, mutations, check: None })]).unwrap();
            store.persist_to_journal().unwrap();
        }
        newest(dir).unwrap().unwrap()
    }

    #[test]
    fn intact_journal_is_not_truncated() {
        let dir = tempfile::tempdir().unwrap();
        written(dir.path());
        truncate(dir.path()).unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        assert_eq!(store.applied().head.index().0, BATCHES);
    }

    #[test]
    fn rewrite_writes_batches_again_and_changes_no_byte() {
        let dir = tempfile::tempdir().unwrap();
        let path = written(dir.path());
        let before = fs::read(&path).unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        rewrite(dir.path()).unwrap();
        assert_ne!(file.metadata().unwrap().modified().unwrap(), std::time::UNIX_EPOCH);
        assert!(fs::read(&path).unwrap() == before);
    }

    #[test]
    fn journal_is_truncated_at_first_hole() {
        let dir = tempfile::tempdir().unwrap();
        let path = written(dir.path());
        let journal = fs::read(&path).unwrap();
        let written = journal.iter().rposition(|byte| *byte != 0).unwrap();
        let mut last = 0;
        for hole in (0..written).step_by(501) {
            let mut corrupt = journal.clone();
            corrupt[hole..hole + 100].fill(0);
            fs::write(&path, corrupt).unwrap();
            let store = Store::open(dir.path(), "g").unwrap();
            let applied = store.applied().head.index().0;
            assert!((last..BATCHES).contains(&applied), "{applied} after {last}, hole at {hole}");
            assert!(crate::store::verify::matches_digest(&store).unwrap(), "hole at {hole}");
            last = applied;
        }
        assert!(last >= BATCHES - 2);
    }
}
