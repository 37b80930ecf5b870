//! Archive of the writes that a failover discarded from this node's log, for manual recovery.
//!
//! `discarded/entries` in the data directory holds the log entries as peer protocol frames. When it
//! is full, it is renamed to `discarded/older`, or to `older-2`, `older-3` and so on. The service
//! never removes these files, because they may be the only copy of the writes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use replication::{Entry, Hash, Position, discarded, wire};
use storage::{FileSystem as _, RealFileSystem};

/// Size at which a new file is started.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Size of the commands in one page, beyond its first position.
const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// One page of discarded entries, in the order of their positions.
pub(crate) struct Page {
    pub(crate) entries: Vec<Entry>,
    /// The cursor of the next page, if there is one.
    pub(crate) next: Option<Position>,
}

/// The archive files. Clones share them; only the driver writes.
#[derive(Clone, Debug)]
pub(crate) struct Discarded {
    dir: PathBuf,
    count: Arc<AtomicU64>,
    /// `entries` is from an earlier process, whose last sync may have failed.
    needs_rewrite: Arc<AtomicBool>,
}

impl Discarded {
    pub(crate) fn open(data_dir: &Path) -> io::Result<Self> {
        let discarded = Self {
            dir: data_dir.join("discarded"),
            count: Arc::default(),
            needs_rewrite: Arc::default(),
        };
        for path in discarded.files()? {
            let hashes: BTreeSet<_> = load(&path)?.entries.iter().map(|entry| entry.hash).collect();
            discarded.count.fetch_add(hashes.len() as u64, Ordering::Relaxed);
        }
        let path = discarded.dir.join("entries");
        if path.exists() {
            // Truncate an entry that a crash tore. It is still in the log and will be saved again.
            let intact_bytes = load(&path)?.intact_bytes;
            OpenOptions::new().write(true).open(&path)?.set_len(intact_bytes)?;
            discarded.needs_rewrite.store(true, Ordering::Relaxed);
        }
        Ok(discarded)
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Durably saves those of `entries` that changed user keys.
    pub(crate) fn save<'a>(&self, entries: impl Iterator<Item = &'a Entry>) -> io::Result<()> {
        // Also save an undecodable entry: a later release may understand it.
        let has_changes =
            |entry: &Entry| discarded::changes(entry).map_or(true, |changes| !changes.is_empty());
        let changed: Vec<_> = entries.map(without_edits).filter(has_changes).collect();
        if changed.is_empty() {
            return Ok(());
        }
        RealFileSystem.create_dir_all(&self.dir)?;
        let path = self.dir.join("entries");
        if self.needs_rewrite.swap(false, Ordering::Relaxed) && path.exists() {
            rewrite(&path)?;
        }
        if path.metadata().is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
            std::fs::rename(&path, self.unused_archive_name())?;
        }
        let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
        for entry in &changed {
            file.write_all(&wire::encode(entry))?;
        }
        file.sync_all()?;
        File::open(&self.dir)?.sync_all()?;
        self.count.fetch_add(changed.len() as u64, Ordering::Relaxed);
        tracing::warn!(
            entries = changed.len(),
            "saved writes that the new primary does not have; list them with GET \
             /v1/replication/discarded"
        );
        Ok(())
    }

    fn unused_archive_name(&self) -> PathBuf {
        let mut path = self.dir.join("older");
        let mut number = 1;
        while path.exists() {
            number += 1;
            path = self.dir.join(format!("older-{number}"));
        }
        path
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let listing = match std::fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            listing => listing?.collect::<io::Result<Vec<_>>>()?,
        };
        let is_ours = |name: &str| name == "entries" || name.starts_with("older");
        let files = listing.iter().filter(|file| file.file_name().to_str().is_some_and(is_ours));
        Ok(files.map(std::fs::DirEntry::path).collect())
    }

    /// Returns the entries of at most `limit` positions after `after`. Reads one file at a time.
    ///
    /// A crash may have saved an entry twice, and two dropped histories may share a position.
    pub(crate) fn page(&self, after: Option<Position>, limit: usize) -> io::Result<Page> {
        let mut found = BTreeMap::<Position, BTreeMap<Hash, Entry>>::new();
        let mut bytes = 0;
        // The lowest position that did not fit.
        let mut end: Option<Position> = None;
        for path in self.files()? {
            for entry in load(&path)?.entries {
                let position = entry.position;
                let size = entry.command.len();
                if Some(position) <= after || end.is_some_and(|end| position >= end) {
                    continue;
                }
                if found.entry(position).or_default().insert(entry.hash, entry).is_none() {
                    bytes += size;
                }
                while (found.len() > limit || (bytes > PAGE_BYTES_MAX && found.len() > 1))
                    && let Some((last, dropped)) = found.pop_last()
                {
                    bytes -= dropped.values().map(|entry| entry.command.len()).sum::<usize>();
                    end = Some(last);
                }
            }
        }
        let next = if end.is_some() { found.keys().next_back().copied() } else { None };
        Ok(Page { entries: found.into_values().flat_map(BTreeMap::into_values).collect(), next })
    }
}

/// Writes a file again, and syncs it. After a failed fsync, its end may be only in the page cache, and
/// the hole on the disk would hide every entry that follows it.
fn rewrite(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    file.write_all_at(&std::fs::read(path)?, 0)?;
    file.sync_data()
}

/// Edits have no meaning without the state that the node discards with them.
fn without_edits(entry: &Entry) -> Entry {
    let command = entry.command.slice_ref(super::edits::without_edits(&entry.command));
    Entry { position: entry.position, hash: entry.hash, command }
}

/// The complete entries of an archive file.
struct FileContents {
    entries: Vec<Entry>,
    /// The size of these entries. A torn entry may follow them.
    intact_bytes: u64,
}

/// Decodes the first frame. Unlike a peer's, it can have a whole write that has spanned log entries.
fn split_entry(bytes: &[u8]) -> Option<(Entry, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (frame, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some((postcard::from_bytes(frame).ok()?, rest))
}

fn load(path: &Path) -> io::Result<FileContents> {
    let bytes = std::fs::read(path)?;
    let mut buffer = &bytes[..];
    let mut entries = Vec::new();
    let mut intact_bytes = 0;
    while let Some((entry, rest)) = split_entry(buffer) {
        buffer = rest;
        entries.push(entry);
        intact_bytes = bytes.len() - buffer.len();
    }
    Ok(FileContents { entries, intact_bytes: intact_bytes as u64 })
}

#[cfg(test)]
mod tests {
    use replication::command::{Change, Command, Space};
    use replication::{Epoch, Head};

    use super::*;

    #[test]
    fn write_is_saved_without_its_edits() {
        let dir = tempfile::tempdir().unwrap();
        let entry = Head::genesis("g").extend(Epoch(1), crate::log::edits::tests::FIXTURE.into());
        let file = Discarded::open(dir.path()).unwrap();
        file.save(std::iter::once(&entry)).unwrap();
        let saved = file.page(None, 1).unwrap().entries;
        assert_eq!(discarded::changes(&saved[0]).unwrap().len(), 1);
    }

    #[test]
    fn saved_entry_survives_torn_tail_and_is_listed_once() {
        let dir = tempfile::tempdir().unwrap();
        let delete = Change::Delete { key: Space::User.key(b"a") };
        let delete = Command::Write { changes: vec![delete] }.encode();
        let begin = Head::genesis("g").extend(Epoch(1), Command::Begin.encode());
        let entry = begin.head().extend(Epoch(1), delete);
        let discarded = Discarded::open(dir.path()).unwrap();
        for _ in 0..2 {
            discarded.save([&begin, &entry].into_iter()).unwrap();
        }
        // Simulate a power loss during a third write.
        let path = dir.path().join("discarded/entries");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes.extend([9, 0, 0, 0, 1]);
        std::fs::write(&path, bytes).unwrap();
        let reopened = Discarded::open(dir.path()).unwrap();
        reopened.save([&entry].into_iter()).unwrap();
        assert_eq!(load(&path).unwrap().entries.len(), 3);
        assert_eq!(reopened.page(None, 10).unwrap().entries, [entry]);
    }

    #[test]
    fn third_full_file_does_not_overwrite_first() {
        let dir = tempfile::tempdir().unwrap();
        let discarded = Discarded::open(dir.path()).unwrap();
        let delete = Change::Delete { key: Space::User.key(b"a") };
        let delete = Command::Write { changes: vec![delete] }.encode();
        let mut head = Head::genesis("g");
        let mut entries = Vec::new();
        for _ in 0..3 {
            let entry = head.extend(Epoch(1), delete.clone());
            discarded.save([&entry].into_iter()).unwrap();
            let file = OpenOptions::new().write(true).open(dir.path().join("discarded/entries"));
            file.unwrap().set_len(FILE_BYTES_MAX).unwrap();
            head = entry.head();
            entries.push(entry);
        }
        let first = discarded.page(None, 2).unwrap();
        assert_eq!(first.entries, entries[..2]);
        let second = discarded.page(first.next, 2).unwrap();
        assert_eq!((&second.entries[..], second.next), (&entries[2..], None));
    }
}
