//! Rebuilds a group's state from this node's disk alone, for a backup without a quorum.

use consensus::{EntryKind, GroupId, Index, Term};

use crate::error::StartError;
use crate::groups::Groups;
use crate::snapshots::SnapshotFile;
use crate::state_machine::{SnapshotData, StateMachine};

/// Bytes of log per read.
const READ_BYTES: usize = 1 << 20;

impl Groups {
    /// Applies the snapshot of `group` and every entry after it to a fresh `machine`, and returns
    /// the term of the last entry. Blocks on the disk, and does not affect the running group.
    ///
    /// The result includes entries that are not known to be committed. Without a leader, a follower
    /// cannot tell them from acknowledged ones.
    ///
    /// # Errors
    ///
    /// Fails if this node has no log of the group, or if a part of it is missing or corrupt.
    pub fn replay<M: StateMachine>(
        &self,
        group: GroupId,
        machine: &mut M,
    ) -> Result<Term, StartError> {
        let missing = |index: Index| StartError::Damaged {
            group,
            detail: format!("entry {index} is not in the log"),
        };
        let loaded = SnapshotData::open(self.snapshots(), group);
        let loaded = loaded.map_err(|source| StartError::Snapshot { group, source })?;
        let mut next = Index(1);
        if let Some((index, _, data)) = loaded {
            SnapshotFile::decode(data)
                .and_then(|contents| machine.restore_from(&contents.machine))
                .map_err(|source| StartError::Restore { group, source })?;
            next = index.next();
        }
        let log = self.wal().group(group).ok_or_else(|| missing(next))?;
        while next <= log.last {
            let entries = self.wal().read_ranges(group, &[next..=log.last], READ_BYTES);
            let entries = entries.map_err(|source| StartError::Read { group, source })?;
            if entries.is_empty() {
                return Err(missing(next));
            }
            for entry in entries {
                if entry.index != next {
                    return Err(missing(next));
                }
                if entry.kind == EntryKind::Command {
                    machine.apply(&entry);
                }
                next = next.next();
            }
        }
        Ok(log.last_term)
    }
}
