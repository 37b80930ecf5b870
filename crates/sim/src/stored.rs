//! Checks the files that a node has left on a simulated disk.
//!
//! A cluster repairs a corrupt member from the others, so its clients cannot tell that the member
//! has lost acknowledged writes.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use storage::snapshot::SnapshotStore;
use storage::{Config, Log};

use crate::disk::SimDisk;
use crate::{Check, ensure};

/// Checks that every write-ahead log and snapshot on `disk` is intact. It works on a copy.
///
/// # Errors
///
/// Describes the first corruption.
pub fn check_intact(disk: &SimDisk) -> Check {
    let files = disk.files();
    let dirs_with = |extension: &str| -> BTreeSet<&Path> {
        let matching = files.iter().filter(|path| path.extension().is_some_and(|e| e == extension));
        matching.filter_map(|path| path.parent()).collect()
    };
    let copy = Arc::new(disk.fork(0));
    for dir in dirs_with("wal") {
        let opened = Log::open(copy.clone(), dir, Config::default());
        let (_, recovery) = opened.map_err(|error| error.to_string())?;
        ensure!(recovery.damage.is_empty(), "the log is corrupt: {:?}", recovery.damage);
    }
    for dir in dirs_with("snapshot") {
        let store = SnapshotStore::open(copy.clone(), dir).map_err(|error| error.to_string())?;
        for group in store.groups().map_err(|error| error.to_string())? {
            store.load(group).map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}
