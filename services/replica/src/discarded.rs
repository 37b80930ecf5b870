//! Writes that this node had as a primary and its successor did not: kept in a file, for a person
//! to look at.
//!
//! `discarded/entries` in the data directory holds the entries as they stood in the log, framed as
//! peers send them. When it is full it becomes `discarded/older`, in the place of the one before.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use replication::{Entry, Position, discarded, wire};

/// Bytes of one of the two files.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The files. Clones share them; only the owner task writes.
#[derive(Clone, Debug)]
pub(crate) struct Discarded {
    dir: PathBuf,
    count: Arc<AtomicU64>,
}

impl Discarded {
    pub(crate) fn open(data_dir: &Path) -> io::Result<Self> {
        let discarded = Self { dir: data_dir.join("discarded"), count: Arc::default() };
        let found = discarded.read()?.len() as u64;
        discarded.count.store(found, Ordering::Relaxed);
        let path = discarded.dir.join("entries");
        if path.exists() {
            // A crash may have cut the last one short: it is still in the log, and comes again.
            let (_, whole) = load(&path)?;
            OpenOptions::new().write(true).open(&path)?.set_len(whole)?;
        }
        Ok(discarded)
    }

    /// How many entries there are.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Keeps those of the entries that changed users' keys. They are on the disk when this returns.
    pub(crate) fn keep<'a>(&self, entries: impl Iterator<Item = &'a Entry>) -> io::Result<()> {
        // One that cannot be read is kept as well: a later version may know it.
        let counts =
            |entry: &&Entry| discarded::changes(entry).map_or(true, |changes| !changes.is_empty());
        let kept: Vec<_> = entries.filter(counts).collect();
        if kept.is_empty() {
            return Ok(());
        }
        std::fs::create_dir_all(&self.dir)?;
        let path = self.dir.join("entries");
        if path.metadata().is_ok_and(|file| FILE_BYTES_MAX <= file.len()) {
            std::fs::rename(&path, self.dir.join("older"))?;
        }
        let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
        for entry in &kept {
            file.write_all(&wire::encode(*entry))?;
        }
        file.sync_all()?;
        File::open(&self.dir)?.sync_all()?;
        self.count.fetch_add(kept.len() as u64, Ordering::Relaxed);
        tracing::warn!(
            entries = kept.len(),
            "saved writes that the new primary does not have; list them with GET \
             /v1/replication/discarded"
        );
        Ok(())
    }

    /// All of them, in the order of their positions. A crash may have kept one twice.
    pub(crate) fn read(&self) -> io::Result<BTreeMap<Position, Entry>> {
        let mut entries = BTreeMap::new();
        for name in ["older", "entries"] {
            match load(&self.dir.join(name)) {
                Ok((found, _)) => {
                    entries.extend(found.into_iter().map(|entry| (entry.position, entry)));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => (),
                Err(error) => return Err(error),
            }
        }
        Ok(entries)
    }
}

/// The entries of a file, and how many bytes of it they take.
fn load(path: &Path) -> io::Result<(Vec<Entry>, u64)> {
    let bytes = std::fs::read(path)?;
    let mut buffer = BytesMut::from(&bytes[..]);
    let (mut entries, mut whole) = (Vec::new(), 0);
    while let Ok(Some(entry)) = wire::decode::<Entry>(&mut buffer) {
        entries.push(entry);
        whole = bytes.len() - buffer.len();
    }
    Ok((entries, whole as u64))
}

#[cfg(test)]
mod tests {
    use replication::command::{Change, Command, Space};
    use replication::{Epoch, Head};

    use super::*;

    #[test]
    fn what_was_kept_is_there_after_a_restart_once() {
        let dir = tempfile::tempdir().unwrap();
        let delete = Change::Delete { key: Space::User.key(b"a") };
        let delete = Command::Write { changes: vec![delete] }.encode();
        let begin = Head::genesis("g").extend(Epoch(1), Command::Begin.encode());
        let entry = begin.head().extend(Epoch(1), delete);
        let discarded = Discarded::open(dir.path()).unwrap();
        for _ in 0..2 {
            discarded.keep([&begin, &entry].into_iter()).unwrap();
        }
        // The power went while a third was written.
        let path = dir.path().join("discarded/entries");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes.extend([9, 0, 0, 0, 1]);
        std::fs::write(&path, bytes).unwrap();
        let again = Discarded::open(dir.path()).unwrap();
        again.keep([&entry].into_iter()).unwrap();
        assert_eq!(load(&path).unwrap().0.len(), 3);
        assert_eq!(again.read().unwrap().into_values().collect::<Vec<_>>(), [entry]);
    }
}
