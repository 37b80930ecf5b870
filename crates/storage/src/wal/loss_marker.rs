//! The file `LOST`, which exists from the detection of lost writes until their repair.
//!
//! Recovery makes the remaining log valid again, so a later start could not detect the loss. Only
//! the existence of the file matters. Its text, a segment name and an offset, serves error messages.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mutex::Mutex;

use crate::error::Fault;
use crate::file_system::FileSystem;

const FILE: &str = "LOST";

/// The loss marker of a log directory.
pub(crate) struct LossMarker {
    file_system: Arc<dyn FileSystem>,
    dir: PathBuf,
    fault: Mutex<Option<Fault>>,
}

impl LossMarker {
    pub(crate) fn load(file_system: Arc<dyn FileSystem>, dir: &Path) -> io::Result<Self> {
        let fault = match file_system.open(&dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            opened => {
                let mut bytes = [0; 64];
                let len = opened?.read_at(&mut bytes, 0)?;
                let text = String::from_utf8_lossy(&bytes[..len]);
                let (file, offset) = text.trim_end().split_once(' ').unwrap_or((FILE, ""));
                Some(Fault { file: file.to_owned(), offset: offset.parse().unwrap_or(0) })
            }
        };
        Ok(Self { file_system, dir: dir.to_owned(), fault: Mutex::new(fault) })
    }

    /// The position from which writes are missing.
    pub(crate) fn get(&self) -> Option<Fault> {
        self.fault.lock().clone()
    }

    /// Durably records a loss, unless an earlier one is recorded.
    pub(crate) fn set(&self, fault: Fault) -> io::Result<()> {
        if self.get().is_none() {
            let text = format!("{} {}\n", fault.file, fault.offset);
            self.file_system.replace_file(&self.dir.join(FILE), text.as_bytes())?;
            *self.fault.lock() = Some(fault);
        }
        Ok(())
    }

    /// Durably removes the record, if there is one.
    pub(crate) fn clear(&self) -> io::Result<()> {
        if self.get().is_some() {
            self.file_system.remove(&self.dir.join(FILE))?;
            *self.fault.lock() = None;
            self.file_system.sync_dir(&self.dir)?;
        }
        Ok(())
    }
}
