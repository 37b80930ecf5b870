//! A node's local state: its disk and state machine, and the effects that act on them.

use std::sync::Arc;

use consensus::{
    Config, Effect, Index, Membership, Message, NodeId, Raft, ReadId, SnapshotMeta, Term,
};

use super::disk::{Disk, Snapshot};
use super::state_machine::Machine;

/// An effect that the test harness has to execute.
#[derive(Clone, Debug)]
pub(crate) enum HostRequest {
    Send {
        to: NodeId,
        message: Message,
    },
    ReadReady {
        reads: Vec<ReadId>,
        index: Index,
    },
    ReadFailed {
        reads: Vec<ReadId>,
    },
    Load {
        from: Index,
        through: Index,
        max_bytes: usize,
    },
    Fetch {
        from: NodeId,
        snapshot: SnapshotMeta,
    },
    /// A write was submitted to the disk.
    Sync,
    Poison(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Store {
    pub(crate) id: NodeId,
    pub(crate) disk: Disk,
    pub(crate) machine: Machine,
    /// The commit index that the core last reported.
    pub(crate) commit: Index,
    /// A downloaded snapshot that is not installed yet.
    pub(crate) fetched: Option<Snapshot>,
    /// The membership that the core last reported.
    pub(crate) membership: Arc<Membership>,
}

impl Store {
    pub(crate) fn new(id: NodeId, initial_members: Option<&Membership>) -> Self {
        Self {
            id,
            disk: Disk::new(initial_members),
            machine: Machine::default(),
            commit: Index::ZERO,
            fetched: None,
            membership: Arc::default(),
        }
    }

    /// Starts a core from the disk.
    pub(crate) fn start(&mut self, config: Config, now_ms: u64, seed: u64) -> Raft {
        let snapshot = self.disk.snapshot.as_ref();
        self.machine = snapshot.map_or_else(Machine::default, |snapshot| snapshot.machine.clone());
        self.commit = self.machine.applied;
        let restored = self.disk.restored();
        self.membership =
            restored.memberships.last().map_or_else(Arc::default, |(_, newest)| newest.clone());
        Raft::new(config, restored, now_ms, seed)
    }

    /// Simulates a crash, which loses everything that is not durable.
    pub(crate) fn crash(&mut self) {
        self.fetched = None;
        self.disk.crash();
    }

    /// Discards the log of a stopped node that is no longer a member.
    pub(crate) fn leave(&mut self) {
        self.disk.leave();
        self.machine = Machine::default();
        self.commit = Index::ZERO;
    }

    /// Discards all state of a stopped node after the entry at `by` renewed it.
    pub(crate) fn rebuild(&mut self, by: (Term, Index)) {
        self.disk.rebuild(by, self.id);
        self.machine = Machine::default();
        self.commit = Index::ZERO;
    }

    /// Executes the local part of an effect, and returns the part left to the harness.
    pub(crate) fn perform(&mut self, effect: Effect) -> Option<HostRequest> {
        Some(match effect {
            Effect::Persist(persist) => {
                self.disk.submit(persist);
                HostRequest::Sync
            }
            Effect::Install { ticket, snapshot } => {
                let fetched = self.fetched.take().expect("the snapshot was fetched");
                assert_eq!(fetched.meta, snapshot, "the snapshot that was fetched");
                self.machine = fetched.machine.clone();
                self.commit = self.commit.max(fetched.meta.index);
                self.disk.submit_install(ticket, fetched);
                HostRequest::Sync
            }
            Effect::Commit { through } => {
                self.commit = self.commit.max(through);
                return None;
            }
            Effect::Membership { membership, .. } => {
                self.membership = membership;
                return None;
            }
            Effect::Leader { .. } => return None,
            Effect::Send { to, message } => HostRequest::Send { to, message },
            Effect::ReadReady { reads, index } => HostRequest::ReadReady { reads, index },
            Effect::ReadFailed { reads } => HostRequest::ReadFailed { reads },
            Effect::Load { from, through, max_bytes } => {
                HostRequest::Load { from, through, max_bytes }
            }
            Effect::Fetch { from, snapshot } => HostRequest::Fetch { from, snapshot },
            Effect::Poison { reason } => HostRequest::Poison(reason),
        })
    }

    /// Passes a downloaded snapshot to the core.
    pub(crate) fn handle_fetched(&mut self, raft: &mut Raft, snapshot: Snapshot) {
        let meta = snapshot.meta.clone();
        self.fetched = Some(snapshot);
        raft.handle_fetched(meta);
    }

    /// Applies the next entry if it is committed.
    pub(crate) fn apply_one(&mut self) -> Result<bool, String> {
        if self.commit <= self.machine.applied {
            return Ok(false);
        }
        let next = self.machine.applied.next();
        let Some(entry) = self.disk.entry(next) else {
            return Err(format!("{} lacks the committed entry {next}", self.id));
        };
        self.machine.apply(entry);
        Ok(true)
    }

    /// Takes a snapshot and compacts all but `keep` entries. Returns false if there is nothing to
    /// compact.
    pub(crate) fn compact(&mut self, raft: &mut Raft, keep: u64) -> Result<bool, String> {
        let applied = self.machine.applied;
        let newest = self.disk.snapshot.as_ref().map_or(Index::ZERO, |newest| newest.meta.index);
        if applied <= newest || self.disk.is_installing() {
            return Ok(false);
        }
        let Some(meta) = raft.snapshot_meta(applied) else {
            return Err(format!("{} has applied {applied} and lost its term", self.id));
        };
        let machine = self.machine.clone();
        self.disk.snapshot = Some(Snapshot { meta: meta.clone(), machine });
        raft.handle_snapshotted(meta, Index(applied.0.saturating_sub(keep)));
        self.disk.compact(raft.status().base);
        Ok(true)
    }
}
