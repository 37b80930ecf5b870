//! The directory syncs that fjall omits. `scripts/test-suite power` fails without them.

use std::path::Path;

use super::integrity::list;
use crate::store::engine::{Result, sync_dir};

/// Makes the manifests durable that the database in `dir` is about to open.
///
/// A kill or an error can come between the rename of a manifest and its sync. A power loss would then
/// bring back the previous manifest, after fjall has deleted it and the log has been compacted.
pub(super) fn sync_manifests(dir: &Path) -> Result<()> {
    for keyspace in list(dir.join("keyspaces")).filter(|path| path.is_dir()) {
        sync_dir(&keyspace)?;
    }
    Ok(())
}

/// Makes the names of the keyspaces durable. fjall syncs their parent only before it creates them.
pub(super) fn sync_keyspace_names(dir: &Path) -> Result<()> {
    sync_dir(&dir.join("keyspaces"))
}
