//! Initializes a new group from a snapshot instead of an empty state.

use bytes::Bytes;
use consensus::{GroupId, Membership};
use erased::boxed;
use storage::internal::file_system;
use storage::snapshot::SnapshotStore;

use super::Groups;
use crate::from_backup::{
    ImportError, MANIFEST, PrepareSnapshot, STAGING_DIR, write_initial_state,
};

impl Groups {
    /// Initializes `group` from the staged restore. Every initial member must pass the same
    /// `members`, and then start the group.
    ///
    /// # Errors
    ///
    /// Fails if the staged files cannot be read or the disk rejects the write.
    pub async fn apply_staged_restore(
        &self,
        group: GroupId,
        members: Membership,
    ) -> Result<(), ImportError> {
        self.apply_staged_restore_with(group, members, |snapshot, _| snapshot).await
    }

    /// Lets a new group start from `snapshot` instead of an empty state. Every initial member must
    /// pass the same members and snapshot, and then start the group.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot or the log cannot be written.
    pub async fn initialize(
        &self,
        group: GroupId,
        members: Membership,
        snapshot: Bytes,
    ) -> Result<(), ImportError> {
        write_initial_state(self.wal(), self.snapshots(), group, members, snapshot).await
    }

    #[boxed]
    pub(crate) async fn apply_staged_restore_with(
        &self,
        group: GroupId,
        members: Membership,
        prepare: PrepareSnapshot,
    ) -> Result<(), ImportError> {
        let dir = self.data_dir().join(STAGING_DIR);
        let store = SnapshotStore::open(file_system(), &dir)?;
        if !self.has(group)
            && let Some(snapshot) = store.load(group)?
        {
            let snapshot = prepare(snapshot.bytes, &members);
            self.initialize(group, members, snapshot).await?;
        }
        let path = dir.join(MANIFEST);
        let remove = file_system().remove(&path).and_then(|()| file_system().sync_dir(&dir));
        remove.map_err(|source| ImportError::Founders { path, source })?;
        Ok(store.remove(group)?)
    }
}
