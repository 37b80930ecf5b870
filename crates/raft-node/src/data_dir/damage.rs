//! Finds out what a node's own files show about lost data, before it takes part in any group.

use std::collections::BTreeSet;

use consensus::{GroupId, Index, Membership};
use erased::boxed;
use storage::internal::{exists, file_system};

use super::files::io_error;
use super::monitor::blocking;
use super::preflight::WAL;
use super::{DataDir, DataDirGuard, DirectoryError};
use crate::error::StartError;
use crate::groups::Groups;
use crate::snapshots::load;

/// File by which the operator accepts the loss of data that no intact replica has.
pub(crate) const ACCEPT_DATA_LOSS: &str = "accept-data-loss";
/// Bytes of log per read.
const READ_BYTES: usize = 4 << 20;

/// Local evidence that the node may have forgotten votes or acknowledged entries of any group.
#[derive(Clone, Debug, Default)]
pub(super) struct Damage {
    /// A description with file and offset. `None` if there is no such evidence.
    pub(super) cause: Option<String>,
    /// The directory contains [`ACCEPT_DATA_LOSS`].
    pub(super) is_accepted: bool,
    /// Groups that cannot be loaded. Empty unless writes are lost or the loss is accepted.
    pub(super) corrupt: BTreeSet<GroupId>,
    /// Groups whose remaining log names this node as the only voter. Empty like `corrupt`.
    pub(super) sole_voter: BTreeSet<GroupId>,
}

impl Damage {
    /// Reads the groups only if the log has lost writes or the operator has accepted a loss.
    #[boxed]
    pub(super) async fn assess(dir: &DataDir, groups: &Groups) -> Result<Self, StartError> {
        if !dir.has_peers() {
            return Ok(Self::default());
        }
        let lost = groups.wal().lost_writes();
        // A corrupt record of unknown origin makes every known group faulty, but it may also have
        // been the only trace of a new group.
        let main =
            if dir.owner.has_data_groups { groups.wal().group(dir.owner.group) } else { None };
        let fault = lost.clone().or(main.and_then(|state| state.faulty));
        let damage = Self {
            cause: fault.map(|fault| format!("the write-ahead log is corrupt in {WAL}/{fault}")),
            is_accepted: exists(&dir.path.join(ACCEPT_DATA_LOSS)),
            ..Self::default()
        };
        if lost.is_none() && !damage.is_accepted {
            return Ok(damage);
        }
        let groups = groups.clone();
        let scan = runtime::spawn_blocking("scan_damage", move || damage.scan(&groups));
        scan.await.unwrap_or(Err(StartError::Stopped))
    }

    /// True if the node must consult its peers before it starts any group.
    pub(super) fn needs_recovery(&self) -> bool {
        self.cause.is_some() || self.is_accepted
    }

    fn scan(mut self, groups: &Groups) -> Result<Self, StartError> {
        for group in groups.wal().groups() {
            match self.scan_group(groups, group) {
                Err(error) if error.is_corruption() => drop(self.corrupt.insert(group)),
                scanned => scanned?,
            }
        }
        Ok(self)
    }

    fn scan_group(&mut self, groups: &Groups, group: GroupId) -> Result<(), StartError> {
        let stored = load::load(groups.wal(), groups.snapshots(), group, &Membership::default())?;
        if let Some((_, membership)) = stored.raft.memberships.last()
            && membership.voters.iter().eq([&groups.node()])
        {
            self.sole_voter.insert(group);
        }
        // Loading does not verify retained entries, whose corruption may be the operator's reason.
        let mut next = Index(1);
        while self.is_accepted && next <= stored.raft.base.0 {
            let entries = groups.wal().read(group, next, READ_BYTES);
            let entries = entries.map_err(|source| StartError::Read { group, source })?;
            let Some(last) = entries.last() else { break };
            next = last.index.next();
        }
        Ok(())
    }
}

impl DataDirGuard {
    /// Removes the record of lost writes and the operator's consent, which applies only once.
    pub(super) async fn clear_damage(&self) -> Result<(), DirectoryError> {
        let wal = self.shared.groups.wal().clone();
        let dir = self.path();
        let clear = move || {
            wal.clear_lost_writes().map_err(io_error("write to", &dir.join(WAL)))?;
            let consent = dir.join(ACCEPT_DATA_LOSS);
            if exists(&consent) {
                tracing::warn!("data loss accepted; continuing from the longest intact logs");
                file_system().remove(&consent).map_err(io_error("remove", &consent))?;
                file_system().sync_dir(&dir).map_err(io_error("sync", &dir))?;
            }
            Ok(())
        };
        blocking(clear).await?;
        self.update(|state| state.damage = Damage::default());
        Ok(())
    }
}
