//! Describes the running replicas, for group health and the safe-to-stop check.

use consensus::{GroupId, Index, Raft};

use super::Driver;
use crate::transport::replicas::{NodeReport, ReplicaReport};

impl Driver {
    pub(super) fn node_report(&self) -> NodeReport {
        let down = self.multi.peers().filter(|(_, peer)| !peer.is_up);
        let up = self.multi.peers().filter(|(_, peer)| peer.is_up);
        let describe = |(group, raft)| (group, self.replica_report(group, raft));
        NodeReport {
            impairment: None,
            unreachable: down.map(|(node, _)| node).collect(),
            max_round_trip_ms: up.map(|(_, peer)| peer.round_trip_ms).max(),
            replicas: self.multi.groups().map(describe).collect(),
        }
    }

    fn replica_report(&self, group: GroupId, raft: &Raft) -> ReplicaReport {
        let status = raft.status();
        let membership = &status.membership;
        let sets = [&membership.voters, &membership.outgoing].into_iter();
        let sets = sets.filter(|set| !set.is_empty()).map(|set| set.iter().copied().collect());
        let followers = status.peers.iter().filter(|peer| membership.is_voter(peer.node));
        ReplicaReport {
            leader: status.leader,
            commit: status.commit,
            applied: self.applied.get(&group).map_or(Index::ZERO, |applied| *applied.borrow()),
            voter_sets: sets.collect(),
            min_matched: followers.map(|peer| peer.matched).min(),
        }
    }
}
