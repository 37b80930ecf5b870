//! Replaces a group's log with one snapshot that has a new membership.
//!
//! The group's state machine must not read payloads from the log, because none are kept.

use std::sync::Arc;

use consensus::{GroupId, HardState, Index, Membership, Term};
use storage::{Wal, Write};

use super::ForceError;
use crate::error::StartError;
use crate::groups::Groups;
use crate::snapshots::SnapshotFile;
use crate::snapshots::load::{self, LoadedGroup};
use crate::state_machine::StateMachine;

/// A group as it is on disk, before it has started.
pub(super) struct StoredGroup {
    groups: Groups,
    id: GroupId,
    disk: LoadedGroup,
}

impl StoredGroup {
    /// Reads the group. Writes nothing.
    pub(super) async fn load(groups: &Groups, id: GroupId) -> Result<Self, ForceError> {
        let groups = groups.clone();
        let load = runtime::spawn_blocking("load_snapshot", move || {
            let disk = load::load(groups.wal(), groups.snapshots(), id, &Membership::default())?;
            Ok(Self { groups, id, disk })
        });
        load.await.unwrap_or(Err(StartError::Stopped)).map_err(ForceError::Unreadable)
    }

    /// The highest term that this node has seen.
    pub(super) fn term(&self) -> Term {
        let raft = &self.disk.raft;
        let snapshot = raft.snapshot.as_ref().map_or(Term(0), |snapshot| snapshot.term);
        let log = raft.runs.back().map_or(Term(0), |run| run.term);
        raft.hard_state.term.max(snapshot).max(log)
    }

    /// The newest membership, whether or not it is committed.
    pub(super) fn membership(&self) -> Arc<Membership> {
        self.disk.raft.memberships.last().map(|(_, newest)| newest.clone()).unwrap_or_default()
    }

    pub(super) fn last_index(&self) -> Index {
        self.disk.raft.last
    }

    /// The number of entries that this node has not recorded as committed.
    pub(super) fn unconfirmed_entries(&self) -> u64 {
        let committed = self.disk.raft.hard_state.commit.max(self.snapshot_index());
        self.last_index().0.saturating_sub(committed.0)
    }

    fn snapshot_index(&self) -> Index {
        self.disk.raft.snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.index)
    }

    /// Stores the amended state as a snapshot in `term`, and restarts the log after it.
    pub(super) async fn rewrite<M: StateMachine>(
        mut self,
        term: Term,
        membership: Membership,
        mut machine: M,
        amend: impl FnOnce(&mut M) + Send + 'static,
    ) -> Result<(), ForceError> {
        let wal = self.groups.wal().clone();
        let group = self.id;
        let index = self.last_index().next();
        let save = runtime::spawn_blocking("save_snapshot", move || {
            self.replay(&mut machine).map_err(ForceError::Unreadable)?;
            amend(&mut machine);
            let encode = machine.snapshot();
            let saved = self.groups.snapshots().save_with(group, (index, term), |file| {
                SnapshotFile::write_header(&membership, file)?;
                encode(file)
            });
            saved.map_err(write_error)
        });
        save.await.map_err(write_error)??;
        reset_log(&wal, group, index, term).await
    }

    /// Applies the snapshot and every entry after it. Unlike etcd, this includes entries that are
    /// not known to be committed: a follower learns of a commit only after the leader has
    /// acknowledged the write.
    fn replay<M: StateMachine>(&mut self, machine: &mut M) -> Result<(), StartError> {
        let group = self.id;
        match self.disk.machine.take() {
            // A snapshot was being installed, so the log does not continue it.
            Some(state) if self.disk.trusted.is_some() => {
                machine.restore_from(&state).map_err(|source| StartError::Restore { group, source })
            }
            _ => self.groups.replay(group, machine).map(drop),
        }
    }

    /// Completes a [`rewrite`](Self::rewrite) that was interrupted after it saved the snapshot.
    pub(super) async fn resume(self) -> Result<(), ForceError> {
        if self.disk.trusted.is_none() {
            return Ok(());
        }
        reset_log(self.groups.wal(), self.id, self.snapshot_index(), self.term()).await
    }
}

/// Restarts the log after a snapshot at `index` and `term`.
async fn reset_log(wal: &Wal, group: GroupId, index: Index, term: Term) -> Result<(), ForceError> {
    let hard_state = HardState { term, commit: index, ..HardState::default() };
    let writes =
        vec![Write::reset(group, index.next(), term), Write::HardState { group, hard_state }];
    let token = wal.submit_freeing(writes).map_err(write_error)?;
    wal.wait_durable(token).await.map_err(write_error)
}

fn write_error(error: impl std::error::Error + Send + Sync + 'static) -> ForceError {
    ForceError::Write(Box::new(error))
}
