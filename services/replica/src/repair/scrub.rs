//! The scrub of the WAL and the engine's tables.
//!
//! It verifies whole files. A scan of the records would be served in part by the block cache, and
//! its snapshot would keep deleted data on disk for the whole pass.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::PathBuf;
use std::sync::Arc;

use mutex::{Mutex, MutexGuard};
use rustix::io::Errno;
use storage::Scrub;
use xxhash_rust::xxh3::Xxh3Default;

use crate::driver::Input;
use crate::replica::ReplicaHandle;
use crate::store::engine::TableFile;
use crate::view::{Quarantine, View};

const READ_BYTES: usize = 256 * 1024;

/// The files of a node.
pub(crate) struct NodeFiles {
    replica: ReplicaHandle,
    /// The table that last failed its check. It may have been replaced since.
    damaged: Mutex<Option<TableFile>>,
}

impl NodeFiles {
    pub(crate) fn new(replica: ReplicaHandle) -> Self {
        Self { replica, damaged: Mutex::default() }
    }

    fn damaged(&self) -> MutexGuard<'_, Option<TableFile>> {
        self.damaged.lock()
    }

    /// Returns the damaged table, or the state's directory if a read has found the damage.
    fn damaged_state(&self, view: &View) -> Option<PathBuf> {
        let table = self.damaged().clone().filter(|table| view.engine.tables().contains(table));
        let is_corrupt = matches!(view.quarantine, Some(Quarantine::Corrupt(_)));
        let state = is_corrupt.then(|| self.replica.shared.config.base.data_dir.join("state"));
        table.map(|table| table.path).or(state)
    }
}

impl Scrub for NodeFiles {
    fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> io::Result<()> {
        self.replica.shared.log.wal().scrub(pace)?;
        let tables = self.replica.view().engine.tables();
        for table in tables {
            match verify(&table, pace) {
                Ok(None) => break,
                Ok(Some(true)) => continue,
                Ok(Some(false)) => (),
                Err(error) => match Errno::from_io_error(&error) {
                    Some(Errno::IO | Errno::NOENT) => (),
                    _ => return Err(error),
                },
            }
            // A compaction or a rebuild may have removed the table during the pass.
            let target = Arc::clone(&self.replica.view().engine);
            if target.tables().contains(&table) {
                tracing::error!(file = %table.path.display(), "table is damaged; check the disk");
                *self.damaged() = Some(table);
                let _ = self.replica.shared.inbox.blocking_send(Input::Corrupt { target });
                break;
            }
        }
        Ok(())
    }

    fn damaged_files(&self) -> Vec<String> {
        let mut files = self.replica.shared.log.wal().damaged_files();
        if let Some(path) = self.damaged_state(&self.replica.view()) {
            files.push(path.display().to_string());
        }
        files
    }

    fn damage_found(&self) -> u64 {
        let view = self.replica.view();
        let states = view.resyncs.rebuild + u64::from(self.damaged_state(&view).is_some());
        self.replica.shared.log.wal().damage_found() + states
    }
}

/// Returns whether a table matches its checksum, or `None` if `pace` ends the pass.
fn verify(table: &TableFile, pace: &mut dyn FnMut(u64) -> bool) -> io::Result<Option<bool>> {
    let mut file = File::open(&table.path)?;
    let mut hasher = Xxh3Default::new();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let len = file.read(&mut buffer)?;
        if len == 0 {
            return Ok(Some(hasher.digest128() == table.checksum));
        }
        hasher.update(&buffer[..len]);
        if !pace(len as u64) {
            return Ok(None);
        }
    }
}
