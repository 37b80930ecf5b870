//! Loads the small files of a data directory. On a member of a cluster, they back each other up.

use storage::data_dir::{DataDirError, Manifest};
use storage::internal::read_file;

use super::files::MembershipRecord;
use super::preflight::NODE_ID;
use super::{DataDir, DirectoryError};
use crate::identity::{self, Identity};

impl DataDir {
    /// Reads the manifest and the membership record. A corrupt one counts as missing, and is written
    /// again, if the other shows that this is the directory of a cluster member with this name.
    pub(super) fn load_metadata(&mut self) -> Result<(), DirectoryError> {
        match (Manifest::load(&self.path), MembershipRecord::load(&self.path)) {
            (Err(DataDirError::Corrupt { path, .. }), Ok(Some(record)))
                if record.identity_of(&self.name).is_some() =>
            {
                tracing::warn!(file = %path.display(), "ignoring a corrupt metadata file");
                self.record = Some(record);
            }
            (Ok(Some(manifest)), Err(DirectoryError::UnreadableRecord { path }))
                if manifest.members.len() > 1 && !MembershipRecord::is_newer(&self.path) =>
            {
                tracing::warn!(file = %path.display(), "ignoring a corrupt metadata file");
                self.manifest = Some(manifest);
            }
            (manifest, record) => {
                let manifest = manifest?;
                let record = record?;
                self.manifest = manifest;
                self.record = record;
            }
        }
        self.lost_identity = self.find_lost_identity();
        if let (Some(manifest), Some(_)) = (&mut self.manifest, self.lost_identity) {
            manifest.parts.remove(NODE_ID);
        }
        Ok(())
    }

    /// Returns the recorded identity if the node ID file is missing or has another content.
    fn find_lost_identity(&self) -> Option<Identity> {
        let recorded = self.record.as_ref()?.identity_of(&self.name)?;
        let stored = read_file(&self.path.join(NODE_ID)).unwrap_or_default();
        let is_intact =
            identity::parse(&stored).is_some_and(|identity| identity.node == recorded.node);
        (!is_intact).then_some(recorded)
    }

    /// Writes a lost node ID file again.
    pub(super) fn restore_identity(&self) -> Result<(), DirectoryError> {
        let Some(identity) = self.lost_identity else { return Ok(()) };
        let path = self.path.join(NODE_ID);
        tracing::warn!(file = %path.display(), "restoring a missing or corrupt node ID file");
        let stored = identity::store(&self.path, identity).map_err(std::io::Error::other);
        stored.map_err(|source| DirectoryError::Io { action: "write", path, source })
    }

    /// True if the cluster has other members, from which this node can be repaired.
    pub(crate) fn has_peers(&self) -> bool {
        let recorded = self.record.iter().flat_map(|record| &record.members);
        match recorded.filter(|member| !member.is_awaited).count() {
            0 => !self.expected_peers().is_empty(),
            members => members > 1,
        }
    }

    /// The names of the other members, for a node that has no record of them.
    pub(super) fn expected_peers(&self) -> Vec<String> {
        let mut names = self.configured_peers();
        names.extend(self.manifest.iter().flat_map(|manifest| manifest.members.clone()));
        names.into_iter().filter(|name| *name != self.name).collect()
    }
}
