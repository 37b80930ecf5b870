//! Starts a group: loads it from disk and registers it with the driver and the apply task.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use consensus::{Config as RaftConfig, GroupId, Index, Membership, Raft, Term};
use storage::SubmitError;
use tokio::sync::watch;
use tokio::time::Duration;

use super::{Group, Groups, InitialMembership, random_u64};
use crate::apply::{ApplyInput, RestoredMachine};
use crate::error::StartError;
use crate::inbox::{AnnouncedCommit, Input, Leadership, Resume, Start, call};
use crate::membership::MemberInfo;
use crate::mutants::{self, Mutant};
use crate::snapshots::compaction::Compaction;
use crate::snapshots::load::{self, LoadedGroup};
use crate::snapshots::retained::RetainedEntries;
use crate::state_machine::StateMachine;

/// Upper bound on the bytes that a new leader writes.
const ELECTION_BYTES: usize = 1024;

impl Groups {
    /// Starts a single-member group, new or from disk. On return, every acknowledged command is
    /// applied, and this node is the leader of a new term.
    ///
    /// # Errors
    ///
    /// Fails if the group is already running or corrupt, or if the state machine rejects the
    /// snapshot.
    pub async fn start<M: StateMachine>(
        &self,
        group: GroupId,
        machine: M,
    ) -> Result<Group<M>, StartError> {
        // Becoming leader writes a hard state and a no-op entry.
        if let Err(SubmitError::DiskFull) = self.shared.wal.room_for(ELECTION_BYTES, true) {
            return Err(StartError::DiskFull);
        }
        let alone = Membership::of([(self.node(), MemberInfo::default().encode())]);
        let started = self.start_with(group, machine, InitialMembership::Met(alone)).await?;
        if self.await_leadership(&started).await {
            return Ok(started);
        }
        // Release the group ID, so that the caller can retry.
        let _ = self.shared.driver.send(Input::Abandon { group }).await;
        match self.shared.wal.room_for(ELECTION_BYTES, true) {
            Err(SubmitError::DiskFull) => Err(StartError::DiskFull),
            Err(SubmitError::QueueFull) => Err(StartError::Overloaded),
            _ => Err(StartError::Stopped),
        }
    }

    /// Waits until a single-member group has elected itself. Returns false if it cannot, usually
    /// because the disk is full.
    async fn await_leadership<M: StateMachine>(&self, group: &Group<M>) -> bool {
        /// Poll interval for the disk-full check.
        const POLL_INTERVAL: Duration = Duration::from_millis(50);
        let barrier = group.barrier();
        tokio::pin!(barrier);
        loop {
            tokio::select! {
                barrier = &mut barrier => return barrier.is_ok(),
                () = tokio::time::sleep(POLL_INTERVAL) => {
                    let capacity = self.shared.wal.room_for(ELECTION_BYTES, true);
                    if matches!(capacity, Err(SubmitError::DiskFull)) {
                        return false;
                    }
                }
            }
        }
    }

    /// Starts a group from disk, or as `initial` specifies if it is new on this node.
    ///
    /// On return, the state machine is at its snapshot. Later entries are applied once they are
    /// known to be committed; [`Group::barrier`] waits for that.
    ///
    /// # Errors
    ///
    /// As [`start`](Self::start). Returns [`StartError::NotFounder`] if the initial members do not
    /// include this node, which would otherwise wait forever.
    pub async fn start_with<M: StateMachine>(
        &self,
        group: GroupId,
        mut machine: M,
        initial: InitialMembership,
    ) -> Result<Group<M>, StartError> {
        let (membership, first) = initial.resolve();
        if first.is_some() && !membership.voters.contains(&self.node()) {
            return Err(StartError::NotFounder { group });
        }
        let is_first_leader = first.map(|first| first == self.node());
        let wal = self.shared.wal.clone();
        let store = self.shared.snapshots.clone();
        let loaded = runtime::spawn_blocking("load_group", move || {
            let LoadedGroup { raft, machine: state, mut durable, trusted } =
                load::load(&wal, &store, group, &membership)?;
            if let Some(state) = state {
                machine
                    .restore_from(&state)
                    .map_err(|source| StartError::Restore { group, source })?;
            }
            let mut retention = RetainedEntries::default();
            if let (Some(trusted), Some(snapshot)) = (trusted, &raft.snapshot) {
                retention =
                    RetainedEntries::of(&wal, group, machine.retained(), snapshot.index, trusted);
                let members = raft.memberships.last().map(|(_, newest)| newest.members());
                // No other member could supply the missing entries.
                let is_only_member = members.is_some_and(|members| members.len() < 2);
                if is_only_member && let Some(first) = retention.missing.first() {
                    let detail = format!(
                        "entry {}, which the snapshot refers to, is missing",
                        first.start()
                    );
                    return Err(StartError::Damaged { group, detail });
                }
                if mutants::is(Mutant::ResumedAsWhole) {
                    retention.missing.clear();
                }
                durable = Some(load::reset_log(&wal, group, snapshot, &retention)?);
            }
            Ok::<_, StartError>((raft, machine, durable, retention.missing))
        });
        let (raft, machine, durable, missing) = loaded.await.unwrap_or(Err(StartError::Stopped))?;
        if let Some(token) = durable {
            self.shared.wal.wait_durable(token).await.map_err(|_| StartError::Stopped)?;
        }
        // The process may have stopped before it compacted the log up to the snapshot.
        let snapshot = if missing.is_empty() { raft.snapshot.as_ref() } else { None };
        let compaction = snapshot
            .map(|snapshot| Compaction::new(group, snapshot.index, machine.retained()))
            .filter(|compaction| compaction.has_effect(&self.shared.wal));
        let machine = Arc::new(Mutex::new(machine));
        let started = self.run(group, machine, raft, missing, is_first_leader).await?;
        if let Some(compaction) = compaction {
            // This fails only during shutdown.
            let _ = self.shared.driver.send(Input::Compactable(compaction)).await;
        }
        Ok(started)
    }

    async fn run<M: StateMachine>(
        &self,
        group: GroupId,
        machine: Arc<Mutex<M>>,
        restored: consensus::Restored,
        missing: Vec<RangeInclusive<Index>>,
        is_first_leader: Option<bool>,
    ) -> Result<Group<M>, StartError> {
        let snapshot = restored.snapshot.as_ref();
        let applied = snapshot.map_or(Index::ZERO, |snapshot| snapshot.index);
        let term = snapshot.map_or(Term(0), |snapshot| snapshot.term);
        let membership = snapshot.map(|snapshot| snapshot.membership.clone()).unwrap_or_default();
        let now_ms = u64::try_from(self.shared.started.elapsed().as_millis()).unwrap_or(0);
        let mut raft = Raft::new(self.raft_config(group), restored, now_ms, random_u64());
        if let Some(first) = is_first_leader {
            raft.expedite_election(first);
        }
        let installing = if missing.is_empty() { None } else { Some(raft.resume_install()) };

        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        let (catch_up_sender, catch_up) = watch::channel(None);
        let is_free = call(&self.shared.driver, |done| Input::Reserve { group, done }).await;
        if !is_free.ok_or(StartError::Stopped)? {
            return Err(StartError::Running { group });
        }

        let resume =
            installing.map(|ticket| Resume { ticket, next: applied.next(), term, missing });
        let weak_machine = Arc::downgrade(&machine);
        let machine = RestoredMachine { machine, applied, term, membership, installing };
        let started = call(&self.shared.apply, |done| ApplyInput::Start { group, machine, done });
        let applied = started.await.ok_or(StartError::Stopped)?;

        let announced_commit = AnnouncedCommit::default();
        let start = |done| {
            Input::Start(Box::new(Start {
                group,
                raft,
                leadership: leadership_sender,
                catch_up: catch_up_sender,
                applied: applied.clone(),
                announced_commit: announced_commit.clone(),
                resume,
                done,
            }))
        };
        call(&self.shared.driver, start).await.ok_or(StartError::Stopped)?;
        self.shared.applied_indexes().insert(group, applied.clone());
        let shared = self.shared.clone();
        Ok(Group {
            id: group,
            applied,
            announced_commit,
            leadership,
            catch_up,
            machine: weak_machine,
            shared,
        })
    }

    fn raft_config(&self, group: GroupId) -> RaftConfig {
        let defaults = RaftConfig::new(self.shared.node);
        // A follower drops an append that does not fit into the queue of its WAL.
        let max_append_bytes = defaults.max_append_bytes.min(self.shared.config.max_batch_bytes());
        RaftConfig {
            election_ms: self.shared.config.election_ms,
            first_in_turn: group.0,
            max_append_bytes,
            ..defaults
        }
    }
}
