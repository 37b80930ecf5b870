//! Read-only access to the data directory of a stopped node, for verification and salvage.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use consensus::{GroupId, Index};
use storage::OfflineLog;
use storage::snapshot::{SnapshotError, SnapshotStore};

use super::files::MembershipRecord;
use crate::from_backup::STAGING_DIR;
use crate::identity;
use crate::snapshots::SnapshotFile;
use crate::state_machine::SnapshotData;

/// A verified data directory. It holds the directory lock.
pub struct OfflineNode {
    /// The WAL.
    pub log: OfflineLog,
    /// One line for each damaged or missing file.
    pub damage: Vec<String>,
    snapshots: SnapshotStore,
}

impl OfflineNode {
    /// Verifies the WAL, the snapshots and the identity of the node. Changes no file.
    ///
    /// # Errors
    ///
    /// Fails if the node is running, or if a file is inaccessible or comes from a newer release.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let log = OfflineLog::open(&dir.join("wal")).map_err(io::Error::other)?;
        let mut damage: Vec<_> = log.damage().iter().map(|fault| format!("wal/{fault}")).collect();
        let snapshots = SnapshotStore::read_only(&dir.join("snapshots"));
        let staged = SnapshotStore::read_only(&dir.join(STAGING_DIR));
        let name = |path: &Path| path.strip_prefix(dir).unwrap_or(path).display().to_string();
        for store in [&snapshots, &staged] {
            for group in store.groups().map_err(io::Error::other)? {
                store.scrub(group, &mut |_| true).map_err(io::Error::other)?;
            }
            damage.extend(store.damaged().groups().iter().map(|group| name(&store.path(*group))));
        }
        for (group, state) in log.states() {
            let Ok(snapshot) = snapshots.reader(group) else { continue };
            let covered = snapshot.map_or(Index::ZERO, |reader| reader.index());
            if state.first > covered.next() {
                damage.push(format!("{} is missing or outdated", name(&snapshots.path(group))));
            }
        }
        if std::fs::read(dir.join("node.json")).is_ok_and(|bytes| identity::parse(&bytes).is_none())
        {
            damage.push("node.json".to_owned());
        }
        if MembershipRecord::load(dir).is_err() {
            damage.push("membership.json".to_owned());
        }
        Ok(Self { log, damage, snapshots })
    }

    /// Returns the groups that have a log or a snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the snapshots cannot be listed.
    pub fn groups(&self) -> io::Result<BTreeSet<GroupId>> {
        let logs = self.log.states().into_iter().filter(|(_, state)| state.last > Index::ZERO);
        let snapshots = self.snapshots.groups().map_err(io::Error::other)?;
        Ok(logs.map(|(group, _)| group).chain(snapshots).collect())
    }

    /// Returns the index and the encoded state machine of a group's snapshot, if that is intact.
    ///
    /// # Errors
    ///
    /// Fails if the file is inaccessible or comes from a newer release.
    pub fn snapshot(&self, group: GroupId) -> io::Result<Option<(Index, bytes::Bytes)>> {
        let (index, _, data) = match SnapshotData::open(&self.snapshots, group) {
            Ok(Some(opened)) => opened,
            Ok(None) | Err(SnapshotError::Corrupt { .. }) => return Ok(None),
            Err(error) => return Err(io::Error::other(error)),
        };
        let machine = SnapshotFile::decode(data).map_err(io::Error::other)?.machine;
        Ok(Some((index, machine.read(usize::MAX).map_err(io::Error::other)?)))
    }
}
