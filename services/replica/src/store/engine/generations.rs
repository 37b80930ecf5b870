//! State generations: the directories that hold an engine, and the atomic switch between them.
//!
//! A snapshot is installed into a new directory while the old state still serves reads. `CURRENT`
//! is then replaced by write, fsync and rename. A directory with the marker file of a
//! [`CopyPurpose`] is an install that can be resumed. Any other directory is removed at startup.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chassis::problem::chain;
use mutex::{Mutex, MutexGuard};
use storage::{FileSystem as _, RealFileSystem};

use super::fjall::Store;
use super::{Applied, Engine, EngineError, Result, io_error, sync_dir};

const CURRENT: &str = "CURRENT";
const NAME_PREFIX: &str = "state-";
/// Marker file with the name of the quarantined generation.
const QUARANTINE_MARKER: &str = "DOUBTFUL";

/// The reason for which a snapshot is copied. Each has at most one partial generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyPurpose {
    /// The source's log does not reach back to this node's.
    Resync,
    /// This node's state is corrupt or has diverged.
    Rebuild,
}

impl CopyPurpose {
    const ALL: [Self; 2] = [Self::Resync, Self::Rebuild];

    /// Returns the name of the empty file that marks a partial generation.
    const fn marker(self) -> &'static str {
        match self {
            Self::Resync => "PARTIAL-RESYNC",
            Self::Rebuild => "PARTIAL-REBUILD",
        }
    }
}

/// A complete, durable state in a generation directory that is not current yet.
pub(crate) struct InstalledSnapshot {
    pub(crate) name: String,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) applied: Applied,
}

/// The directory of all generations of one node.
#[derive(Clone, Debug)]
pub(crate) struct Generations {
    dir: PathBuf,
    cache_bytes: u64,
    /// The content of `CURRENT`. A name from a damaged file must not select what is removed.
    current: Arc<Mutex<String>>,
}

impl Generations {
    /// Opens the current generation, creating it on the first start, and removes the others.
    pub(crate) fn open(dir: PathBuf, group: &str, cache_bytes: u64) -> Result<(Self, Store)> {
        RealFileSystem.create_dir_all(&dir).map_err(io_error("create", &dir))?;
        // A killed process may have replaced `CURRENT` without a sync.
        sync_dir(&dir)?;
        let existing = Self::names_in(&dir);
        let recorded = read_name(&dir.join(CURRENT)).filter(|name| existing.contains(name));
        let current = match (&recorded, existing.as_slice()) {
            // The current generation is never removed, so a single one is current.
            (Some(current), _) | (None, [current]) => current.clone(),
            (None, []) => name(1),
            (None, _) => return Err(EngineError::DamagedFile(dir.join(CURRENT))),
        };
        let path = dir.join(&current);
        let this = Self { dir, cache_bytes, current: Arc::new(Mutex::new(current.clone())) };
        this.unmark_partial(&current);
        this.clear_except(&current)?;
        let store = if existing.is_empty() {
            Store::with_cache(&path, group, cache_bytes)?
        } else {
            Store::open_checked(&path, group, cache_bytes)?
        };
        // Write only if necessary, because a restart may find the disk full.
        if recorded.is_none() {
            this.write_current(&current)?;
        }
        Ok((this, store))
    }

    /// Replaces an unopenable generation with an empty one. The old one stays until the next start.
    pub(crate) fn open_empty(dir: PathBuf, group: &str, cache_bytes: u64) -> Result<(Self, Store)> {
        let this = Self { dir, cache_bytes, current: Arc::default() };
        let (name, store) = this.create(group)?;
        this.make_current(&name)?;
        Ok((this, store))
    }

    /// Returns the names of the generations in `dir`, except the partial ones.
    pub(crate) fn names_in(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        // A crash may have left the marker in the current generation.
        let recorded = Self::recorded_in(dir);
        let is_complete =
            |name: &String| !is_partial(&dir.join(name)) || recorded.as_ref() == Some(name);
        names.filter(|name| is_name(name) && is_complete(name)).collect()
    }

    /// Returns the generation that `CURRENT` in `dir` names, unless that file is missing or damaged.
    pub(crate) fn recorded_in(dir: &Path) -> Option<String> {
        read_name(&dir.join(CURRENT))
    }

    /// Returns the name of the current generation.
    pub(crate) fn current(&self) -> String {
        self.lock_current().clone()
    }

    fn lock_current(&self) -> MutexGuard<'_, String> {
        self.current.lock()
    }

    fn clear_except(&self, current: &str) -> Result<()> {
        for entry in fs::read_dir(&self.dir).map_err(io_error("list", &self.dir))? {
            let path = entry.map_err(io_error("list", &self.dir))?.path();
            let other = path.file_name().is_some_and(|name| name != current);
            if other && path.is_dir() && !is_partial(&path) {
                fs::remove_dir_all(&path).map_err(io_error("remove", &path))?;
            }
        }
        Ok(())
    }

    /// Creates an empty generation that is not current yet.
    pub(crate) fn create(&self, group: &str) -> Result<(String, Store)> {
        let used = |number| self.dir.join(name(number)).exists();
        let number =
            (1..).find(|number| !used(*number)).expect("an unused generation number exists");
        let store = Store::with_cache(&self.dir.join(name(number)), group, self.cache_bytes)?;
        Ok((name(number), store))
    }

    /// Creates an empty generation that a restart keeps.
    pub(crate) fn create_partial(
        &self,
        group: &str,
        purpose: CopyPurpose,
    ) -> Result<(String, Store)> {
        let (name, store) = self.create(group)?;
        let marker = self.dir.join(&name).join(purpose.marker());
        if let Err(error) = fs::write(&marker, "") {
            drop(store);
            self.remove(&name);
            return Err(io_error("write", &marker)(error));
        }
        Ok((name, store))
    }

    /// Returns the partial generation that an earlier process has left, and removes any further ones.
    pub(crate) fn find_partial(&self, purpose: CopyPurpose) -> Option<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let marked = entries.filter(|entry| entry.path().join(purpose.marker()).exists());
        let names = marked.filter_map(|entry| entry.file_name().into_string().ok());
        let mut names = names.filter(|name| *name != self.current());
        let found = names.next();
        for name in names {
            self.remove(&name);
        }
        found
    }

    pub(crate) fn open_partial(&self, name: &str, group: &str) -> Result<Store> {
        let store = Store::open_checked(&self.dir.join(name), group, self.cache_bytes)?;
        store.recover_copy()?;
        Ok(store)
    }

    fn unmark_partial(&self, name: &str) {
        for purpose in CopyPurpose::ALL {
            // `CURRENT` takes precedence over a marker that remains.
            let _ = fs::remove_file(self.dir.join(name).join(purpose.marker()));
        }
    }

    /// Durably makes a complete generation the current one, and clears the quarantine marker.
    pub(crate) fn make_current(&self, name: &str) -> Result<()> {
        self.write_current(name)?;
        name.clone_into(&mut self.lock_current());
        self.unmark_partial(name);
        self.set_quarantined(false);
        Ok(())
    }

    fn write_current(&self, name: &str) -> Result<()> {
        let path = self.dir.join(CURRENT);
        // The generation's directory must be durable before the file that names it.
        sync_dir(&self.dir)?;
        RealFileSystem.replace_file(&path, name.as_bytes()).map_err(io_error("write", &path))
    }

    /// Sets or clears the quarantine marker, on a best-effort basis.
    pub(crate) fn set_quarantined(&self, is_quarantined: bool) {
        let path = self.dir.join(QUARANTINE_MARKER);
        let done = if is_quarantined {
            fs::write(&path, self.current()).map_err(io_error("write", &path))
        } else if path.exists() {
            fs::remove_file(&path).map_err(io_error("remove", &path))
        } else {
            return;
        };
        // The content needs no sync, because an empty marker also counts.
        if let Err(error) = done.and_then(|()| sync_dir(&self.dir)) {
            tracing::warn!(
                error = chain(&error),
                is_quarantined,
                "cannot update the quarantine marker; a restart will not see the change"
            );
        }
    }

    /// Returns whether there is a quarantine marker, unless it names another generation.
    pub(crate) fn is_quarantined(&self) -> bool {
        let marker = self.dir.join(QUARANTINE_MARKER);
        marker.exists() && read_name(&marker).is_none_or(|name| name == self.current())
    }

    /// Removes an unused generation. A failure is only logged, because the next start removes it.
    pub(crate) fn remove(&self, name: &str) {
        let path = self.dir.join(name);
        if let Err(error) = fs::remove_dir_all(&path).map_err(io_error("remove", &path)) {
            tracing::warn!(%error, "cannot remove an unused state directory; the next start removes it");
        }
    }

    /// Closes and removes an installed snapshot that will not become current.
    pub(crate) fn discard(&self, installed: InstalledSnapshot) {
        drop(installed.engine);
        self.remove(&installed.name);
    }
}

fn name(number: u32) -> String {
    format!("{NAME_PREFIX}{number}")
}

fn is_partial(generation: &Path) -> bool {
    CopyPurpose::ALL.iter().any(|purpose| generation.join(purpose.marker()).exists())
}

fn is_name(text: &str) -> bool {
    text.strip_prefix(NAME_PREFIX).is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Reads a file that holds the name of a generation. Returns `None` if it is missing or damaged.
fn read_name(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    is_name(text.trim()).then(|| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path) -> Result<Generations> {
        Generations::open(dir.to_owned(), "g", 1 << 20).map(|(generations, _)| generations)
    }

    #[test]
    fn damaged_current_file_is_rewritten_only_if_one_generation_exists() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path()).unwrap();
        fs::write(dir.path().join(CURRENT), "state-9").unwrap();
        let generations = open(dir.path()).unwrap();
        assert_eq!(Generations::recorded_in(dir.path()).as_deref(), Some("state-1"));

        generations.create("g").unwrap();
        fs::write(dir.path().join(CURRENT), "").unwrap();
        assert_eq!(generations.current(), "state-1", "a running node does not read the file");
        assert!(open(dir.path()).unwrap_err().is_corruption());
        assert_eq!(Generations::names_in(dir.path()).len(), 2, "no generation is removed");
    }

    #[test]
    fn damaged_quarantine_marker_keeps_quarantine() {
        let dir = tempfile::tempdir().unwrap();
        let generations = open(dir.path()).unwrap();
        assert!(!generations.is_quarantined());
        for (marker, expected) in
            [("state-1", true), ("", true), ("stXte", true), ("state-2", false)]
        {
            fs::write(dir.path().join(QUARANTINE_MARKER), marker).unwrap();
            assert_eq!(generations.is_quarantined(), expected, "{marker:?}");
        }
    }
}
