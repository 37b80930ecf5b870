//! Regression scenarios for bugs known from other Raft implementations, or found by this crate's
//! simulation.

use bytes::Bytes;
use consensus::{Change, Index, Message, NodeId};

use super::Cluster;

fn add(node: u64) -> Change {
    Change::AddLearner { node: NodeId(node), info: Bytes::new() }
}

fn promote(node: u64) -> Change {
    Change::Promote { node: NodeId(node) }
}

fn remove(node: u64) -> Change {
    Change::Remove { node: NodeId(node) }
}

/// Two leaders that each change one voter must not both commit.
#[test]
fn rival_membership_changes_do_not_both_commit() {
    let mut cluster = Cluster::with_others(4, 1);
    cluster.elect(1);
    // Node 1 removes node 4, but the entry reaches no other node.
    cluster.cut(&[1]);
    assert!(cluster.change(1, remove(4)));
    cluster.settle();
    // Node 2 is elected in the old membership and adds node 5.
    cluster.elect(2);
    cluster.cut(&[1]);
    assert!(cluster.change(2, add(5)));
    cluster.settle();
    let committed = cluster.commit(2);
    // Node 1 reconnects to node 3 only, and cannot commit its change.
    cluster.cut(&[2, 4, 5]);
    cluster.retry(1);
    cluster.settle();
    assert!(cluster.commit(1) < committed);
    cluster.cut(&[]);
    cluster.elect(2);
    assert_eq!(cluster.log(1), cluster.log(2));
}

#[test]
pub(crate) fn second_membership_change_waits_for_first() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.cut(&[2, 3, 4, 5]);
    assert!(cluster.change(1, remove(5)));
    assert!(!cluster.change(1, remove(4)));
    cluster.cut(&[]);
    cluster.retry(1);
    cluster.settle();
    assert!(cluster.change(1, remove(4)), "the first change has completed");
}

#[test]
fn new_leader_rejects_changes_until_first_commit() {
    let mut cluster = Cluster::of(3);
    cluster.timeout(1);
    cluster.settle_except(|_, _, message| matches!(message, Message::Append(_)));
    assert!(cluster.leads(1));
    assert!(!cluster.change(1, remove(3)));
    cluster.settle();
    assert!(cluster.change(1, remove(3)));
}

/// Neither a vote nor a vote request is sent before it is durable.
#[test]
fn votes_and_vote_requests_wait_for_disk() {
    let mut cluster = Cluster::of(3);
    cluster.stall_disks(&[1, 2, 3]);
    cluster.timeout(1);
    cluster.settle();
    assert!(!cluster.sent(|_, _, _| true), "the candidate's own vote is not durable");
    cluster.stall_disks(&[2, 3]);
    cluster.settle();
    assert!(!cluster.leads(1), "the votes are not durable");
    cluster.stall_disks(&[]);
    cluster.settle();
    assert!(cluster.leads(1));
}

#[test]
fn stale_confirmation_does_not_confirm_later_read() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let is_reply = |message: &Message| matches!(message, Message::ConfirmReply(_));
    cluster.read(1);
    cluster.settle_except(|from, _, message| from == 3 && is_reply(message));
    assert_eq!(cluster.served(1), Some(Index(2)), "confirmed by 2; the reply of 3 is late");
    // Meanwhile node 2 takes over and commits a write.
    let late = |_: usize, to: usize, message: &Message| to == 1 && is_reply(message);
    cluster.input(1, |_| {});
    cluster.elect_without(2, 1, late);
    cluster.read(1);
    // The delayed reply arrives.
    cluster.settle_except(|_, _, message| !is_reply(message));
    assert_eq!(cluster.served(1), Some(Index(2)), "the second read is not served");
}

#[test]
fn new_leader_serves_no_read_before_first_commit() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1);
    cluster.settle();
    cluster.cut(&[1]);
    cluster.input(3, |raft| raft.handle_node_silent(NodeId(1)));
    cluster.timeout(2);
    cluster.settle_except(|_, _, message| matches!(message, Message::AppendReply(_)));
    assert!(cluster.leads(2));
    cluster.read(2);
    cluster.settle_except(|_, _, message| matches!(message, Message::AppendReply(_)));
    assert_eq!(cluster.served(2), None);
    cluster.settle();
    assert_eq!(cluster.served(2), Some(Index(4)));
}

/// A write that a truncation has superseded must not be acknowledged, even if its last index fits.
#[test]
fn superseded_write_is_not_acknowledged() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    // Node 3 is still writing an entry from node 1 when a new leader overwrites that index.
    cluster.stall_disks(&[3]);
    cluster.propose(1);
    cluster.settle_except(|_, to, _| to != 3);
    cluster.lose(|_, _, _| true);
    cluster.stall_disks(&[]);
    cluster.cut(&[1]);
    cluster.stall_disks(&[3]);
    cluster.input(2, |raft| raft.handle_node_silent(NodeId(1)));
    cluster.input(3, |raft| raft.handle_node_silent(NodeId(1)));
    cluster.timeout(3);
    cluster.settle();
    cluster.stall_disks(&[]);
    cluster.settle();
    // The oracle verifies that no acknowledgement was sent for an entry that is not on disk.
    cluster.cut(&[]);
    cluster.elect(3);
    assert_eq!(cluster.log(1), cluster.log(3));
}

#[test]
fn snapshot_older_than_log_is_not_installed() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(&[3]);
    cluster.propose(1);
    cluster.settle();
    assert!(cluster.compact(1));
    cluster.cut(&[]);
    cluster.retry(1);
    cluster.settle();
    // Node 3 is offered a snapshot, but a new leader sends the entries before the download ends.
    cluster.cut(&[1]);
    cluster.elect(2);
    assert_eq!(cluster.last(3), 4);
    cluster.cut(&[]);
    cluster.fetch(3);
    cluster.settle();
    assert_eq!(cluster.last(3), 4, "nothing was lost");
}

/// A snapshot replaces a conflicting log, even a longer one.
#[test]
pub(crate) fn snapshot_replaces_conflicting_log() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    // Node 3 becomes the leader, is partitioned, and appends many unreplicated entries.
    cluster.elect(3);
    cluster.cut(&[3]);
    for _ in 0..8 {
        cluster.propose(3);
        cluster.settle();
    }
    cluster.elect(1);
    cluster.propose(1);
    cluster.settle();
    assert!(cluster.compact(1));
    let committed = cluster.commit(1);
    assert!(committed < cluster.last(3));
    cluster.cut(&[]);
    cluster.retry(1);
    cluster.settle();
    assert!(cluster.fetch(3));
    cluster.settle();
    assert_eq!((cluster.last(3), cluster.commit(3)), (committed, committed));
    cluster.propose(1);
    cluster.settle();
    assert_eq!(cluster.log(3).last(), cluster.log(1).last());
}

#[test]
pub(crate) fn late_append_reply_does_not_lower_match_index() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1);
    let is_late = |from: usize, _: usize, message: &Message| {
        let Message::AppendReply(reply) = message else { return false };
        from == 2 && reply.outcome == consensus::AppendOutcome::Matched(Index(3))
    };
    cluster.settle_except(is_late);
    cluster.propose(1);
    cluster.settle_except(is_late);
    let matched = |cluster: &mut Cluster| {
        let mut matched = Index::ZERO;
        cluster.input(1, |raft| {
            let peers = raft.status().peers;
            let peer = peers.iter().find(|peer| peer.node == NodeId(2));
            matched = peer.map_or(Index::ZERO, |peer| peer.matched);
        });
        matched
    };
    assert_eq!(matched(&mut cluster), Index(4));
    assert!(cluster.sent(is_late));
    cluster.deliver(is_late);
    assert_eq!(matched(&mut cluster), Index(4));
}

#[test]
fn single_voter_commits_only_durable_entries() {
    let mut cluster = Cluster::of(1);
    cluster.elect(1);
    cluster.stall_disks(&[1]);
    cluster.propose(1);
    cluster.settle();
    assert_eq!((cluster.last(1), cluster.commit(1)), (3, 2));
    cluster.crash(1);
    assert_eq!(cluster.last(1), 2, "the unacknowledged entry is lost");
}

/// A candidate must adopt the higher term of a rejected pre-vote, or no election ever succeeds.
#[test]
pub(crate) fn better_log_with_lower_term_wins() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    // Node 3 misses an entry, and has a higher term than the others.
    cluster.cut(&[3]);
    cluster.propose(1);
    cluster.settle();
    cluster.cut(&[1, 2]);
    cluster.input(3, |raft| {
        let vote = consensus::VoteReply { term: consensus::Term(9), pre: true, granted: false };
        raft.receive(NodeId(2), Message::VoteReply(vote));
    });
    cluster.settle();
    assert_eq!(cluster.term(3).0, 9);
    // Node 1 fails permanently. Node 2 has the better log, and node 3 the higher term.
    cluster.cut(&[1]);
    cluster.input(2, |raft| raft.handle_node_silent(NodeId(1)));
    for _ in 0..3 {
        cluster.timeout(2);
        cluster.settle();
    }
    assert!(cluster.leads(2));
}

/// A follower that needs compacted entries gets the snapshot, even from an idle leader.
#[test]
fn follower_behind_compacted_log_gets_snapshot() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(&[3]);
    for _ in 0..4 {
        cluster.propose(1);
        cluster.settle();
    }
    assert!(cluster.compact(1));
    assert!(cluster.compact(2));
    // A new leader does not know node 3's progress.
    cluster.elect(2);
    cluster.cut(&[]);
    cluster.retry(2);
    cluster.settle();
    assert!(cluster.fetch(3), "the snapshot is offered");
    cluster.settle();
    assert_eq!(cluster.commit(3), cluster.commit(2));
}

#[test]
fn stale_timeout_now_does_not_elect_lagging_node() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    assert!(cluster.transfer(1, 2));
    let is_timeout_now = |message: &Message| matches!(message, Message::TimeoutNow(_));
    cluster.settle_except(|_, _, message| is_timeout_now(message));
    assert!(cluster.sent(|_, to, message| to == 2 && is_timeout_now(message)));
    // Replace the message with one that names an entry that node 2 lacks.
    cluster.lose(|_, _, message| is_timeout_now(message));
    cluster.input(2, |raft| {
        let now = consensus::TimeoutNow {
            term: raft.hard_state().term,
            last_index: Index(99),
            last_term: raft.hard_state().term,
        };
        raft.receive(NodeId(1), Message::TimeoutNow(now));
    });
    cluster.settle();
    assert!(!cluster.leads(2));
}

#[test]
fn unresponsive_learner_is_not_promoted() {
    let mut cluster = Cluster::with_others(1, 1);
    cluster.elect(1);
    cluster.cut(&[2]);
    assert!(cluster.change(1, add(2)));
    cluster.settle();
    assert!(!cluster.change(1, promote(2)), "the learner's log is empty");
    cluster.cut(&[]);
    cluster.retry(1);
    cluster.settle();
    assert!(cluster.change(1, promote(2)));
    cluster.settle();
    assert_eq!(cluster.commit(2), cluster.last(1));
}

/// A learner is promoted once it has the entries that were committed at the time of the request.
/// Under continuous writes, it might never reach the current commit index.
#[test]
fn ongoing_writes_do_not_block_promotion() {
    let mut cluster = Cluster::with_others(1, 1);
    cluster.elect(1);
    assert!(cluster.change(1, add(2)));
    cluster.settle();
    let commit_at_request = cluster.commit(1);
    cluster.cut(&[2]);
    assert!(cluster.propose(1));
    cluster.settle();
    assert!(commit_at_request < cluster.commit(1));
    assert!(!cluster.change(1, promote(2)), "the learner is behind the commit index");
    cluster.input(1, |raft| {
        assert!(raft.change_since(&[promote(2)], Index(commit_at_request)).is_ok())
    });
    cluster.cut(&[]);
    cluster.retry(1);
    cluster.settle();
    assert_eq!(cluster.commit(2), cluster.last(1));
}

#[test]
pub(crate) fn reads_do_not_wait_for_removed_voter() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    assert!(cluster.change(1, remove(2)));
    let is_confirm = |message: &Message| matches!(message, Message::Confirm(_));
    cluster.read(1);
    cluster.settle_except(|_, _, message| is_confirm(message));
    cluster.cut(&[2]);
    cluster.retry(1);
    cluster.settle();
    assert!(cluster.served(1).is_some());
}

/// A removed leader steps down once its removal is committed, and triggers an election (§6).
#[test]
fn removed_leader_steps_down_and_picks_successor() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    assert!(cluster.change(1, remove(1)));
    cluster.settle();
    assert!(!cluster.leads(1));
    assert!(cluster.leads(2) || cluster.leads(3), "TimeoutNow elected a successor");
}

/// Until its removal is committed, a removed leader may have the only log that can win
/// (dissertation 4.2.2).
#[test]
pub(crate) fn removed_leader_with_best_log_campaigns_again() {
    let mut cluster = Cluster::of(4);
    cluster.elect(1);
    // Node 2 has failed, so the old voters need node 1 for a majority.
    cluster.cut(&[2]);
    assert!(cluster.change(1, remove(1)));
    let leaves_joint = |message: &Message| matches!(message, Message::Append(append) if append.entries.iter().any(|entry| Index(3) < entry.index));
    cluster.settle_except(|_, _, message| leaves_joint(message));
    assert_eq!(
        (cluster.commit(1), cluster.last(1)),
        (3, 4),
        "the end of the joint phase is only on 1"
    );
    cluster.lose(|_, _, message| leaves_joint(message));
    cluster.crash(1);
    for node in [3, 4] {
        cluster.input(node, |raft| raft.handle_node_silent(NodeId(1)));
    }
    cluster.campaign(3, |_, _, _| false);
    assert!(!cluster.leads(3), "node 1 has a longer log and rejects the vote");
    cluster.campaign(1, |_, _, _| false);
    assert!(!cluster.leads(1), "node 1 steps down once its removal is committed");
    assert!(cluster.leads(3) || cluster.leads(4));
}

/// Node 3 acknowledges its replacement by node 4, leaves, and rejoins with an empty log. Node 2 has
/// missed the change and still counts on node 3's vote. While node 1 is unreachable, node 3 must
/// not help elect node 2, which lacks committed entries.
#[test]
pub(crate) fn rejoined_node_rejects_candidate_behind_its_discarded_log() {
    let mut cluster = Cluster::with_others(3, 1);
    cluster.elect(1);
    assert!(cluster.change(1, add(4)));
    cluster.settle();
    cluster.cut(&[2]);
    cluster.change_all(1, &[promote(4), remove(3)]);
    cluster.settle();
    cluster.retry(1);
    cluster.settle();
    assert_eq!(cluster.commit(1), cluster.last(1), "nodes 1 and 4 form the quorum");
    cluster.leave(3);
    assert!(cluster.change(1, add(3)));
    // Node 3 has learned the leader's term, but has no entries yet.
    cluster.settle_except(|from, _, _| from == 3);
    assert_eq!((cluster.last(3), cluster.term(3)), (0, cluster.term(1)));
    // Partition nodes 1 and 4, and reconnect node 2 with node 3.
    cluster.cut(&[1, 4]);
    for node in [2, 3] {
        cluster.input(node, |raft| raft.handle_node_silent(NodeId(1)));
    }
    cluster.campaign(2, |_, _, _| false);
    cluster.campaign(3, |_, _, _| false);
    assert!(!cluster.leads(2) && !cluster.leads(3));
    // After the partition heals, a leader is elected and node 3 catches up.
    cluster.cut(&[]);
    cluster.elect(1);
    cluster.retry(1);
    cluster.settle();
    assert_eq!(cluster.last(3), cluster.last(1));
}

impl Cluster {
    /// Elects `node` and commits a write while `without` is partitioned. Messages that match `keep`
    /// stay in flight.
    fn elect_without(
        &mut self,
        node: usize,
        without: usize,
        keep: impl Fn(usize, usize, &Message) -> bool,
    ) {
        let is_delayed = |from: usize, to: usize, message: &Message| {
            keep(from, to, message) || from == without || to == without
        };
        for other in 1..=3 {
            if other != without {
                self.input(other, |raft| raft.handle_node_silent(NodeId(without as u64)));
            }
        }
        self.timeout(node);
        self.settle_except(is_delayed);
        self.lose(|from, to, message| {
            (from == without || to == without) && !keep(from, to, message)
        });
        assert!(self.leads(node));
        self.propose(node);
        self.settle_except(is_delayed);
        self.lose(|from, to, message| {
            (from == without || to == without) && !keep(from, to, message)
        });
    }
}
