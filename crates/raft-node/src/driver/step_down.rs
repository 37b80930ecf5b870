//! Makes the leader step down when its disk is full or stalled and another voter is reachable.
//!
//! Heartbeats do not touch the disk, so such a leader would otherwise never be replaced.

use consensus::{GroupId, NodeId, Raft};
use tokio::time::{Duration, Instant};

use super::Driver;
use crate::error::ProposeError;

/// Minimum interval between step-downs, which limits churn when all disks are full.
const STEP_DOWN_INTERVAL: Duration = Duration::from_secs(10);

/// The disk conditions under which this node gives up leadership.
pub(super) struct StepDownPolicy {
    /// The disk counts as stalled if a write takes longer than this.
    stall_timeout: Duration,
    /// Groups that rejected a command with `DiskFull` since the last check.
    full: Vec<GroupId>,
    last: Option<Instant>,
}

impl StepDownPolicy {
    pub(super) fn new(stall_timeout: Duration) -> Self {
        Self { stall_timeout, full: Vec::new(), last: None }
    }

    /// Records that a group led by this node has rejected a command.
    pub(super) fn note_rejection(&mut self, group: GroupId, error: &ProposeError) {
        if *error == ProposeError::DiskFull && !self.full.contains(&group) {
            self.full.push(group);
        }
    }
}

impl Driver {
    pub(super) fn step_down_if_needed(&mut self) {
        let now = Instant::now();
        let full = std::mem::take(&mut self.step_down.full);
        let stall_timeout = self.step_down.stall_timeout;
        let is_stalled = self.disk.oldest().is_some_and(|since| now - since > stall_timeout);
        let is_too_soon = self.step_down.last.is_some_and(|last| now < last + STEP_DOWN_INTERVAL);
        if is_too_soon || !is_stalled && full.is_empty() {
            return;
        }
        let groups = match is_stalled {
            true => self.leadership.keys().copied().collect(),
            false => full,
        };
        let here = self.multi.node();
        for group in groups {
            if let Some(raft) = self.multi.touch(group).filter(|raft| has_successor(raft, here)) {
                let reason = if is_stalled { "the disk is stalled" } else { "the disk is full" };
                tracing::warn!(%group, reason, "stepping down as leader");
                raft.resign();
                self.step_down.last = Some(now);
            }
        }
    }
}

/// Returns true if this node is the leader and another voter is reachable.
fn has_successor(raft: &Raft, here: NodeId) -> bool {
    let status = raft.status();
    let can_lead = |peer: &consensus::PeerStatus| {
        peer.reachable && peer.node != here && status.membership.is_voter(peer.node)
    };
    raft.is_leader() && status.peers.iter().any(can_lead)
}
