//! Checks that need only file names and the directory's records.

use std::collections::BTreeSet;
use std::path::Path;

use storage::WalFiles;
use storage::data_dir::DataDirError;
use storage::internal::{exists, file_system};

use super::files::io_error;
use super::{DataDir, DirectoryError};
use crate::from_backup::StagedRestore;

pub(super) const WAL: &str = "wal";
pub(super) const NODE_ID: &str = "node.json";
pub(super) const SNAPSHOTS: &str = "snapshots";

impl DataDir {
    /// Checks the owner and the parts. Returns true if the directory has never been used.
    pub(super) fn check_files(&self) -> Result<bool, DirectoryError> {
        let wal_dir = self.path.join(WAL);
        let wal = WalFiles::inspect(&wal_dir).map_err(io_error("list", &wal_dir))?;
        match &self.manifest {
            // The node has stored no data yet, so its name may still change.
            Some(manifest) if manifest.parts.is_empty() => {
                manifest.verify(&self.path, self.owner.service, &manifest.node)?;
            }
            Some(manifest) => manifest.verify(&self.path, self.owner.service, &self.name)?,
            None if !wal.has_segments => self.check_other_services()?,
            None => {}
        }
        let has_node_id = self.lost_identity.is_some() || exists(&self.path.join(NODE_ID));
        if let Some(segment) = wal.missing_newest {
            // The log records the loss when it opens, and the peers repair it.
            if self.has_peers() && has_node_id {
                return Ok(false);
            }
            return Err(self.missing(&format!("{WAL}/{segment}")));
        }
        // A staged restore has a node ID, but gets its log only after the bootstrap.
        if let Ok(Some(staged)) = StagedRestore::of(&self.path) {
            let members: BTreeSet<String> = staged.founders.into_keys().collect();
            let unknown = &self.configured_peers() - &members;
            if !unknown.is_empty() {
                return Err(self.other_members(members, &unknown));
            }
            return Ok(false);
        }
        let had_log = match &self.manifest {
            Some(manifest) => !manifest.parts.is_empty(),
            None => has_node_id,
        };
        if !wal.has_segments && (had_log || has_files(&self.path.join(SNAPSHOTS))) {
            return Err(self.missing(WAL));
        }
        if wal.has_segments && !has_node_id && self.manifest.is_none() {
            return Err(self.missing(NODE_ID));
        }
        Ok(self.manifest.is_none() && !wal.has_segments)
    }

    /// Recognizes the files of services that have no Raft log, in a directory without a manifest.
    fn check_other_services(&self) -> Result<(), DirectoryError> {
        let has_log = WalFiles::inspect(&self.path.join("log")).is_ok_and(|log| log.has_segments);
        let recorded = if has_log || exists(&self.path.join("state/CURRENT")) {
            "replica"
        } else if exists(&self.path.join("quartet-routes.json")) {
            "gateway"
        } else {
            return Ok(());
        };
        let recorded = recorded.to_owned();
        let configured = self.owner.service.to_owned();
        Err(DataDirError::OtherService { dir: self.path.clone(), recorded, configured }.into())
    }

    /// Checks the token, and the members of a single-member cluster. A member of a larger cluster
    /// may have missed an addition, so it queries its peers first.
    pub(super) fn check_record(&self) -> Result<(), DirectoryError> {
        let Some(record) = &self.record else { return Ok(()) };
        if record.token.as_ref().is_some_and(|token| *token != self.token) {
            return Err(DirectoryError::OtherToken { dir: self.path.clone() });
        }
        let unknown = &(&self.configured_peers() - &record.known_names) - &record.unconfirmed_names;
        if record.members.len() == 1 && !unknown.is_empty() {
            return Err(self.other_members(record.member_names(), &unknown));
        }
        Ok(())
    }

    pub(super) fn missing(&self, part: &str) -> DirectoryError {
        DataDirError::MissingPart { dir: self.path.clone(), part: part.to_owned() }.into()
    }

    pub(super) fn other_members(
        &self,
        mut members: BTreeSet<String>,
        unknown: &BTreeSet<String>,
    ) -> DirectoryError {
        let list = |names: &BTreeSet<String>| names.iter().cloned().collect::<Vec<_>>().join(", ");
        members.insert(self.name.clone());
        let members = list(&members);
        let unknown = list(unknown);
        DirectoryError::OtherMembers { dir: self.path.clone(), members, unknown }
    }
}

/// Ignores subdirectories, such as `lost+found` on a volume of its own.
pub(super) fn has_files(dir: &Path) -> bool {
    file_system().list(dir).is_ok_and(|names| !names.is_empty())
}
