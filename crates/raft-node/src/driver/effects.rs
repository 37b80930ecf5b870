//! Executes the effects that the Raft groups emit.

use std::collections::{BTreeMap, VecDeque};

use consensus::{Effect, GroupEffect, GroupId, Message, NodeId, Output, StepDown, Term};

use super::Driver;
use crate::apply::ApplyInput;
use crate::error::ProposeError;
use crate::inbox::Leadership;
use crate::transport::PeerFrame;

/// Maximum number of stopped groups that are remembered.
const STOPPED_MAX: usize = 4096;

/// The last terms of recently stopped groups, for notifying their followers. The followers of an
/// evicted group find out when this process exits or when an election starts.
#[derive(Default)]
pub(super) struct StoppedGroups {
    terms: BTreeMap<GroupId, Term>,
    order: VecDeque<GroupId>,
}

impl StoppedGroups {
    fn insert(&mut self, group: GroupId, term: Term) {
        if self.terms.insert(group, term).is_none() {
            self.order.push_back(group);
        }
        if self.order.len() > STOPPED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.terms.remove(&oldest);
        }
    }

    /// Forgets a group that has been started again.
    pub(super) fn remove(&mut self, group: GroupId) {
        if self.terms.remove(&group).is_some() {
            self.order.retain(|other| *other != group);
        }
    }

    fn term(&self, group: GroupId) -> Option<Term> {
        self.terms.get(&group).copied()
    }
}

impl Driver {
    pub(super) fn execute_all(&mut self, output: &mut Output) {
        for GroupEffect { group, effect } in output.effects.drain(..) {
            self.execute(group, effect);
        }
        for (to, heartbeat) in output.heartbeats.drain(..) {
            self.frame_for(to).heartbeat = Some(heartbeat);
        }
        self.finish_late_replies();
        self.disk.submit();
        self.connect();
        self.send_frames();
    }

    fn execute(&mut self, group: GroupId, effect: Effect) {
        match effect {
            Effect::Persist(persist) => self.disk.persist(group, persist),
            Effect::Send { to, message } => {
                self.note_announced_commit(group);
                self.driver_metrics.note_sent(to, group, &message);
                self.frame_for(to).messages.push((group, message));
            }
            Effect::Commit { through } => {
                let term_at = |index| self.multi.group(group)?.term_at(index);
                self.spans.note_committed(group, through, term_at);
                self.apply_committed(group, through);
            }
            Effect::ReadReady { reads, index } => self.serve_reads(group, &reads, index),
            Effect::ReadFailed { reads } => self.fail_reads(group, &reads),
            Effect::Load { from, through, max_bytes } => {
                self.load(group, from..=through, max_bytes);
            }
            Effect::Fetch { from, snapshot } => self.fetch(group, from, snapshot),
            Effect::Install { ticket, snapshot } => self.install(group, ticket, snapshot),
            Effect::Leader { term, leader } => {
                let is_here = leader == Some(self.multi.node());
                if is_here {
                    self.lag.finish_log_copy(group);
                } else {
                    self.spans.note_step_down(group, Some(term));
                }
                self.await_former_leader(group, leader);
                if let Some(leadership) = self.leadership.get(&group) {
                    let before = leadership.send_replace(Leadership { term, leader, is_here });
                    let is_new = leader.is_some() && leader != before.leader;
                    self.driver_metrics.note_leader(term, is_new);
                    tracing::debug!(%group, term = term.0, ?leader, "Raft group leadership \
                        changed");
                }
                self.addresses.note_leader();
                self.leaderless.note_leader(group, leader);
            }
            Effect::Membership { membership, .. } => self.note_members(group, &membership),
            Effect::Poison { reason } => {
                tracing::error!(%group, reason, "Raft group stopped: safety invariant violated");
                self.stop_group(group);
            }
        }
    }

    /// Records the commit index of a group before a message can tell it to a peer.
    fn note_announced_commit(&self, group: GroupId) {
        if let Some(raft) = self.multi.group(group)
            && let Some(announced) = self.announced_commits.get(&group)
        {
            announced.set(raft.commit());
        }
    }

    /// Returns the frame that the next flush sends to `to`.
    pub(super) fn frame_for(&mut self, to: NodeId) -> &mut PeerFrame {
        self.frames.entry(to).or_default()
    }

    /// Leaves only forwarded proposals and their replies, whose loss would not be retried.
    pub(super) fn filter_if_isolated(&self, frame: &mut PeerFrame) {
        if self.is_isolated {
            frame.heartbeat = None;
            frame.messages.clear();
            frame.marks.clear();
        }
    }

    pub(super) fn send_frames(&mut self) {
        for (to, mut frame) in std::mem::take(&mut self.frames) {
            self.filter_if_isolated(&mut frame);
            // Raft tolerates lost messages, but unsent forwards must be failed.
            let unsent = self.transport.send(to, frame);
            let error = if unsent.is_unconnected {
                ProposeError::NotLeader { leader: None }
            } else {
                ProposeError::Overloaded
            };
            for id in unsent.forwards {
                self.fail_forward(id, error.clone());
            }
        }
    }

    /// Stops a group on this node and fails its pending requests. Its files stay.
    pub(super) fn stop_group(&mut self, group: GroupId) {
        self.disk.forget(group);
        self.deregister(group);
        self.send_to_apply(ApplyInput::Stopped { group });
    }

    /// Removes a group from the driver, notifies its followers, and fails its pending requests.
    pub(super) fn deregister(&mut self, group: GroupId) {
        if let Some(raft) = self.multi.remove(group) {
            let term = raft.term();
            if raft.membership().members().len() > 1 {
                self.stopped.insert(group, term);
            }
            for (to, message) in raft.end() {
                self.frame_for(to).messages.push((group, message));
            }
            if let Some(leadership) = self.leadership.remove(&group) {
                leadership.send_replace(Leadership { term, leader: None, is_here: false });
            }
        }
        self.spans.note_step_down(group, None);
        self.waiters.remove(&group);
        self.applied.remove(&group);
        self.announced_commits.remove(&group);
        self.lag.remove(group);
        self.abort_copies(group);
        self.fail_group_forwards(group);
        self.fail_group_reads(group);
    }

    /// Sends `StepDown` to a peer that still treats this node as the leader of a stopped group.
    pub(super) fn notify_if_stopped(&mut self, from: NodeId, group: GroupId) {
        if let Some(term) = self.stopped.term(group) {
            let message = Message::StepDown(StepDown { term });
            self.frame_for(from).messages.push((group, message));
        }
    }
}
