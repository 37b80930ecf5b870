//! Detects damaged engine files at startup.
//!
//! fjall verifies the blocks of its tables and the batches of its journals. It trusts its other
//! files, takes a missing one for an unfinished database, and silently skips the rest of a damaged
//! journal. The checks here turn all of that into an error for which
//! [`EngineError::is_corruption`] holds, so that the node rebuilds its state.

use std::fs;
use std::io::{self, ErrorKind};
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use fjall::AbstractTree as _;
use xxhash_rust::xxh3::xxh3_128;

use super::Store;
use crate::store::engine::{EngineError, Result, io_error, is_damage, journal};
use crate::store::verify::matches_digest;

impl Store {
    /// Opens the store that an earlier process has left in `dir`, and checks its files.
    pub(crate) fn open_checked(dir: &Path, group: &str, cache_bytes: u64) -> Result<Self> {
        require_file(dir.join("version"))?;
        for keyspace in list(dir.join("keyspaces")) {
            check_manifest(&keyspace)?;
        }
        let journals = journal::Sequences::read(dir).map_err(read_error(dir))?;
        if journals.is_empty() {
            // fjall would restart its sequence numbers, and old records would hide new ones.
            return Err(EngineError::MissingFile(dir.join("*.jnl")));
        }
        // The engine does not open without its lock file, which an operator may have deleted as
        // stale.
        let lock = dir.join("lock");
        if !lock.exists() {
            fs::File::create(&lock).map_err(io_error("create", &lock))?;
        }
        let damaged = || EngineError::DamagedFile(dir.to_owned());
        let store = match catch_unwind(|| Self::with_cache(dir, group, cache_bytes)) {
            Ok(Err(EngineError::Fjall(fjall::Error::Io(error)))) if is_damage(&error) => {
                return Err(damaged());
            }
            Ok(opened) => opened?,
            // fjall asserts some properties of its files.
            Err(_panic) => return Err(damaged()),
        };
        let flushed = store.writer()?.keyspace.tree.get_highest_persisted_seqno();
        if !journals.continue_from(flushed) {
            tracing::info!("the engine's journals may lack batches; verifying the stored state");
            if !matches_digest(&store)? {
                return Err(damaged());
            }
        }
        Ok(store)
    }
}

/// Fails if a keyspace has tables but has lost its file `current`. fjall would take it for an
/// unfinished keyspace and delete the tables.
pub(super) fn check_keyspaces(dir: &Path) -> Result<()> {
    for keyspace in list(dir.join("keyspaces")) {
        if list(keyspace.join("tables")).next().is_some() {
            require_file(keyspace.join("current"))?;
        }
    }
    Ok(())
}

/// Compares the manifest of a keyspace with its checksum, which fjall writes but never reads. With
/// a wrong manifest, fjall would delete the tables that it does not list.
///
/// The file `current` has the manifest's number (8 bytes) and its XXH3-128, both little endian.
fn check_manifest(keyspace: &Path) -> Result<()> {
    let current_path = keyspace.join("current");
    if !current_path.is_file() {
        // See `check_keyspaces`.
        return Ok(());
    }
    let current = fs::read(&current_path).map_err(read_error(&current_path))?;
    let number = current.first_chunk().copied().map(u64::from_le_bytes);
    let checksum = current.get(size_of::<u64>()..).and_then(<[u8]>::first_chunk);
    let (Some(number), Some(checksum)) = (number, checksum) else {
        return Err(EngineError::DamagedFile(current_path));
    };
    let manifest_path = keyspace.join(format!("v{number}"));
    let manifest = fs::read(&manifest_path).map_err(read_error(&manifest_path))?;
    if xxh3_128(&manifest) != u128::from_le_bytes(*checksum) {
        return Err(EngineError::DamagedFile(manifest_path));
    }
    Ok(())
}

fn require_file(path: PathBuf) -> Result<()> {
    match path.try_exists() {
        Ok(false) => Err(EngineError::MissingFile(path)),
        // fjall reports a file that cannot be accessed.
        Ok(true) | Err(_) => Ok(()),
    }
}

/// Lists a directory. fjall reports one that cannot be listed.
pub(super) fn list(dir: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn read_error(path: &Path) -> impl FnOnce(io::Error) -> EngineError {
    let path = path.to_owned();
    move |source| match source.kind() {
        ErrorKind::NotFound => EngineError::MissingFile(path),
        _ if is_damage(&source) => EngineError::DamagedFile(path),
        _ => EngineError::Io { action: "read", path, source },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use replication::Epoch;
    use replication::command::{Change, Command, Space};

    use super::*;
    use crate::store::engine::{DecodedEntry, Engine as _};

    const CACHE_BYTES: u64 = 1 << 20;

    /// Applies one batch for each key.
    fn put(store: &Store, keys: std::ops::Range<u8>) {
        for key in keys {
            let change = Change::Put {
                key: Space::User.key(&[key]),
                value: Bytes::from_static(b"value"),
                content_type: None,
                expires_at_ms: None,
            };
            let entry = store.applied().head.extend(Epoch(1), Bytes::new());
            let mutations = Command::Write { changes: vec![change] }.mutations(entry.position);
            let decoded = DecodedEntry { head: entry.head(), mutations, check: None };
            store.apply(&[Arc::new(decoded)]).unwrap();
            store.persist_to_journal().unwrap();
        }
    }

    /// Creates a store with 20 keys each in a table, in the sealed journal 0 and in the journal 1.
    fn with_sealed_journal(dir: &Path) {
        let store = Store::open(dir, "g").unwrap();
        put(&store, 0..20);
        store.writer().unwrap().flush().unwrap();
        put(&store, 20..40);
        drop(store);
        // fjall truncates its preallocated journal when it opens.
        let store = Store::open(dir, "g").unwrap();
        let sealed_len = fs::metadata(dir.join("0.jnl")).unwrap().len() as usize;
        put(&store, 40..60);
        drop(store);
        let journal = fs::read(dir.join("0.jnl")).unwrap();
        let (sealed, active) = journal.split_at(sealed_len);
        assert!(!active.is_empty());
        fs::write(dir.join("0.jnl"), sealed).unwrap();
        fs::write(dir.join("1.jnl"), active).unwrap();
    }

    #[test]
    fn intact_sealed_journal_opens() {
        let dir = tempfile::tempdir().unwrap();
        with_sealed_journal(dir.path());
        let store = Store::open_checked(dir.path(), "g", CACHE_BYTES).unwrap();
        assert_eq!(store.applied().head.index().0, 60);
        assert!(matches_digest(&store).unwrap());
    }

    #[test]
    fn old_journals_do_not_hide_newer_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        with_sealed_journal(dir.path());
        let store = Store::open_checked(dir.path(), "g", CACHE_BYTES).unwrap();
        let head = store.applied().head.extend(Epoch(1), Bytes::new()).head();
        let mutations = (0..60_u8).map(|key| (Space::User.key(&[key]), None)).collect();
        store.apply(&[Arc::new(DecodedEntry { head, mutations, check: None })]).unwrap();
        drop(store);
        let store = Store::open_checked(dir.path(), "g", CACHE_BYTES).unwrap();
        assert_eq!(store.applied().head, head);
        assert_eq!(store.get(&Space::User.key(&[59])).unwrap(), None);
        assert!(matches_digest(&store).unwrap());
    }

    #[test]
    fn batches_lost_from_sealed_journal_are_corruption() {
        type Damage = fn(&Path, Vec<u8>) -> io::Result<()>;
        let damages: [(&str, Damage); 4] = [
            ("missing", |path, _| fs::remove_file(path)),
            ("emptied", |path, _| fs::write(path, "")),
            ("halved", |path, bytes| fs::write(path, &bytes[..bytes.len() / 2])),
            ("one byte short", |path, bytes| fs::write(path, &bytes[..bytes.len() - 1])),
        ];
        for (name, damage) in damages {
            let dir = tempfile::tempdir().unwrap();
            with_sealed_journal(dir.path());
            let sealed = dir.path().join("0.jnl");
            damage(&sealed, fs::read(&sealed).unwrap()).unwrap();
            let error = Store::open_checked(dir.path(), "g", CACHE_BYTES).err();
            assert!(error.as_ref().is_some_and(EngineError::is_corruption), "{name}: {error:?}");
        }
    }

    /// The hash of a batch does not cover its sequence number.
    #[test]
    fn wrong_sequence_number_in_journal_is_corruption() {
        let dir = tempfile::tempdir().unwrap();
        put(&Store::open(dir.path(), "g").unwrap(), 0..20);
        let journal = fs::File::options().write(true).open(dir.path().join("0.jnl")).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&journal, &[1], 8).unwrap();
        let error = Store::open_checked(dir.path(), "g", CACHE_BYTES).err();
        assert!(error.as_ref().is_some_and(EngineError::is_corruption), "{error:?}");
    }
}
