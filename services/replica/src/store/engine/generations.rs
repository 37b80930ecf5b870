//! State generations: the directories that hold an engine, and the atomic switch between them.
//!
//! A snapshot is installed into a new directory while the old state still serves reads. `CURRENT`
//! is then replaced by write, fsync and rename. Any other directory is an interrupted install or a
//! replaced state, and is removed at startup.

use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;

use chassis::problem::chain;

use super::fjall::Store;
use super::{Applied, Engine, Result, io_error};

const CURRENT: &str = "CURRENT";
/// Marker file with the name of the quarantined generation.
const QUARANTINE_MARKER: &str = "DOUBTFUL";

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
}

impl Generations {
    /// Opens the current generation, creating it on the first start, and removes the others.
    pub(crate) fn open(dir: PathBuf, group: &str, cache_bytes: u64) -> Result<(Self, Store)> {
        let this = Self { dir, cache_bytes };
        fs::create_dir_all(&this.dir).map_err(io_error("create", &this.dir))?;
        let current = this.current()?;
        this.clear_except(&current)?;
        // The engine does not open without its lock file, which an operator may have deleted as
        // stale.
        let lock = this.dir.join(&current).join("lock");
        if !lock.exists() && lock.with_file_name("version").exists() {
            fs::File::create(&lock).map_err(io_error("create", &lock))?;
        }
        let store = Store::with_cache(&this.dir.join(&current), group, cache_bytes)?;
        // Write only on the first start, because a later one may find the disk full.
        if !this.dir.join(CURRENT).exists() {
            this.make_current(&current)?;
        }
        Ok((this, store))
    }

    /// Replaces an unopenable generation with an empty one. The old one stays until the next start.
    pub(crate) fn open_empty(dir: PathBuf, group: &str, cache_bytes: u64) -> Result<(Self, Store)> {
        let this = Self { dir, cache_bytes };
        let (name, store) = this.create(group)?;
        this.make_current(&name)?;
        Ok((this, store))
    }

    /// Returns the name of the current generation.
    pub(crate) fn current(&self) -> Result<String> {
        let path = self.dir.join(CURRENT);
        match fs::read_to_string(&path) {
            Ok(name) => Ok(name.trim().to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(name(1)),
            Err(error) => Err(io_error("read", &path)(error)),
        }
    }

    fn clear_except(&self, current: &str) -> Result<()> {
        for entry in fs::read_dir(&self.dir).map_err(io_error("list", &self.dir))? {
            let path = entry.map_err(io_error("list", &self.dir))?.path();
            let other = path.file_name().is_some_and(|name| name != current);
            if other && path.is_dir() {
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

    /// Durably makes a complete generation the current one, and clears the quarantine marker.
    pub(crate) fn make_current(&self, name: &str) -> Result<()> {
        let (path, temporary) = (self.dir.join(CURRENT), self.dir.join("CURRENT.new"));
        let write = || -> io::Result<()> {
            let mut file = fs::File::create(&temporary)?;
            file.write_all(name.as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            fs::File::open(&self.dir)?.sync_all()
        };
        write().map_err(io_error("write", &path))?;
        self.set_quarantined(false);
        Ok(())
    }

    /// Sets or clears the quarantine marker, on a best-effort basis.
    pub(crate) fn set_quarantined(&self, is_quarantined: bool) {
        let path = self.dir.join(QUARANTINE_MARKER);
        let done = match is_quarantined {
            true => self
                .current()
                .and_then(|name| fs::write(&path, name).map_err(io_error("write", &path))),
            false if path.exists() => fs::remove_file(&path).map_err(io_error("remove", &path)),
            false => Ok(()),
        };
        if let Err(error) = done {
            tracing::warn!(
                error = chain(&error),
                is_quarantined,
                "cannot update the quarantine marker; a restart will not see the change"
            );
        }
    }

    pub(crate) fn is_quarantined(&self) -> Result<bool> {
        let marker = fs::read_to_string(self.dir.join(QUARANTINE_MARKER)).unwrap_or_default();
        Ok(marker == self.current()?)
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
    format!("state-{number}")
}
