//! Reads the intact records of a stopped node's storage engine, without changing its files.

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use redis::elements;
use replication::command::{Record, Space};

use crate::log::nonce;
use crate::store::engine::fjall::Store;
use crate::store::engine::{Engine as _, EngineError, Snapshot, io_error};

/// Length up to which the search for the first key after a damaged block extends a key.
const MAX_SEARCH_BYTES: usize = 1024;

/// A temporary copy of the state. Opening an engine writes to it, so the original is never opened.
pub(super) struct StateCopy {
    pub(super) snapshot: Arc<dyn Snapshot>,
    /// False if `CURRENT` does not name the generation.
    pub(super) is_current: bool,
    /// The last field, so that the engine is closed first.
    _dir: TemporaryDir,
}

struct TemporaryDir(PathBuf);

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // A directory that remains holds no data of its own.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl StateCopy {
    /// Opens the current generation in `state`, or the only one. Returns `None` if there is none.
    pub(super) fn open(
        state: &Path,
        scratch: &Path,
        group: &str,
    ) -> Result<Option<Self>, EngineError> {
        let current = fs::read_to_string(state.join("CURRENT")).unwrap_or_default();
        let paths = fs::read_dir(state).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut generations: Vec<_> = paths.filter(|path| path.join("version").exists()).collect();
        if generations.len() > 1 {
            generations.retain(|path| path.ends_with(current.trim()));
        }
        let [generation] = &generations[..] else { return Ok(None) };
        let dir = TemporaryDir(scratch.join(format!("quartet-state-{:x}", nonce())));
        copy(generation, &dir.0).map_err(io_error("make a temporary copy in", scratch))?;
        fs::write(dir.0.join("lock"), "").map_err(io_error("write to", &dir.0))?;
        let cache_bytes = crate::config::Store::default().cache_bytes;
        let snapshot = Store::with_cache(&dir.0, group, cache_bytes)?.snapshot()?;
        let is_current = generation.file_name().is_some_and(|name| name == current.trim());
        Ok(Some(Self { snapshot, is_current, _dir: dir }))
    }

    /// Passes the readable records to `visit`, and describes the key ranges that are unreadable.
    pub(super) fn scan(
        &self,
        visit: &mut dyn FnMut(Bytes, Record) -> Result<(), EngineError>,
    ) -> Result<Vec<String>, EngineError> {
        let mut last = Bytes::from_static(&[0]);
        let mut lost = Vec::new();
        let mut records = self.snapshot.records(Bound::Unbounded);
        while let Some(record) = records.next() {
            match record {
                Ok((key, record)) => {
                    last = key.clone();
                    visit(key, record)?;
                }
                Err(error) if error.is_corruption() => {
                    let resume = self.next_readable(&last);
                    let from = user_key(&last).unwrap_or_else(|| "the start".to_owned());
                    let to = match &resume {
                        Some(key) => user_key(key),
                        None => Some("the end".to_owned()),
                    };
                    // The element space comes first.
                    let may_have_elements = last[0] <= elements::SPACE && self.may_have_elements();
                    if may_have_elements {
                        lost.push("elements of large Redis collections or streams".to_owned());
                    }
                    match to {
                        Some(to) => lost.push(format!("keys between {from} and {to}")),
                        None if resume.as_ref().is_some_and(|key| elements::is_in_space(key)) => (),
                        None => lost.push("idempotency keys or the slot table".to_owned()),
                    }
                    let Some(resume) = resume else { break };
                    last = resume.clone();
                    records = self.snapshot.records(Bound::Included(resume));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(lost)
    }

    /// Returns whether the element space has a record, or starts in a damaged block.
    fn may_have_elements(&self) -> bool {
        let mut records = self.snapshot.records_with_prefix(&[elements::SPACE], Bound::Unbounded);
        records.next().is_some()
    }

    /// Returns the first key that a scan reads from `prefix` followed by `byte`. Fails if that scan
    /// starts in a damaged block.
    fn first_key_from(&self, prefix: &[u8], byte: u8) -> Result<Option<Bytes>, EngineError> {
        let start = Bound::Included([prefix, &[byte]].concat().into());
        let record = self.snapshot.records(start).next().transpose()?;
        Ok(record.map(|(key, _)| key))
    }

    /// Returns the first key after the damaged block that follows `last`.
    ///
    /// The keys of that block are unknown, so this probes with scans. It finds the nearest prefix at
    /// which a scan can start, and then narrows it down.
    fn next_readable(&self, last: &[u8]) -> Option<Bytes> {
        // The longer the prefix that a probe shares with `last`, the closer it is.
        for len in (0..last.len()).rev() {
            let prefix = &last[..len];
            for byte in last[len]..u8::MAX {
                if let Ok(readable) = self.first_key_from(prefix, byte + 1) {
                    return self.narrow_down(last, [prefix, &[byte]].concat(), readable);
                }
            }
        }
        None
    }

    /// Searches the keys that start with `unreadable` for a readable one before `readable`. Each round
    /// appends the highest byte at which a scan still fails, which it finds by bisection.
    fn narrow_down(
        &self,
        last: &[u8],
        mut unreadable: Vec<u8>,
        mut readable: Option<Bytes>,
    ) -> Option<Bytes> {
        let all_bytes: Vec<u8> = (0..=u8::MAX).collect();
        while unreadable.len() < MAX_SEARCH_BYTES {
            let is_before_end_of_damage = |byte: &u8| match self.first_key_from(&unreadable, *byte)
            {
                Ok(Some(key)) if key[..] <= *last => true,
                Ok(Some(key)) => {
                    if readable.as_ref().is_none_or(|nearest| key < *nearest) {
                        readable = Some(key);
                    }
                    false
                }
                Ok(None) => false,
                Err(_) => true,
            };
            let count = all_bytes.partition_point(is_before_end_of_damage);
            let Some(highest) = all_bytes[..count].last() else { break };
            unreadable.push(*highest);
        }
        readable
    }
}

/// Quotes a stored key as the client named it, unless it is internal.
pub(super) fn user_key(key: &[u8]) -> Option<String> {
    Some(format!("{:?}", String::from_utf8_lossy(key.strip_prefix(&[Space::User as u8])?)))
}

/// Copies a directory for its owner only. Tables are immutable, so they are only linked.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    use std::os::unix::fs::{DirBuilderExt as _, symlink};
    fs::DirBuilder::new().mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        if source.is_dir() {
            copy(&source, &target)?;
        } else if from.ends_with("tables") {
            symlink(source.canonicalize()?, target)?;
        } else {
            io::copy(&mut fs::File::open(source)?, &mut fs::File::create(target)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use replication::{Epoch, Index, Position};

    use super::*;

    #[test]
    fn scan_resumes_after_corrupt_block_and_names_its_bounds() {
        let dir = tempfile::tempdir().unwrap();
        let generation = dir.path().join("state/state-1");
        let version = Position { epoch: Epoch(1), index: Index(1) };
        let key = |number: u32| Space::User.key(format!("key-{number:04}").as_bytes());
        let record = |number| {
            let value = format!("{:0100}", nonce()).into();
            (key(number), Record { version, expires_at_ms: None, content_type: None, value })
        };
        let records = std::iter::once((0..2000).map(record).collect());
        Store::open(&generation, "g").unwrap().fill(records).unwrap();
        let tables = fs::read_dir(generation.join("keyspaces/1/tables")).unwrap().flatten();
        let table = tables.max_by_key(|table| table.metadata().unwrap().len()).unwrap().path();
        let mut bytes = fs::read(&table).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&table, &bytes).unwrap();

        let copy = StateCopy::open(&dir.path().join("state"), dir.path(), "g").unwrap().unwrap();
        let mut keys = Vec::new();
        let lost = copy.scan(&mut |key, _| {
            keys.push(key);
            Ok(())
        });
        assert!((1900..2000).contains(&keys.len()), "{}", keys.len());
        let gap = keys.iter().zip(0..).position(|(found, number)| *found != key(number)).unwrap();
        let [from, to] = [gap - 1, gap].map(|at| user_key(&keys[at]).unwrap());
        assert_eq!(lost.unwrap(), [format!("keys between {from} and {to}")]);
        drop(copy);
        assert!(fs::read(&table).unwrap() == bytes);
    }
}
