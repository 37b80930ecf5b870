//! Tests of [`Multi`] on a lossless network.

use bytes::Bytes;

use super::*;
use crate::effect::{ReadId, Ticket};
use crate::ids::{Index, Term};
use crate::membership::{self, Membership};
use crate::message::{Append, StepDown};
use crate::raft::{Config, Restored, RoleName};

const GROUP: GroupId = GroupId(7);
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const HEARTBEAT_MS: u64 = 100;
const ELECTION_MS: u64 = 500;

/// A cluster with a lossless network and instant disks, unless a test changes that. Dead nodes get
/// no inputs.
struct Cluster {
    nodes: BTreeMap<NodeId, Multi>,
    dead: BTreeSet<NodeId>,
    /// The nodes whose Raft messages are lost. Their heartbeats still arrive.
    muted: BTreeSet<NodeId>,
    /// Returns true for a replica whose disk is stalled.
    is_disk_stalled: fn(&Raft) -> bool,
    stalled_writes: Vec<(NodeId, Ticket)>,
    now_ms: u64,
    effects: Vec<(NodeId, Effect)>,
    messages: usize,
}

impl Cluster {
    fn of(size: u64, groups: u64) -> Self {
        let members = Membership::of((1..=size).map(|node| (NodeId(node), Bytes::new())));
        let node = |id| {
            let node = NodeId(id);
            let epoch = 1000 + id;
            let config =
                MultiConfig { node, epoch, heartbeat_ms: HEARTBEAT_MS, election_ms: ELECTION_MS };
            let mut multi = Multi::new(config, 0);
            for group in 0..groups {
                let config =
                    Config { election_ms: ELECTION_MS, first_in_turn: group, ..Config::new(node) };
                let restored = Restored::bootstrapped(members.clone());
                let raft = Raft::new(config, restored, 0, id * 7919 + group);
                multi.add(GroupId(GROUP.0 + group), raft);
            }
            (node, multi)
        };
        Self {
            nodes: (1..=size).map(node).collect(),
            dead: BTreeSet::new(),
            muted: BTreeSet::new(),
            is_disk_stalled: |_| false,
            stalled_writes: Vec::new(),
            now_ms: 0,
            effects: Vec::new(),
            messages: 0,
        }
    }

    /// Executes effects until the cluster is quiescent, without advancing time.
    fn settle(&mut self) {
        loop {
            let mut busy = false;
            let alive: Vec<_> =
                self.nodes.keys().copied().filter(|node| !self.dead.contains(node)).collect();
            for from in alive {
                let mut output = Output::default();
                self.nodes.get_mut(&from).unwrap().flush(&mut output);
                busy |= !output.effects.is_empty() || !output.heartbeats.is_empty();
                for (to, heartbeat) in output.heartbeats {
                    if !self.dead.contains(&to) {
                        self.nodes.get_mut(&to).unwrap().receive_heartbeat(from, heartbeat);
                    }
                }
                for GroupEffect { group, effect } in output.effects {
                    self.execute(from, group, effect);
                }
            }
            if !busy {
                return;
            }
        }
    }

    fn execute(&mut self, from: NodeId, group: GroupId, effect: Effect) {
        match &effect {
            Effect::Persist(persist) => {
                let raft = self.nodes.get_mut(&from).unwrap().touch(group).unwrap();
                if (self.is_disk_stalled)(raft) {
                    self.stalled_writes.push((from, persist.ticket));
                } else {
                    raft.handle_persisted(persist.ticket);
                }
            }
            Effect::Send { .. } if self.muted.contains(&from) => {}
            Effect::Send { to, message } if !self.dead.contains(to) => {
                self.messages += 1;
                self.nodes.get_mut(to).unwrap().receive(from, group, message.clone());
            }
            _ => {}
        }
        self.effects.push((from, effect));
    }

    fn run(&mut self, ms: u64) {
        let end = self.now_ms + ms;
        while self.now_ms < end {
            self.now_ms += 10;
            for (node, multi) in &mut self.nodes {
                if !self.dead.contains(node) {
                    multi.tick(self.now_ms);
                }
            }
            self.settle();
        }
    }

    fn raft(&self, node: NodeId) -> &Raft {
        self.nodes[&node].group(GROUP).unwrap()
    }

    fn leader(&self) -> Option<NodeId> {
        let leads = |node: &NodeId| {
            !self.dead.contains(node) && self.raft(*node).role() == RoleName::Leader
        };
        self.nodes.keys().copied().find(leads)
    }

    fn propose(&mut self, node: NodeId, payload: &'static [u8]) -> Index {
        let raft = self.nodes.get_mut(&node).unwrap().touch(GROUP).unwrap();
        let first = raft.propose(vec![Bytes::from_static(payload)]).unwrap().first;
        self.settle();
        first
    }

    /// Lets the leader remove itself, up to the point at which the followers have appended the
    /// membership without it. Their disks then stall, so the entry is not committed. Returns the
    /// leader.
    fn start_removing_leader(&mut self) -> NodeId {
        self.run(3 * ELECTION_MS);
        let leader = self.leader().expect("a leader is elected");
        self.is_disk_stalled = |raft| !raft.is_leader() && raft.membership().members().len() == 2;
        let raft = self.nodes.get_mut(&leader).unwrap().touch(GROUP).unwrap();
        raft.change(&[membership::Change::Remove { node: leader }]).unwrap();
        self.settle();
        for node in NODES {
            assert!(!self.raft(node).membership().is_member(leader), "{node} has the entry");
        }
        assert!(self.raft(leader).commit() < self.raft(leader).status().membership_index);
        leader
    }

    fn resume_disks(&mut self) {
        self.is_disk_stalled = |_| false;
        for (node, ticket) in std::mem::take(&mut self.stalled_writes) {
            self.nodes.get_mut(&node).unwrap().touch(GROUP).unwrap().handle_persisted(ticket);
        }
        self.settle();
    }

    fn watches(&self, node: NodeId, peer: NodeId) -> bool {
        self.nodes[&node].peers().any(|(watched, _)| watched == peer)
    }

    fn read(&mut self, node: NodeId) -> Option<Index> {
        self.effects.clear();
        self.nodes.get_mut(&node).unwrap().touch(GROUP).unwrap().read(ReadId(1));
        self.settle();
        self.effects.iter().find_map(|(at, effect)| match effect {
            Effect::ReadReady { index, .. } if *at == node => Some(*index),
            _ => None,
        })
    }
}

#[test]
fn single_voter_commits_durable_entries() {
    let mut cluster = Cluster::of(1, 1);
    cluster.run(2 * ELECTION_MS);
    let node = cluster.leader().expect("a leader is elected");
    let index = cluster.propose(node, b"alone");
    assert_eq!(cluster.raft(node).status().commit, index);
    assert_eq!(cluster.read(node), Some(index));
}

#[test]
fn three_voters_elect_replicate_read_and_go_idle() {
    let mut cluster = Cluster::of(3, 1);
    cluster.run(3 * ELECTION_MS);
    let leader = cluster.leader().expect("a leader is elected");
    let index = cluster.propose(leader, b"all");
    for node in cluster.nodes.keys() {
        assert_eq!(cluster.raft(*node).status().commit, index, "{node}");
    }
    for node in [1, 2, 3] {
        assert_eq!(cluster.read(NodeId(node)), Some(index), "read on {node}");
    }
    let term = cluster.raft(leader).status().term;
    let messages = cluster.messages;
    cluster.run(100 * ELECTION_MS);
    assert_eq!(cluster.messages, messages, "an idle group sends nothing");
    assert_eq!(cluster.raft(leader).status().term, term);
}

#[test]
fn expedited_first_election_finishes_within_election_timeout() {
    let first = NodeId(2);
    let mut cluster = Cluster::of(3, 1);
    let expedite = |cluster: &mut Cluster, node: NodeId| {
        let raft = cluster.nodes.get_mut(&node).unwrap().touch(GROUP).unwrap();
        raft.expedite_election(node == first);
    };
    for node in NODES {
        expedite(&mut cluster, node);
    }
    cluster.run(HEARTBEAT_MS);
    assert_eq!(cluster.leader(), Some(first));
    let term = cluster.raft(first).term();
    // Expediting has no effect once the group has had a leader.
    for node in NODES {
        expedite(&mut cluster, node);
    }
    cluster.run(2 * ELECTION_MS);
    assert_eq!((cluster.leader(), cluster.raft(first).term()), (Some(first), term));

    // Without the preferred member, the others still elect a leader early.
    let mut cluster = Cluster::of(3, 1);
    cluster.dead.insert(first);
    for node in NODES.into_iter().filter(|node| *node != first) {
        expedite(&mut cluster, node);
    }
    cluster.run(ELECTION_MS - HEARTBEAT_MS);
    assert!(cluster.leader().is_some());
}

#[test]
fn refused_connection_triggers_fast_and_balanced_failover() {
    const GROUPS: u64 = 500;
    for size in [3, 5] {
        let mut cluster = Cluster::of(size, GROUPS);
        cluster.run(3 * ELECTION_MS);
        let old = cluster.leader().expect("a leader is elected");
        cluster.dead.insert(old);
        cluster.nodes.remove(&old);
        for survivor in cluster.nodes.values_mut() {
            survivor.handle_refused(old);
        }
        cluster.run(ELECTION_MS / 2);
        let led = |survivor: &Multi| {
            let groups = (0..GROUPS).map(|group| GroupId(GROUP.0 + group));
            groups.filter(|id| survivor.group(*id).unwrap().role() == RoleName::Leader).count()
        };
        let led: Vec<usize> = cluster.nodes.values().map(led).collect();
        assert_eq!(led.iter().sum::<usize>() as u64, GROUPS, "{led:?}");
        let fair = GROUPS / (size - 1);
        assert!(led.iter().all(|count| fair / 2 < *count as u64), "{led:?}");
    }
}

#[test]
fn dead_leader_is_replaced_and_rejoins_as_follower() {
    let mut cluster = Cluster::of(3, 1);
    cluster.run(3 * ELECTION_MS);
    let old = cluster.leader().expect("a leader is elected");
    let kept = cluster.propose(old, b"kept");
    cluster.dead.insert(old);
    cluster.run(3 * ELECTION_MS);
    let new = cluster.leader().expect("a successor");
    assert_eq!(
        cluster.raft(new).status().commit,
        kept.next(),
        "the new leader's no-op is committed"
    );
    let more = cluster.propose(new, b"more");
    cluster.dead.clear();
    cluster.run(3 * ELECTION_MS);
    assert_eq!(cluster.raft(old).status().commit, more);
    assert_eq!(cluster.raft(old).role(), RoleName::Follower);
}

#[test]
fn leader_without_quorum_steps_down() {
    let mut cluster = Cluster::of(3, 1);
    cluster.run(3 * ELECTION_MS);
    let leader = cluster.leader().expect("a leader is elected");
    cluster.dead.extend((1..=3).map(NodeId).filter(|node| *node != leader));
    cluster.run(3 * ELECTION_MS);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn leadership_transfer_elects_target() {
    let mut cluster = Cluster::of(3, 1);
    cluster.run(3 * ELECTION_MS);
    let leader = cluster.leader().expect("a leader is elected");
    let to = NodeId(leader.0 % 3 + 1);
    cluster.nodes.get_mut(&leader).unwrap().touch(GROUP).unwrap().transfer(to).unwrap();
    cluster.settle();
    assert_eq!(cluster.leader(), Some(to));
}

#[test]
fn removing_leader_group_notifies_followers() {
    let mut cluster = Cluster::of(3, 1);
    cluster.run(3 * ELECTION_MS);
    let leader = cluster.leader().expect("a leader is elected");
    let term = cluster.raft(leader).term();
    let removed =
        cluster.nodes.get_mut(&leader).unwrap().remove(GROUP).expect("the group is hosted");
    for (to, message) in removed.end() {
        assert_eq!(message, Message::StepDown(StepDown { term }));
        cluster.nodes.get_mut(&to).unwrap().receive(leader, GROUP, message);
    }
    let others = NODES.into_iter().filter(|node| *node != leader);
    assert!(others.clone().all(|node| cluster.raft(node).leader().is_none()));
    // The old leader's node stays up, but shares no other group with the followers.
    cluster.dead.insert(leader);
    cluster.run(3 * ELECTION_MS);
    assert!(cluster.leader().is_some_and(|successor| successor != leader));
}

#[test]
fn leader_that_removes_itself_is_followed_until_removal_is_committed() {
    let mut cluster = Cluster::of(3, 1);
    let removed = cluster.start_removing_leader();
    let term = cluster.raft(removed).term();
    let followers: Vec<NodeId> = NODES.into_iter().filter(|node| *node != removed).collect();
    for follower in &followers {
        // Any input makes a follower check that its leader is alive.
        cluster.nodes.get_mut(follower).unwrap().touch(GROUP);
    }
    cluster.run(ELECTION_MS - HEARTBEAT_MS);
    for follower in &followers {
        assert_eq!(cluster.raft(*follower).leader(), Some(removed));
        assert_eq!(cluster.raft(*follower).term(), term);
    }

    cluster.resume_disks();
    let status = cluster.raft(removed).status();
    assert_eq!(status.commit, status.membership_index, "the removed leader knows the outcome");
    let successor = cluster.leader().expect("the leadership is transferred without a timeout");
    assert!(followers.contains(&successor));
    for follower in followers {
        assert!(!cluster.watches(follower, removed));
    }
}

#[test]
fn leader_that_crashes_while_removing_itself_is_replaced() {
    let mut cluster = Cluster::of(3, 1);
    let removed = cluster.start_removing_leader();
    cluster.dead.insert(removed);
    cluster.nodes.remove(&removed);
    cluster.resume_disks();
    for survivor in cluster.nodes.values_mut() {
        survivor.handle_refused(removed);
    }
    cluster.run(ELECTION_MS / 2);
    assert!(cluster.leader().is_some());
}

#[test]
fn removed_leader_is_replaced_although_its_last_messages_are_lost() {
    // The second group keeps the heartbeats of the removed leader's node coming.
    let mut cluster = Cluster::of(3, 2);
    let removed = cluster.start_removing_leader();
    cluster.muted.insert(removed);
    cluster.resume_disks();
    assert_eq!(cluster.leader(), None, "the leader has retired");
    cluster.run(3 * ELECTION_MS);
    assert!(cluster.leader().is_some_and(|successor| successor != removed));
}

#[test]
fn poisoned_follower_fails_pending_reads() {
    let mut cluster = Cluster::of(3, 1);
    cluster.run(3 * ELECTION_MS);
    let leader = cluster.leader().expect("a leader is elected");
    let last = cluster.propose(leader, b"committed");
    let term = cluster.raft(leader).term();
    let follower = NODES.into_iter().find(|node| *node != leader).unwrap();
    let mut raft = cluster.nodes.get_mut(&follower).unwrap().remove(GROUP).unwrap();
    raft.read(ReadId(1));
    let mut effects = Vec::new();
    raft.flush(&mut effects);
    raft.read(ReadId(2));
    // An invariant violation: the append conflicts with a committed entry.
    let prev_index = last;
    let prev_term = Term(term.0 + 7);
    let commit = last;
    let append = Append { term, prev_index, prev_term, commit, entries: Vec::new() };
    raft.receive(leader, Message::Append(append));
    effects.clear();
    raft.flush(&mut effects);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Poison { .. })));
    let failed = effects.into_iter().filter_map(|effect| match effect {
        Effect::ReadFailed { reads } => Some(reads),
        _ => None,
    });
    let mut failed: Vec<ReadId> = failed.flatten().collect();
    failed.sort();
    assert_eq!(failed, [ReadId(1), ReadId(2)]);
}

#[test]
fn entries_stay_cached_only_while_member_lacks_them() {
    let mut cluster = Cluster::of(3, 1);
    cluster.run(3 * ELECTION_MS);
    let leader = cluster.leader().expect("a leader is elected");
    let holders = |cluster: &Cluster| -> Vec<NodeId> {
        NODES.into_iter().filter(|node| cluster.raft(*node).has_cached_entries()).collect()
    };
    cluster.propose(leader, b"on all members");
    assert_eq!(holders(&cluster), []);
    let lagging = NODES.into_iter().find(|node| *node != leader).unwrap();
    cluster.dead.insert(lagging);
    let last = cluster.propose(leader, b"one lacks it");
    assert_eq!(holders(&cluster), [leader]);
    cluster.dead.clear();
    cluster.run(3 * ELECTION_MS);
    assert_eq!(cluster.raft(lagging).status().commit, last);
    assert_eq!(holders(&cluster), []);
}

#[test]
fn idle_groups_share_heartbeats_and_have_no_timers() {
    let mut cluster = Cluster::of(3, 200);
    cluster.run(4 * ELECTION_MS);
    let messages = cluster.messages;
    cluster.run(20 * ELECTION_MS);
    assert_eq!(cluster.messages, messages, "idle groups send nothing");
    let timers: usize = cluster.nodes.values().map(|multi| multi.timers.len()).sum();
    assert_eq!(timers, 0, "idle groups have no timers");
}
