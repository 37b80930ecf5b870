//! Scenarios in which node 3 does not reply in time. The leader must tell a delay from a loss.

use consensus::{Message, NodeId, Term, Vote};

use super::Cluster;

fn has_entries_for_third(_from: usize, to: usize, message: &Message) -> bool {
    to == 3 && matches!(message, Message::Append(append) if !append.entries.is_empty())
}

fn is_for_third(_from: usize, to: usize, _message: &Message) -> bool {
    to == 3
}

/// Returns a cluster in which node 3 has not received the last two entries of the leader, node 1.
fn replicating() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for _ in 0..2 {
        cluster.propose(1);
    }
    cluster.settle_except(is_for_third);
    cluster.lose(is_for_third);
    cluster
}

/// Like [`replicating`], but the entries were part of a probe.
fn probing() -> Cluster {
    let mut cluster = replicating();
    cluster.input(1, |raft| raft.handle_connected(NodeId(3)));
    assert!(cluster.sent(has_entries_for_third), "a new connection causes a retransmission");
    cluster.lose(is_for_third);
    cluster
}

/// A slow link also delays heartbeats, so the follower appears to be down, and campaigns.
#[test]
pub(crate) fn delayed_entries_are_not_sent_again() {
    for mut cluster in [replicating(), probing()] {
        cluster.retry(1);
        cluster.retry(1);
        cluster.input(1, |raft| raft.handle_node_down(NodeId(3)));
        cluster.input(1, |raft| raft.handle_node_up(NodeId(3), false));
        let status = cluster.raft(3).status();
        let term = Term(status.term.0 + 1);
        let vote =
            Vote { term, last_index: status.last, last_term: Term(1), pre: true, transfer: false };
        cluster.input(1, |raft| raft.receive(NodeId(3), Message::Vote(vote)));
        assert!(!cluster.sent(has_entries_for_third));
    }
}

#[test]
fn entries_that_wait_for_followers_disk_are_not_sent_again() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.stall_disks(&[3]);
    cluster.propose(1);
    cluster.settle();
    cluster.retry(1);
    cluster.settle_except(has_entries_for_third);
    assert!(!cluster.sent(has_entries_for_third));
}

#[test]
fn lost_entries_are_sent_again_after_one_timeout() {
    for mut cluster in [replicating(), probing()] {
        cluster.retry(1);
        cluster.settle();
        assert_eq!(cluster.log(3), cluster.log(1));
        assert_eq!(cluster.commit(3), cluster.commit(1));
    }
}

#[test]
fn restarted_follower_gets_entries_without_receipt_check() {
    for mut cluster in [replicating(), probing()] {
        cluster.input(1, |raft| raft.handle_node_up(NodeId(3), true));
        assert!(cluster.sent(has_entries_for_third));
    }
}
