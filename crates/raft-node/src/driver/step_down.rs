//! Makes the leader step down when its disk is full or much slower than those of the majority.
//!
//! Heartbeats do not touch the disk, so such a leader would otherwise never be replaced. If all
//! disks are slow, it stays: an election would only add writes.

use consensus::{GroupId, Index, NodeId, Raft};
use tokio::time::{Duration, Instant};

use super::Driver;
use crate::error::ProposeError;

/// Minimum interval between step-downs, which limits churn when all disks are full.
const STEP_DOWN_INTERVAL: Duration = Duration::from_secs(10);
/// The age of a pending write from which the groups are compared with the majority, and the
/// interval between comparisons.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The disk conditions under which this node gives up leadership.
pub(super) struct StepDownPolicy {
    /// Maximum time by which the disk may trail the majority.
    max_lag: Duration,
    /// A command was rejected with `DiskFull` since the last check.
    is_full: bool,
    /// An entry that was committed but not locally durable at `sampled_at`.
    awaited: Option<(GroupId, Index)>,
    sampled_at: Instant,
    last: Option<Instant>,
}

impl StepDownPolicy {
    pub(super) fn new(max_lag: Duration) -> Self {
        Self { max_lag, is_full: false, awaited: None, sampled_at: Instant::now(), last: None }
    }

    /// Records that a group led by this node has rejected a command.
    pub(super) fn note_rejection(&mut self, error: &ProposeError) {
        self.is_full |= *error == ProposeError::DiskFull;
    }

    /// Returns true if the disk trails the majority by more than `max_lag`. `oldest` is the start
    /// of the oldest pending write.
    fn trails(
        &mut self,
        now: Instant,
        oldest: Option<Instant>,
        is_durable: impl FnOnce((GroupId, Index)) -> bool,
        find_awaited: impl FnOnce() -> Option<(GroupId, Index)>,
    ) -> bool {
        let Some(oldest) = oldest.filter(|oldest| now - *oldest > SAMPLE_INTERVAL) else {
            self.awaited = None;
            return false;
        };
        if self.awaited.is_some_and(is_durable) {
            self.awaited = None;
        }
        if self.awaited.is_none() && now - self.sampled_at > SAMPLE_INTERVAL {
            self.awaited = find_awaited();
            self.sampled_at = now;
        }
        self.awaited.is_some() && now - self.sampled_at.max(oldest) > self.max_lag
    }
}

impl Driver {
    pub(super) fn step_down_if_needed(&mut self) {
        let now = Instant::now();
        let multi = &self.multi;
        let is_full = std::mem::take(&mut self.step_down.is_full);
        let is_durable = |(group, index): (GroupId, Index)| {
            multi.group(group).is_none_or(|raft| raft.status().durable >= index)
        };
        let find_awaited = || {
            let mut commits = multi.groups().map(|(group, raft)| (group, raft.commit()));
            commits.find(|commit| !is_durable(*commit))
        };
        let trails = self.step_down.trails(now, self.disk.oldest(), is_durable, find_awaited);
        let is_too_soon = self.step_down.last.is_some_and(|last| now < last + STEP_DOWN_INTERVAL);
        if is_too_soon || (!trails && !is_full) {
            return;
        }
        // The groups share the disk, so all of them move.
        let led = multi.groups().filter(|(_, raft)| has_successor(raft, multi.node()));
        let led: Vec<GroupId> = led.map(|(group, _)| group).collect();
        if led.is_empty() {
            return;
        }
        let reason = if trails { "the disk is stalled" } else { "the disk is full" };
        tracing::warn!(groups = led.len(), reason, "stepping down as leader");
        self.step_down.last = Some(now);
        for group in led {
            if let Some(raft) = self.multi.touch(group) {
                raft.resign();
            }
        }
    }
}

/// Returns true if this node is the leader and another voter is reachable.
fn has_successor(raft: &Raft, here: NodeId) -> bool {
    if !raft.is_leader() {
        return false;
    }
    let status = raft.status();
    let can_lead = |peer: &consensus::PeerStatus| {
        peer.reachable && peer.node != here && status.membership.is_voter(peer.node)
    };
    status.peers.iter().any(can_lead)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first second in which a write that takes 6 s counts as trailing.
    fn trails_at(majority_seconds: u64) -> Option<u64> {
        let mut policy = StepDownPolicy::new(Duration::from_secs(3));
        let start = policy.sampled_at;
        (0..=6).find(|second| {
            let committed = (*second >= majority_seconds).then_some((GroupId(1), Index(1)));
            policy.trails(
                start + Duration::from_secs(*second),
                Some(start),
                |_| false,
                || committed,
            )
        })
    }

    #[test]
    fn slow_leader_steps_down_only_if_majority_is_much_faster() {
        assert_eq!(trails_at(0), Some(5));
        assert_eq!(trails_at(4), None);
        assert_eq!(trails_at(7), None);
    }
}
