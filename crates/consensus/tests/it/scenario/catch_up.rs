//! Scenarios in which a snapshot installation outlasts the leader's next snapshot.

use consensus::{Index, Message, NodeId, SnapshotOffer};

use super::Cluster;

fn write_and_compact(cluster: &mut Cluster, leader: usize) {
    cluster.propose(leader);
    cluster.settle();
    assert!(cluster.compact(leader));
}

/// Returns a cluster in which node 3 is installing the snapshot of the leader, node 1.
fn installing() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.cut(&[3]);
    write_and_compact(&mut cluster, 1);
    cluster.cut(&[]);
    cluster.retry(1);
    cluster.settle();
    cluster.stall_disks(&[3]);
    assert!(cluster.fetch(3));
    cluster.settle();
    assert!(cluster.raft(3).is_installing());
    cluster
}

fn is_offer(_from: usize, _to: usize, message: &Message) -> bool {
    matches!(message, Message::Snapshot(_))
}

#[test]
fn leader_offers_newer_snapshot_only_after_installation() {
    let mut cluster = installing();
    write_and_compact(&mut cluster, 1);
    cluster.retry(1);
    cluster.settle_except(is_offer);
    assert!(!cluster.sent(is_offer));

    cluster.stall_disks(&[]);
    cluster.settle();
    assert!(cluster.fetch(3));
    cluster.settle();
    assert_eq!(cluster.commit(3), cluster.commit(1));
}

/// A leader of release 0.2.0 offers its newest snapshot on every retry.
#[test]
pub(crate) fn follower_ignores_newer_snapshot_during_installation() {
    let mut cluster = installing();
    write_and_compact(&mut cluster, 1);
    let leader = cluster.raft(1);
    let snapshot = leader.snapshot_meta(leader.snapshot_index()).unwrap();
    let offer = Message::Snapshot(SnapshotOffer { term: leader.term(), snapshot });
    cluster.input(3, |raft| raft.receive(NodeId(1), offer));
    assert!(!cluster.is_fetching(3));
}

#[test]
fn blocked_installation_is_replaced_by_newer_snapshot() {
    let mut cluster = installing();
    write_and_compact(&mut cluster, 1);
    cluster.input(3, |raft| raft.set_install_blocked(true));
    cluster.retry(1);
    cluster.settle();
    assert!(cluster.fetch(3));
    assert_eq!(cluster.raft(3).snapshot_index(), cluster.raft(1).snapshot_index());
}

#[test]
fn follower_that_crashed_during_installation_gets_another_offer() {
    let mut cluster = installing();
    cluster.crash(3);
    cluster.stall_disks(&[]);
    cluster.retry(1);
    cluster.settle();
    assert!(cluster.fetch(3));
    cluster.settle();
    assert_eq!(cluster.commit(3), cluster.commit(1));
}

#[test]
fn follower_continues_from_log_that_leader_kept_behind_newer_snapshot() {
    let mut cluster = installing();
    let installed = cluster.raft(3).snapshot_index();
    cluster.propose(1);
    cluster.settle();
    let positions: Vec<Index> = cluster.raft(1).catch_up_positions().collect();
    assert_eq!(positions, [installed]);
    cluster.input(1, |raft| {
        let newer = raft.snapshot_meta(raft.commit()).unwrap();
        raft.handle_snapshotted(newer, installed);
    });
    cluster.retry(1);
    cluster.stall_disks(&[]);
    cluster.settle();
    assert_eq!(cluster.commit(3), cluster.commit(1));
    assert_eq!(cluster.raft(3).snapshot_index(), installed);
    assert_eq!(cluster.raft(1).catch_up_positions().count(), 0);
}

#[test]
fn leader_keeps_log_for_installing_follower_that_restarts() {
    let mut cluster = installing();
    let installed = cluster.raft(3).snapshot_index();
    cluster.propose(1);
    cluster.settle();
    cluster.input(1, |raft| raft.handle_node_down(NodeId(3)));
    let positions: Vec<Index> = cluster.raft(1).catch_up_positions().collect();
    assert_eq!(positions, [installed]);
}

#[test]
fn installing_voter_is_needed_only_while_another_is_down() {
    let mut cluster = installing();
    for observer in [1, 3] {
        assert!(!cluster.raft(observer).is_needed_for_quorum(NodeId(3)));
        cluster.input(observer, |raft| raft.handle_node_down(NodeId(2)));
        assert!(cluster.raft(observer).is_needed_for_quorum(NodeId(3)));
    }
}
