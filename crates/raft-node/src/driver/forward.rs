//! Proposal forwarding from a follower to the leader.
//!
//! The leader replies only with the command's index and term. The follower gets the result by
//! applying that entry to its own state machine. Replies are therefore never serialized, and a
//! client can read its own write on the same node.
//!
//! A leadership transfer can overtake the last replies of the former leader. The follower waits for
//! them while that node is up, and applies nothing in the group meanwhile, because an entry that is
//! applied before its reply arrives loses its result.
//!
//! **Invariant:** the ID of a forward is unique across restarts of the follower. A stalled leader
//! can hold a forward for longer than a restart takes. If a new proposal had the same ID, it would
//! get the result of the earlier command.

use std::collections::BTreeMap;

use bytes::Bytes;
use consensus::{GroupId, Index, NodeId, PeerStatus};
use tokio::time::{Duration, Instant};

use super::propose::PendingCommand;
use super::{Driver, Proposal};
use crate::apply::{ApplyInput, Waiter};
use crate::error::ProposeError;
use crate::transport::{Forward, ForwardOutcome, ForwardReply};

/// Maximum number of forwarded proposals in flight.
const IN_FLIGHT_MAX: usize = 16 << 10;
/// Maximum wait for the replies of a former leader, whose link may be slow.
const LATE_REPLY_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Forwards {
    /// The newest ID. It starts at a random value in each incarnation.
    last_id: u64,
    /// The forwards that have no reply yet, by ID.
    in_flight: BTreeMap<u64, PendingForward>,
    late: BTreeMap<GroupId, LateReplies>,
    /// The newest entry that this node has appended for each follower, as the leader of a group.
    appended: BTreeMap<(GroupId, NodeId), Index>,
}

/// The replies that the former leader of a group has yet to send.
struct LateReplies {
    ids: Vec<u64>,
    deadline: Instant,
    /// The commit index that waits for them.
    deferred_commit: Option<Index>,
}

struct PendingForward {
    /// The node to which the proposal was sent.
    leader: NodeId,
    proposal: Proposal,
}

impl Forwards {
    pub(super) fn new() -> Self {
        Self {
            last_id: rand::random(),
            in_flight: BTreeMap::new(),
            late: BTreeMap::new(),
            appended: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(super) fn note_appended(&mut self, group: GroupId, follower: NodeId, index: Index) {
        self.appended.insert((group, follower), index);
    }

    /// Returns true if `follower` has forwarded a proposal whose entry it has not stored yet.
    pub(super) fn awaits_result(&self, group: GroupId, follower: &PeerStatus) -> bool {
        self.appended.get(&(group, follower.node)).is_some_and(|index| follower.matched < *index)
    }

    fn next_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        self.last_id
    }
}

impl Driver {
    /// Forwards a proposal to `leader` in the next frame.
    pub(super) fn forward(&mut self, leader: NodeId, proposal: Proposal) {
        if self.forwards.in_flight.len() >= IN_FLIGHT_MAX {
            // Evict proposals whose callers were cancelled.
            self.forwards.in_flight.retain(|_, pending| !pending.proposal.reply.is_closed());
        }
        if self.forwards.in_flight.len() >= IN_FLIGHT_MAX {
            return proposal.fail(ProposeError::Overloaded);
        }
        let id = self.forwards.next_id();
        let trace = proposal.trace.map(|context| context.text());
        let forward = Forward {
            id,
            group: proposal.group,
            command: proposal.command.clone(),
            freeing: proposal.freeing,
            trace: trace.map_or_else(Bytes::new, Bytes::from),
        };
        self.frame_for(leader).forwards.push(forward);
        if let Some(dispatch) = &proposal.dispatch {
            self.spans.time_forward(leader, dispatch);
        }
        self.forwards.in_flight.insert(id, PendingForward { leader, proposal });
    }

    pub(super) fn fail_forward(&mut self, id: u64, error: ProposeError) {
        if let Some(PendingForward { proposal, .. }) = self.forwards.in_flight.remove(&id) {
            proposal.fail(error);
        }
    }

    /// Handles a proposal from a follower.
    pub(super) fn handle_forward(&mut self, from: NodeId, forward: Forward) {
        self.notify_if_stopped(from, forward.group);
        let len = forward.command.len();
        let max = self.max_command_bytes;
        let group = forward.group;
        let command = PendingCommand::Forwarded { from, forward };
        if len > max {
            // The follower has a higher size limit.
            self.reject(command, &ProposeError::TooLarge { len, max });
        } else if self.may_need_snapshot(group, from) {
            // Followers of every release retry after this reply.
            self.reject(command, &ProposeError::NotLeader { leader: Some(self.multi.node()) });
        } else {
            self.buffer_command(group, command);
        }
    }

    pub(super) fn handle_forward_reply(&mut self, reply: ForwardReply) {
        let Some(PendingForward { proposal, .. }) = self.forwards.in_flight.remove(&reply.id)
        else {
            return;
        };
        let error = match reply.outcome {
            // The group has stopped on this node, so the entry will not be applied here.
            ForwardOutcome::Placed { .. } if self.multi.group(proposal.group).is_none() => {
                ProposeError::Indeterminate
            }
            ForwardOutcome::Placed { term, index } => {
                let Proposal { group, reply, trace, dispatch, since, .. } = proposal;
                if let Some(dispatch) = dispatch.as_ref().and_then(|slot| slot.get()) {
                    dispatch.note_leader_reply(group, index);
                }
                let waiter = Waiter { index, term, since, reply, trace };
                return self.waiters.entry(group).or_default().push(waiter);
            }
            ForwardOutcome::NotLeader { leader } => ProposeError::NotLeader { leader },
            ForwardOutcome::Overloaded => ProposeError::Overloaded,
            ForwardOutcome::DiskFull => ProposeError::DiskFull,
            ForwardOutcome::TooLarge { max } => {
                ProposeError::TooLarge { len: proposal.command.len(), max: max as usize }
            }
            ForwardOutcome::Stopped => ProposeError::Stopped,
            ForwardOutcome::Indeterminate => ProposeError::Indeterminate,
        };
        proposal.fail(error);
    }

    /// Fails the proposals in flight to `node`, which may or may not have received them.
    pub(super) fn fail_forwards_to(&mut self, node: NodeId) {
        let lost = self.forwards.in_flight.extract_if(.., |_, pending| pending.leader == node);
        for (_, pending) in lost {
            pending.proposal.fail(ProposeError::Indeterminate);
        }
    }

    /// Starts the wait for the proposals in flight to a former leader, which may have appended them.
    pub(super) fn await_former_leader(&mut self, group: GroupId, leader: Option<NodeId>) {
        let Forwards { in_flight, late, .. } = &mut self.forwards;
        let to_former = in_flight.iter().filter(|(_, pending)| {
            pending.proposal.group == group && Some(pending.leader) != leader
        });
        let ids: Vec<u64> = to_former.map(|(id, _)| *id).collect();
        if let Some(replies) = late.get_mut(&group) {
            replies.ids = ids;
        } else if !ids.is_empty() {
            let deadline = Instant::now() + LATE_REPLY_TIMEOUT;
            late.insert(group, LateReplies { ids, deadline, deferred_commit: None });
        }
    }

    /// Passes a commit index to the apply task, unless the group waits for late replies.
    pub(super) fn apply_committed(&mut self, group: GroupId, through: Index) {
        if let Some(replies) = self.forwards.late.get_mut(&group) {
            replies.deferred_commit = Some(through);
            return;
        }
        let waiters = self.waiters.remove(&group).unwrap_or_default();
        self.send_to_apply(ApplyInput::Commit { group, through, waiters });
    }

    /// Ends the waits for late replies that have arrived, or that are no longer to be expected.
    pub(super) fn finish_late_replies(&mut self) {
        let Forwards { in_flight, late, .. } = &mut self.forwards;
        if late.is_empty() {
            return;
        }
        let now = Instant::now();
        let is_up = |leader| self.multi.peers().any(|(node, peer)| node == leader && peer.is_up);
        let is_expected = |id: &u64| in_flight.get(id).is_some_and(|pending| is_up(pending.leader));
        let finished = late.extract_if(.., |_, replies| {
            now >= replies.deadline || !replies.ids.iter().any(is_expected)
        });
        let finished: Vec<_> = finished.collect();
        for (group, replies) in finished {
            for id in replies.ids {
                self.fail_forward(id, ProposeError::Indeterminate);
            }
            if let Some(through) = replies.deferred_commit {
                self.apply_committed(group, through);
            }
        }
    }

    /// Fails the proposals in flight of a group that has stopped on this node.
    pub(super) fn fail_group_forwards(&mut self, group: GroupId) {
        self.forwards.late.remove(&group);
        self.forwards.appended.retain(|(of, _), _| *of != group);
        let in_flight = &mut self.forwards.in_flight;
        let lost = in_flight.extract_if(.., |_, pending| pending.proposal.group == group);
        for (_, pending) in lost {
            pending.proposal.fail(ProposeError::Indeterminate);
        }
    }
}

/// Converts a rejection on the leader into its reply to the follower.
pub(super) fn rejection(error: &ProposeError) -> ForwardOutcome {
    match error {
        ProposeError::NotLeader { leader } => ForwardOutcome::NotLeader { leader: *leader },
        ProposeError::DiskFull => ForwardOutcome::DiskFull,
        ProposeError::Overloaded => ForwardOutcome::Overloaded,
        ProposeError::TooLarge { max, .. } => ForwardOutcome::TooLarge { max: *max as u64 },
        // `Outdated` cannot occur here, because the proposing node checks versions.
        ProposeError::Stopped | ProposeError::Outdated { .. } => {
            ForwardOutcome::NotLeader { leader: None }
        }
        ProposeError::Indeterminate => ForwardOutcome::Indeterminate,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn ids_of_new_incarnation() -> BTreeSet<u64> {
        let mut forwards = Forwards::new();
        (0..IN_FLIGHT_MAX).map(|_| forwards.next_id()).collect()
    }

    #[test]
    fn restarted_follower_reuses_no_forward_id() {
        let before_restart = ids_of_new_incarnation();
        assert_eq!(before_restart.len(), IN_FLIGHT_MAX);
        assert!(before_restart.is_disjoint(&ids_of_new_incarnation()));
    }
}
