//! Scenarios for the failure detector of a single [`Multi`], whose peers never respond.

use bytes::Bytes;
use consensus::{
    Change, Config, Effect, GroupId, Message, Multi, MultiConfig, NodeId, Output, Raft, Restored,
    RoleName,
};

const GROUP: GroupId = GroupId(1);
const ELECTION_MS: u64 = 100;

struct Process {
    multi: Multi,
    now_ms: u64,
}

impl Process {
    /// Creates node 1 of a group with this many initial members.
    fn of(initial_members: u64) -> Self {
        let node = NodeId(1);
        let heartbeat_ms = 20;
        let election_ms = ELECTION_MS;
        let mut multi = Multi::new(MultiConfig { node, epoch: 7, heartbeat_ms, election_ms }, 0);
        let config = Config { election_ms, ..Config::new(node) };
        let restored = Restored::bootstrapped(crate::cluster::initial_members(1..=initial_members));
        multi.add(GROUP, Raft::new(config, restored, 0, 7));
        Self { multi, now_ms: 0 }
    }

    fn raft(&self) -> &Raft {
        self.multi.group(GROUP).expect("the group is hosted")
    }

    fn input(&mut self, input: impl FnOnce(&mut Raft)) {
        input(self.multi.touch(GROUP).expect("the group is hosted"));
        self.settle();
    }

    /// Completes all writes immediately and drops all messages.
    fn settle(&mut self) {
        loop {
            let mut output = Output::default();
            self.multi.flush(&mut output);
            if output.effects.is_empty() {
                return;
            }
            for change in output.effects {
                if let Effect::Persist(persist) = change.effect {
                    let raft = self.multi.touch(GROUP).expect("the group is hosted");
                    raft.handle_persisted(persist.ticket);
                }
            }
        }
    }

    fn wait(&mut self, ms: u64) {
        let end = self.now_ms + ms;
        while self.now_ms < end {
            self.now_ms += 10;
            self.multi.tick(self.now_ms);
            self.settle();
        }
    }

    fn change(&mut self, change: Change) {
        self.input(|raft| assert!(raft.change(&[change]).is_ok(), "the change is accepted"));
    }

    fn reaches(&self, node: u64) -> bool {
        let peers = self.raft().status().peers;
        peers.iter().any(|peer| peer.node == NodeId(node) && peer.reachable)
    }
}

#[test]
pub(crate) fn leader_without_reachable_quorum_steps_down() {
    let mut process = Process::of(3);
    process.wait(3 * ELECTION_MS);
    // Node 2 grants the pre-vote, then the vote.
    for pre in [true, false] {
        process.input(|raft| {
            let term = raft.hard_state().term;
            let term = if pre { consensus::Term(term.0 + 1) } else { term };
            let reply = consensus::VoteReply { term, pre, granted: true };
            raft.receive(NodeId(2), Message::VoteReply(reply));
        });
    }
    assert_eq!(process.raft().role(), RoleName::Leader);
    process.input(|raft| {
        raft.handle_node_down(NodeId(2));
        raft.handle_node_down(NodeId(3));
    });
    assert_ne!(process.raft().role(), RoleName::Leader);
}

#[test]
pub(crate) fn readded_member_is_reachable_again() {
    let mut process = Process::of(1);
    process.wait(3 * ELECTION_MS);
    assert_eq!(process.raft().role(), RoleName::Leader);
    let add = Change::AddLearner { node: NodeId(2), info: Bytes::new() };
    process.change(add.clone());
    assert!(process.reaches(2));
    process.wait(3 * ELECTION_MS);
    assert!(!process.reaches(2), "the learner never responded");
    let remove = Change::Remove { node: NodeId(2) };
    process.change(remove);
    process.change(add);
    assert!(process.reaches(2), "a new member is assumed reachable");
}

/// The failure detector reports a node only once, so a late append from it must not make it the
/// leader again.
#[test]
pub(crate) fn late_append_from_timed_out_leader_is_not_followed() {
    let mut process = Process::of(3);
    process.wait(3 * ELECTION_MS);
    process.input(|raft| {
        let append = consensus::Append {
            term: consensus::Term(9),
            prev_index: consensus::Index(1),
            prev_term: consensus::Term(1),
            commit: consensus::Index(1),
            entries: Vec::new(),
        };
        raft.receive(NodeId(2), Message::Append(append));
    });
    assert_eq!(process.raft().hard_state().term, consensus::Term(9));
    assert_eq!(process.raft().leader(), None);
    assert!(process.raft().deadline_ms().is_some(), "the election timer is armed");
}
