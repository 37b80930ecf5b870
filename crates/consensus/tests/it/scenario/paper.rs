//! One scenario for each rule of the Raft paper.

use consensus::{Message, RoleName, Term};

use super::Cluster;

fn is_vote(message: &Message) -> bool {
    matches!(message, Message::Vote(vote) if !vote.pre)
}

fn is_append(message: &Message) -> bool {
    matches!(message, Message::Append(_))
}

/// §5.1: terms only increase, and a stale leader learns the new one.
#[test]
fn replaced_leader_adopts_new_term() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(&[1]);
    cluster.elect(2);
    assert!(cluster.leads(1), "node 1 has not seen the new term yet");
    cluster.cut(&[]);
    cluster.propose(1);
    cluster.settle();
    assert!(!cluster.leads(1));
    assert_eq!(cluster.term(1), cluster.term(2));
}

/// §5.2: a candidate wins with the votes of a majority.
#[test]
fn only_majority_elects_leader() {
    let mut cluster = Cluster::of(5);
    cluster.cut(&[4, 5]);
    cluster.elect(1);
    cluster.cut(&[1, 2, 3]);
    cluster.timeout(4);
    cluster.settle();
    assert_eq!(cluster.role(4), RoleName::Candidate, "two of five are no majority");
}

/// §5.2: a server votes for one candidate per term, even across a restart.
#[test]
fn vote_survives_restart() {
    let mut cluster = Cluster::of(3);
    // Both candidates win their pre-votes before either requests votes.
    cluster.timeout(1);
    cluster.timeout(3);
    cluster.settle_except(|_, _, message| is_vote(message));
    cluster.settle_except(|from, to, message| is_vote(message) && (from, to) != (1, 2));
    assert!(cluster.leads(1), "2 has voted for 1");
    cluster.crash(2);
    cluster.cut(&[1]);
    cluster.settle();
    assert!(!cluster.leads(3), "2 has no vote left in this term");
}

/// §5.2: a candidate that receives an append of its term becomes a follower.
#[test]
fn candidate_follows_leader_of_its_term() {
    let mut cluster = Cluster::of(3);
    cluster.timeout(1);
    cluster.timeout(3);
    cluster.settle_except(|_, _, message| is_vote(message));
    cluster.settle_except(|from, to, message| is_vote(message) && (from, to) != (1, 2));
    assert_eq!((cluster.role(1), cluster.role(3)), (RoleName::Leader, RoleName::Follower));
}

/// §5.3: an entry is committed once a majority has it, and followers learn the commit index.
#[test]
fn entry_is_committed_by_majority() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(&[3]);
    cluster.propose(1);
    cluster.settle();
    assert_eq!((cluster.commit(1), cluster.commit(2)), (3, 3));
    cluster.cut(&[2, 3]);
    cluster.propose(1);
    cluster.settle();
    assert_eq!(
        (cluster.last(1), cluster.commit(1)),
        (4, 3),
        "a partitioned leader commits nothing"
    );
}

/// §5.3, figure 7: a new leader makes all logs equal its own.
#[test]
fn figure_7() {
    let mut cluster = Cluster::with_logs(&[
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6],
        &[1, 1, 1, 4],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        &[1, 1, 1, 4, 4, 4, 4],
        &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    ]);
    cluster.elect(1);
    assert_eq!(cluster.term(1), Term(8));
    for node in 1..=7 {
        assert_eq!(cluster.log(node), [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 8], "{node}");
        assert_eq!(cluster.commit(node), 11);
    }
}

/// §5.4.1: a candidate that lacks committed entries cannot win.
#[test]
fn candidate_without_committed_entries_loses() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(&[3]);
    cluster.propose(1);
    cluster.settle();
    cluster.cut(&[1]);
    cluster.input(2, |raft| raft.handle_node_silent(consensus::NodeId(1)));
    cluster.timeout(3);
    cluster.settle();
    assert!(!cluster.leads(3));
    cluster.elect(2);
}

/// §5.4.1: the last term takes precedence over the log's length.
#[test]
fn shorter_log_with_newer_term_wins() {
    let mut cluster = Cluster::with_logs(&[&[1, 3], &[1, 2, 2, 2], &[1, 3]]);
    cluster.campaign(2, |_, _, _| false);
    assert!(!cluster.leads(2), "the other logs are more up-to-date");
    cluster.elect(1);
    assert_eq!(cluster.log(2), [1, 3, 4]);
}

/// §5.4.2, figure 8: an entry of an earlier term is not committed by counting.
#[test]
fn figure_8() {
    let mut cluster = Cluster::one_by_one(5);
    // (a) Node 1 is the leader and replicates only to node 2.
    cluster.cut(&[3, 4, 5]);
    cluster.state_of_figure_8();
    assert_eq!((cluster.log(1), cluster.log(2)), (vec![1, 2], vec![1, 2]));
    // (b) Node 5 wins with the votes of 3 and 4, and appends another entry at that index.
    cluster.cut(&[1, 2]);
    cluster.campaign(5, |_, _, message| is_append(message));
    cluster.lose(|_, _, message| is_append(message));
    assert!(cluster.leads(5) && cluster.log(5) == [1, 3]);
    // (c) Node 1 is elected again. Its old entry reaches node 3, and thus a majority.
    cluster.cut(&[4, 5]);
    cluster.crash(1);
    cluster.crash(3);
    let is_new = |message: &Message| matches!(message, Message::Append(append) if append.entries.iter().any(|entry| Term(3) < entry.term));
    cluster.campaign(1, |_, _, message| is_new(message));
    assert!(cluster.leads(1));
    // Node 3 rejects the new entry and receives the old one first.
    cluster.deliver(|_, to, message| to == 3 && is_new(message));
    cluster.settle_except(|_, _, message| is_new(message));
    assert_eq!(cluster.log(3), [1, 2], "a majority has the old entry");
    assert_eq!(cluster.commit(1), 1, "and it is not committed");
    // (e) Once an entry of the leader's term is on a majority, both are committed.
    cluster.settle();
    assert_eq!(cluster.commit(1), cluster.last(1));
}

/// §5.5: lost and duplicated appends are harmless.
#[test]
fn appends_are_idempotent() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1);
    cluster.lose(|_, to, _| to == 3);
    cluster.settle();
    for _ in 0..3 {
        cluster.retry(1);
        cluster.settle();
    }
    assert_eq!(cluster.log(3), cluster.log(1));
    assert_eq!(cluster.commit(3), 3);
}

/// §7: a follower that is behind the compacted log installs the snapshot and continues from there.
#[test]
fn lagging_follower_installs_snapshot() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(&[3]);
    for _ in 0..5 {
        cluster.propose(1);
        cluster.settle();
    }
    assert!(cluster.compact(1));
    cluster.cut(&[]);
    cluster.retry(1);
    cluster.settle();
    assert!(cluster.fetch(3));
    cluster.settle();
    cluster.propose(1);
    cluster.settle();
    assert_eq!((cluster.commit(3), cluster.last(3)), (8, 8));
}

/// §8: a new leader's no-op commits the entries of its predecessors.
#[test]
fn no_op_commits_entries_of_earlier_terms() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1);
    cluster.settle_except(|_, _, message| matches!(message, Message::AppendReply(_)));
    cluster.lose(|_, _, _| true);
    assert_eq!(cluster.commit(1), 2);
    cluster.cut(&[1]);
    cluster.elect(2);
    assert_eq!((cluster.commit(2), cluster.last(2)), (4, 4), "the old entry and the no-op");
}

/// §8: a leader must confirm its leadership before it serves a read.
#[test]
fn deposed_leader_serves_no_reads() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(&[1]);
    cluster.elect(2);
    cluster.propose(2);
    cluster.settle();
    cluster.read(1);
    cluster.settle();
    assert_eq!(cluster.served(1), None);
    cluster.read(2);
    cluster.settle();
    assert_eq!(cluster.served(2).map(|index| index.0), Some(4));
}

/// Dissertation 3.10: the target of a transfer takes over once it has the whole log.
#[test]
fn transfer_elects_caught_up_target() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1);
    assert!(cluster.transfer(1, 2));
    assert!(!cluster.propose(1), "no proposals meanwhile");
    cluster.settle();
    assert!(cluster.leads(2) && !cluster.leads(1));
    assert_eq!(cluster.commit(2), 4);
}

/// Dissertation 9.6: with pre-vote, a node that cannot win raises no term.
#[test]
fn partitioned_node_does_not_disrupt_leader() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let term = cluster.term(1);
    cluster.cut(&[3]);
    for _ in 0..5 {
        cluster.timeout(3);
        cluster.settle();
    }
    assert_eq!(cluster.term(3), term);
    cluster.cut(&[]);
    cluster.timeout(3);
    cluster.settle();
    assert!(cluster.leads(1));
    assert_eq!(cluster.term(1), term);
}

impl Cluster {
    /// Sets up figure 8 (a): node 1 leads term 2, and its unacknowledged no-op is on nodes 1 and 2
    /// only.
    fn state_of_figure_8(&mut self) {
        self.cut(&[4, 5]);
        self.timeout(1);
        self.settle_except(|_, _, message| is_append(message));
        self.lose(|_, to, message| is_append(message) && to != 2);
        self.settle_except(|_, _, message| matches!(message, Message::AppendReply(_)));
        self.lose(|_, _, _| true);
        assert!(self.leads(1));
    }
}
