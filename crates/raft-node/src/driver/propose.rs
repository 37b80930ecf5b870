//! Proposal batching (group commit). A leader appends the batch; a follower forwards it.
//!
//! While one batch is in flight, new commands are buffered for the next: one WAL submission, one
//! frame per member, and one fsync on each. Sent individually, they would wait for the same fsync
//! but wake every member once per command. Even a second batch in flight lowers the put rate of
//! three coordinators by 15%.
//!
//! A leader's batch is in flight until it commits, a follower's until the leader has appended it.
//! That is slow between distant members, so the next batch starts after [`MAX_BATCH_DELAY`]
//! regardless, unless the leader's own disk is still writing.

use std::collections::BTreeMap;

use consensus::{Entry, GroupId, Index, NodeId, Raft};
use storage::IoToken;
use telemetry::trace::TraceContext;
use tokio::time::{Duration, Instant};

use super::spans::AppendedEntry;
use super::{Driver, Proposal};
use crate::apply::Waiter;
use crate::error::ProposeError;
use crate::transport::{Forward, ForwardOutcome, ForwardReply};

/// Maximum time that a batch in flight delays the next one. Nearby members finish sooner, and it
/// adds little to the latency of distant ones.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(5);
const BUFFER_MAX: usize = 16 << 10;
/// Maximum time that commands wait for WAL capacity or for the apply task, equal to the wait for a
/// leader. Clients would retry an earlier rejection immediately. If the disk is stalled, this node
/// steps down meanwhile and forwards the commands to its successor.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(5);
/// Poll interval while waiting for capacity.
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum bytes of buffered commands. One command may exceed it.
const BUFFER_BYTES: usize = 16 << 20;
/// A batch of this size starts without waiting for the previous one.
const FULL_BATCH_BYTES: usize = 1 << 20;

/// The commands for the next batch, in arrival order.
#[derive(Default)]
pub(super) struct PendingProposals {
    by_group: BTreeMap<GroupId, Vec<PendingCommand>>,
    count: usize,
    bytes: usize,
    /// The arrival time of the first command.
    since: Option<Instant>,
    /// The start time of the previous batch.
    previous_start: Option<Instant>,
    /// The previous batch had one command.
    was_single: bool,
    /// The last index of the previous batch in each group that this node leads.
    previous_ends: Vec<(GroupId, Index)>,
    /// The WAL write that was in flight when the first command arrived. Later writes are not
    /// awaited, because other groups can keep the disk busy indefinitely.
    awaited_write: Option<IoToken>,
    /// The time at which to check the batch again. `None` while it waits for the disk.
    pub(super) wake: Option<Instant>,
}

impl PendingProposals {
    /// Returns true if no command is waiting, and the last one was a batch by itself.
    pub(super) const fn follows_single(&self) -> bool {
        self.was_single && self.count == 0
    }
}

/// A command that has not been appended or forwarded yet.
pub(super) enum PendingCommand {
    Own(Proposal),
    /// A command from a follower.
    Forwarded {
        from: NodeId,
        forward: Forward,
    },
}

impl PendingCommand {
    /// Returns the size of the command in the log.
    pub(super) fn cost(&self) -> usize {
        let command = match self {
            Self::Own(proposal) => &proposal.command,
            Self::Forwarded { forward, .. } => &forward.command,
        };
        command.len() + Entry::OVERHEAD
    }

    pub(super) fn is_freeing(&self) -> bool {
        match self {
            Self::Own(proposal) => proposal.freeing,
            Self::Forwarded { forward, .. } => forward.freeing,
        }
    }
}

impl Driver {
    pub(super) fn propose_all(&mut self, proposals: BTreeMap<GroupId, Vec<Proposal>>) {
        for (group, proposals) in proposals {
            let has_leader = match self.multi.group(group).map(Raft::leader) {
                None => Err(ProposeError::Stopped),
                Some(None) => Err(ProposeError::NotLeader { leader: None }),
                Some(Some(_)) => Ok(()),
            };
            for proposal in proposals {
                match has_leader.clone().and_then(|()| self.check_term(&proposal)) {
                    Ok(()) => self.buffer_command(group, PendingCommand::Own(proposal)),
                    Err(error) => proposal.fail(error),
                }
            }
        }
    }

    pub(super) fn buffer_command(&mut self, group: GroupId, command: PendingCommand) {
        if self.pending.count >= BUFFER_MAX || self.pending.bytes >= BUFFER_BYTES {
            return self.reject(command, &ProposeError::Overloaded);
        }
        if self.pending.count == 0 {
            self.pending.awaited_write = self.disk.newest();
            self.pending.since = Some(Instant::now());
        }
        self.pending.count += 1;
        self.pending.bytes += command.cost();
        self.pending.by_group.entry(group).or_default().push(command);
    }

    /// Dispatches the buffered commands, unless they must wait for the previous batch or for
    /// capacity.
    pub(super) fn dispatch_pending(&mut self) {
        self.pending.wake = None;
        if self.pending.count == 0 || self.waits_for_disk() {
            return;
        }
        if self.waits_for_capacity() {
            self.pending.wake = Some(Instant::now() + CAPACITY_POLL_INTERVAL);
            return;
        }
        match self.pending.previous_start.map(|start| start + MAX_BATCH_DELAY) {
            Some(at) if self.is_batch_in_flight() && Instant::now() < at => {
                self.pending.wake = Some(at);
            }
            _ => self.dispatch_batch(),
        }
    }

    /// Dispatches the buffered commands ahead of the next input, unless they wait for capacity.
    pub(super) fn dispatch_now(&mut self) {
        if !self.waits_for_capacity() {
            self.dispatch_batch();
        }
    }

    /// Returns true if a leader's batch should wait for its own disk.
    fn waits_for_disk(&self) -> bool {
        self.pending.awaited_write.is_some_and(|token| self.disk.awaits(token))
            && self.pending.bytes < FULL_BATCH_BYTES
            && self.pending.by_group.keys().all(|group| self.leads(*group))
    }

    fn waits_for_capacity(&self) -> bool {
        let is_new = self.pending.since.is_some_and(|since| since.elapsed() < CAPACITY_TIMEOUT);
        is_new && (!self.apply_backlog.is_empty() || self.waits_for_log())
    }

    /// The local WAL's capacity matters only for groups that this node leads.
    fn waits_for_log(&self) -> bool {
        self.pending.by_group.keys().any(|group| self.leads(*group))
            && self.disk.is_congested(self.pending.bytes)
    }

    fn leads(&self, group: GroupId) -> bool {
        self.multi.group(group).is_some_and(Raft::is_leader)
    }

    fn is_batch_in_flight(&self) -> bool {
        let is_uncommitted = |&(group, end): &(GroupId, Index)| {
            self.multi.group(group).is_some_and(|raft| raft.is_leader() && raft.commit() < end)
        };
        let is_in_flight = self.disk.is_writing()
            || !self.forwards.is_empty()
            || self.pending.previous_ends.iter().any(is_uncommitted);
        is_in_flight && self.pending.bytes < FULL_BATCH_BYTES
    }

    fn dispatch_batch(&mut self) {
        let previous_start = Some(Instant::now());
        let was_single = self.pending.count == 1;
        let pending = std::mem::replace(
            &mut self.pending,
            PendingProposals { previous_start, was_single, ..PendingProposals::default() },
        );
        if !self.apply_backlog.is_empty() {
            for command in pending.by_group.into_values().flatten() {
                self.reject(command, &ProposeError::Overloaded);
            }
            return;
        }
        for (group, batch) in pending.by_group {
            match self.multi.group(group).map(Raft::leader) {
                Some(Some(leader)) if leader != self.multi.node() => {
                    self.forward_batch(leader, batch);
                }
                _ => self.append_batch(group, batch),
            }
        }
    }

    fn forward_batch(&mut self, leader: NodeId, batch: Vec<PendingCommand>) {
        for command in batch {
            match command {
                // A command is forwarded at most once, since its sender soon learns the new leader.
                // A term-bound command is never forwarded.
                PendingCommand::Forwarded { .. }
                | PendingCommand::Own(Proposal { leading: Some(_), .. }) => {
                    self.reject(command, &ProposeError::NotLeader { leader: Some(leader) });
                }
                PendingCommand::Own(proposal) => self.forward(leader, proposal),
            }
        }
    }

    /// Appends commands to the log of a group that this node leads.
    fn append_batch(&mut self, group: GroupId, mut batch: Vec<PendingCommand>) {
        let mut is_first = true;
        let is_stale = |command: &mut PendingCommand| {
            let is_stale = match command {
                PendingCommand::Own(proposal) => {
                    self.check_term(proposal).is_err()
                        || proposal
                            .after
                            .is_some_and(|after| !is_first || !self.ends_at(group, after))
                }
                PendingCommand::Forwarded { .. } => false,
            };
            is_first &= is_stale;
            is_stale
        };
        // These commands are bound to an earlier term, or to an earlier end of the log.
        let stale: Vec<PendingCommand> = batch.extract_if(.., is_stale).collect();
        for command in stale {
            self.reject(command, &ProposeError::NotLeader { leader: None });
        }
        let (admitted, rejected) = self.disk.admit(batch);
        for (command, error) in rejected {
            self.step_down.note_rejection(&error);
            self.reject(command, &error);
        }
        if admitted.is_empty() {
            return;
        }
        let payload_of = |command: &PendingCommand| match command {
            PendingCommand::Own(proposal) => proposal.command.clone(),
            PendingCommand::Forwarded { forward, .. } => self.adopt.adopt(forward.command.clone()),
        };
        let commands = admitted.iter().map(payload_of).collect();
        let appended = match self.multi.touch(group) {
            Some(raft) => raft.propose(commands).map_err(ProposeError::from),
            None => Err(ProposeError::Stopped),
        };
        match appended {
            Ok(appended) => {
                let last = Index(appended.first.0 + admitted.len() as u64 - 1);
                self.pending.previous_ends.push((group, last));
                for (command, index) in admitted.into_iter().zip(appended.first.0..) {
                    let entry =
                        AppendedEntry { group, term: appended.term, index: Index(index), last };
                    self.note_appended(command, entry);
                }
            }
            Err(error) => {
                for command in admitted {
                    self.reject(command, &error);
                }
            }
        }
    }

    #[cold]
    fn ends_at(&self, group: GroupId, index: Index) -> bool {
        self.multi.group(group).is_some_and(|raft| raft.status().last == index)
    }

    fn note_appended(&mut self, command: PendingCommand, entry: AppendedEntry) {
        let AppendedEntry { group, term, index, .. } = entry;
        match command {
            PendingCommand::Own(Proposal { reply, trace, dispatch, since, .. }) => {
                if let Some(dispatch) = dispatch {
                    self.time_own_entry(entry, &dispatch);
                } else if let Some(trace) = trace {
                    self.trace_entry(entry, trace);
                }
                let waiter = Waiter { index, term, since, reply, trace };
                self.waiters.entry(group).or_default().push(waiter);
            }
            PendingCommand::Forwarded { from, forward } => {
                if let Ok(trace) = TraceContext::parse(&forward.trace) {
                    self.trace_entry(entry, trace);
                }
                self.forwards.note_appended(group, from, index);
                let outcome = ForwardOutcome::Placed { term, index };
                self.frame_for(from).replies.push(ForwardReply { id: forward.id, outcome });
            }
        }
    }

    /// Rejects a command that was not appended.
    pub(super) fn reject(&mut self, command: PendingCommand, error: &ProposeError) {
        match command {
            PendingCommand::Own(proposal) => proposal.fail(error.clone()),
            PendingCommand::Forwarded { from, forward } => {
                let outcome = super::forward::rejection(error);
                self.frame_for(from).replies.push(ForwardReply { id: forward.id, outcome });
            }
        }
    }
}
