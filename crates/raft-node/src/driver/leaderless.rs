//! Fails the appended proposals of a group that stays without a reachable leader on this node.
//!
//! A partitioned or isolated node cannot learn their outcome. Their clients would otherwise wait
//! for the request timeout instead of retrying on another node.

use std::collections::BTreeMap;

use consensus::{GroupId, Multi, NodeId, Raft};
use tokio::time::{Duration, Instant};

use super::Driver;
use crate::apply::ApplyInput;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The groups that have recently lost their leader.
pub(super) struct LeaderlessGroups {
    timeout: Duration,
    deadlines: BTreeMap<GroupId, Instant>,
    check_at: Instant,
}

impl LeaderlessGroups {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, deadlines: BTreeMap::new(), check_at: Instant::now() }
    }

    pub(super) fn note_leader(&mut self, group: GroupId, leader: Option<NodeId>) {
        if leader.is_some() {
            self.deadlines.remove(&group);
        } else {
            self.deadlines.entry(group).or_insert(Instant::now() + self.timeout);
        }
    }

    fn take_expired(&mut self, multi: &Multi, now: Instant) -> Vec<GroupId> {
        if now < self.check_at {
            return Vec::new();
        }
        self.check_at = now + CHECK_INTERVAL;
        // Behind a one-way partition, a group follows a leader that does not hear this node.
        let one_way = multi.peers().filter(|(_, peer)| peer.is_heard && !peer.is_up);
        let one_way: Vec<NodeId> = one_way.map(|(node, _)| node).collect();
        let is_leaderless = |raft: &Raft| raft.leader().is_none_or(|node| one_way.contains(&node));
        if !one_way.is_empty() {
            for (group, _) in multi.groups().filter(|(_, raft)| is_leaderless(raft)) {
                self.note_leader(group, None);
            }
        }
        let expired = self.deadlines.extract_if(.., |_, deadline| *deadline <= now);
        let expired = expired.map(|(group, _)| group);
        expired.filter(|group| multi.group(*group).is_some_and(is_leaderless)).collect()
    }
}

impl Driver {
    pub(super) fn fail_leaderless_proposals(&mut self, now: Instant) {
        let expired = self.leaderless.take_expired(&self.multi, now);
        self.abandon_proposals(expired);
    }

    pub(super) fn abandon_proposals(&mut self, groups: Vec<GroupId>) {
        for group in groups {
            // A dropped waiter reports `Indeterminate`.
            self.waiters.remove(&group);
            self.send_to_apply(ApplyInput::Leaderless { group });
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus::{Config, Confirm, Heartbeat, Membership, Message, MultiConfig, Restored, Term};

    use super::*;

    #[test]
    fn group_expires_only_if_its_leader_does_not_hear_this_node() {
        let node = NodeId(1);
        let leader = NodeId(2);
        let group = GroupId(1);
        for (echo_epoch, expected) in [(1, vec![]), (0, vec![group])] {
            let config = MultiConfig { node, epoch: 1, heartbeat_ms: 100, election_ms: 1_000 };
            let mut multi = Multi::new(config, 0);
            let members = Membership::of([node, leader].map(|node| (node, Bytes::new())));
            multi.add(group, Raft::new(Config::new(node), Restored::bootstrapped(members), 0, 1));
            multi.tick(5_000);
            let heartbeat = Heartbeat { epoch: 2, sent_ms: 1, echo_epoch, echo_ms: 5_000 };
            multi.receive_heartbeat(leader, heartbeat);
            multi.receive(leader, group, Message::Confirm(Confirm { term: Term(5), round: 1 }));
            assert_eq!(multi.group(group).unwrap().leader(), Some(leader));

            let timeout = Duration::from_secs(3);
            let mut groups = LeaderlessGroups::new(timeout);
            assert_eq!(groups.take_expired(&multi, Instant::now()), []);
            assert_eq!(groups.take_expired(&multi, Instant::now() + timeout), expected);
        }
    }
}
