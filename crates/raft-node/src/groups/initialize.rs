//! Initializes a new group from a snapshot instead of an empty state.

use std::io;

use bytes::Bytes;
use consensus::{GroupId, Membership};
use erased::boxed;
use storage::IoToken;
use storage::internal::file_system;
use storage::snapshot::SnapshotStore;

use super::Groups;
use crate::from_backup::{
    CompleteShares, ImportError, MANIFEST, PrepareSnapshot, STAGING_DIR, submit,
    write_initial_state,
};
use crate::snapshots::SnapshotFile;
use crate::state_machine::SnapshotData;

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

    /// Initializes `group` from the staged restore, and completes the logs of the imported groups.
    ///
    /// The snapshot of `group` comes first. It records `members`, so that a start after a crash completes
    /// the remaining logs in the same way.
    #[boxed]
    pub(crate) async fn complete_share(
        &self,
        group: GroupId,
        members: Membership,
        complete: CompleteShares,
    ) -> Result<(), ImportError> {
        let dir = self.data_dir().join(STAGING_DIR);
        let unusable = || ImportError::Founders {
            path: dir.clone(),
            source: io::Error::other(
                "the restored data is incomplete or comes from another release; restore this \
                 member again into an empty directory",
            ),
        };
        let members = match SnapshotData::open(self.snapshots(), group)? {
            Some((_, _, data)) => {
                let file = SnapshotFile::decode(data).map_err(|_| unusable())?;
                Membership::clone(&file.membership)
            }
            None => members,
        };
        let staged = SnapshotStore::open(file_system(), &dir)?.load(group)?;
        let completion = staged.and_then(|staged| complete(&staged.bytes, &members));
        let completion = completion.ok_or_else(unusable)?;
        if !self.has(group) {
            self.initialize(group, members, completion.snapshot.clone()).await?;
        }
        let mut token = IoToken::default();
        for imported in &completion.groups {
            if imported.members.is_voter(self.node()) {
                let stored = self.wal().group(imported.id).map(|log| log.last);
                let stored = stored.filter(|last| *last >= imported.last).ok_or_else(unusable)?;
                token = submit(self.wal(), completion.writes(imported, stored)).await?;
            }
        }
        self.wal().wait_durable(token).await.map_err(ImportError::Write)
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
