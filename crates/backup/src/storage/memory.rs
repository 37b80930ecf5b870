//! A storage in memory that injects failures.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::{Mutex, MutexGuard};

use anyhow::{Result, ensure};
use async_trait::async_trait;
use bytes::Bytes;

use super::{Creation, FileEntry, Storage};

/// A failure of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The operation has no effect.
    LostRequest,
    /// The operation takes effect, but reports an error.
    LostResponse,
    /// This operation and all later ones have no effect, as after a crash of the caller.
    Outage,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) files: BTreeMap<String, Bytes>,
    /// The number of operations so far.
    pub(crate) operations: usize,
    /// The faults by the number of their operation.
    pub(crate) faults: BTreeMap<usize, Fault>,
    pub(crate) is_down: bool,
    pub(crate) ignores_conditions: bool,
    /// The number of bytes above which writes fail.
    pub(crate) capacity: Option<usize>,
    /// The prefix of the paths that cannot be deleted.
    pub(crate) protected: Option<String>,
    /// The number of files that listings have returned.
    pub(crate) listed_files: usize,
}

#[derive(Default)]
pub(crate) struct Memory(Mutex<State>);

impl Memory {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Returns the paths of the files that start with `prefix`.
    pub(crate) fn paths(&self, prefix: &str) -> Vec<String> {
        self.state().files.keys().filter(|path| path.starts_with(prefix)).cloned().collect()
    }

    /// Ends all faults.
    pub(crate) fn heal(&self) {
        let mut state = self.state();
        state.faults.clear();
        state.is_down = false;
    }

    async fn apply<T>(&self, operation: impl FnOnce(&mut State) -> T) -> Result<T> {
        // Lets the operations of concurrent callers interleave.
        tokio::task::yield_now().await;
        let mut state = self.state();
        let fault = state.faults.get(&state.operations).copied();
        state.operations += 1;
        state.is_down |= fault == Some(Fault::Outage);
        ensure!(!state.is_down && fault != Some(Fault::LostRequest), "the request was lost");
        let outcome = operation(&mut state);
        ensure!(fault.is_none(), "the response was lost");
        Ok(outcome)
    }
}

impl State {
    pub(crate) fn used_bytes(&self) -> usize {
        self.files.values().map(Bytes::len).sum()
    }

    fn check_space(&self, bytes: usize) -> io::Result<()> {
        if self.capacity.is_some_and(|capacity| self.used_bytes() + bytes > capacity) {
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn check_deletion(&self, path: &str) -> io::Result<()> {
        if self.protected.as_deref().is_some_and(|prefix| path.starts_with(prefix)) {
            return Err(ErrorKind::PermissionDenied.into());
        }
        Ok(())
    }

    fn below<'a>(&'a self, folder: &'a str) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
        self.files.iter().filter_map(move |(path, content)| {
            Some((path.strip_prefix(folder)?.strip_prefix('/')?, content))
        })
    }
}

#[async_trait]
impl Storage for Memory {
    async fn create(&self, path: &str, content: Bytes) -> Result<Creation> {
        self.state().check_space(content.len())?;
        self.apply(|state| {
            if state.files.contains_key(path) && !state.ignores_conditions {
                return Creation::AlreadyExists;
            }
            state.files.insert(path.to_owned(), content);
            Creation::Created
        })
        .await
    }

    async fn replace(&self, path: &str, content: Bytes) -> Result<()> {
        self.state().check_space(content.len())?;
        self.apply(|state| drop(state.files.insert(path.to_owned(), content))).await
    }

    async fn read(&self, path: &str) -> Result<Option<Bytes>> {
        self.apply(|state| state.files.get(path).cloned()).await
    }

    async fn files_after(&self, folder: &str, after: &str) -> Result<Vec<FileEntry>> {
        self.apply(|state| {
            let mut files = Vec::new();
            for (name, content) in state.below(folder).filter(|(name, _)| !name.contains('/')) {
                files.push(FileEntry { name: name.to_owned(), bytes: content.len() as u64 });
            }
            files.retain(|file| file.name.as_str() > after);
            state.listed_files += files.len();
            // No caller may depend on the order.
            files.reverse();
            files
        })
        .await
    }

    async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        self.apply(|state| {
            let paths = state.below(folder).filter_map(|(path, _)| path.split_once('/'));
            let folders: BTreeSet<_> = paths.map(|(folder, _)| folder.to_owned()).collect();
            folders.into_iter().rev().collect()
        })
        .await
    }

    async fn delete(&self, folder: &str, names: Vec<String>) -> Result<()> {
        for name in names {
            let path = format!("{folder}/{name}");
            self.state().check_deletion(&path)?;
            self.apply(|state| state.files.remove(&path)).await?;
        }
        Ok(())
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}
