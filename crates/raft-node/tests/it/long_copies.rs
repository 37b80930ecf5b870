//! Copies that outlast several snapshots while writes continue.
//!
//! The tests pause a copy with a limit of one byte per second, and let it advance step by step.

use std::time::Duration;

use bytes::Bytes;
use consensus::{Change, Index, NodeId};
use raft_node::{
    Config, Encode, Entry, Group, Groups, InitialMembership, RestoreError, StateMachine,
};
use resilience::copy_progress::CopyKind;
use simulator::{Link, Machine, World};

use super::backfill::{
    Cluster, Expected, GROUP, PayloadIndex, change, frequent_snapshots, leader, left_behind,
    until_compacted,
};
use super::fixture::{NodeSlot, RunningNode, make_leader, peer_urls, start_nodes};
use super::until;

const MIB: u64 = 1 << 20;

fn paused(config: Config) -> Config {
    Config { copy_bytes_per_second: 1, ..frequent_snapshots(config) }
}

/// Lets a paused copy receive at least `bytes` more. Each change of the limit admits one chunk.
async fn advance(node: &Groups, kind: CopyKind, bytes: u64) {
    let target = node.copies().received_bytes(kind) + bytes;
    until("the copy has advanced", async || {
        if node.copies().received_bytes(kind) >= target {
            return true;
        }
        node.set_copy_limit(2);
        node.set_copy_limit(1);
        false
    })
    .await;
}

/// Writes until the member `at` has taken `count` more snapshots.
async fn write_through_snapshots(
    cluster: &Cluster,
    at: usize,
    group: &Group<PayloadIndex>,
    expected: &mut Expected,
    count: usize,
) {
    let slot = &cluster.slots[at];
    for _ in 0..count {
        let before = slot.snapshot_index(GROUP);
        while slot.snapshot_index(GROUP) == before {
            expected.put(group, 1 << 10).await;
        }
    }
}

fn backfill_bytes_left(node: &Groups) -> Option<u64> {
    let reports = node.copies().reports();
    reports.iter().find(|report| report.kind == CopyKind::Backfill)?.bytes_left
}

#[test]
fn backfill_outlasts_snapshots_leader_change_and_restarts_without_copying_twice() {
    simulator::test(async |world| {
        let (mut cluster, mut groups, mut expected) = left_behind(&world, 400, 64 << 10).await;
        let third = cluster.open(2, paused).await;
        advance(cluster.groups(2), CopyKind::Backfill, MIB).await;
        let installed = cluster.slots[2].snapshot_index(GROUP);

        write_through_snapshots(&cluster, 0, &groups[0], &mut expected, 3).await;
        advance(cluster.groups(2), CopyKind::Backfill, MIB).await;
        assert!(third.is_filling());
        assert_eq!(cluster.slots[2].snapshot_index(GROUP), installed);

        make_leader(&groups, cluster.slots[1].node).await;
        write_through_snapshots(&cluster, 1, &groups[1], &mut expected, 3).await;
        advance(cluster.groups(2), CopyKind::Backfill, MIB).await;

        let mut copied = cluster.groups(2).copies().received_bytes(CopyKind::Backfill);
        drop(third);
        cluster.stop(2).await;
        write_through_snapshots(&cluster, 1, &groups[1], &mut expected, 3).await;
        let third = cluster.open(2, paused).await;
        advance(cluster.groups(2), CopyKind::Backfill, MIB).await;
        until("the estimate excludes the bytes copied before the restart", async || {
            let received = cluster.groups(2).copies().received_bytes(CopyKind::Backfill);
            let lacking = expected.bytes() - copied - received;
            let estimate = backfill_bytes_left(cluster.groups(2));
            estimate.is_some_and(|estimate| estimate.abs_diff(lacking) < 3 * MIB)
        })
        .await;

        // The leader is also the source of the copy.
        groups.pop();
        cluster.stop(1).await;
        groups.push(cluster.open(1, frequent_snapshots).await);
        write_through_snapshots(&cluster, 0, &leader(&groups).await, &mut expected, 3).await;

        cluster.groups(2).set_copy_limit(u64::MAX);
        let current = leader(&groups).await;
        until("the member follows the log under writes", async || {
            expected.put(&current, 100).await;
            let status = current.status().await.unwrap();
            status.peers.iter().all(|peer| peer.snapshot.is_none() && peer.matched >= status.base)
        })
        .await;
        expected.check(&third).await;
        copied += cluster.groups(2).copies().received_bytes(CopyKind::Backfill);
        let stored = expected.bytes();
        assert!(copied <= stored + stored / 20, "copied {copied} bytes for {stored}");
        until("the copy has ended", async || cluster.groups(2).copies().reports().is_empty()).await;
        cluster.end().await;
    });
}

#[test]
fn leader_keeps_log_for_backfilling_member_and_compacts_it_afterwards() {
    simulator::test(async |world| {
        let (mut cluster, groups, mut expected) = left_behind(&world, 200, 64 << 10).await;
        let third = cluster.open(2, paused).await;
        advance(cluster.groups(2), CopyKind::Backfill, MIB).await;
        let installed = cluster.slots[2].snapshot_index(GROUP);
        let snapshot_bytes = cluster.groups(2).copies().received_bytes(CopyKind::Snapshot);
        write_through_snapshots(&cluster, 0, &groups[0], &mut expected, 4).await;
        assert!(groups[0].status().await.unwrap().base <= installed);

        cluster.groups(2).set_copy_limit(u64::MAX);
        expected.check(&third).await;
        let fetched = cluster.groups(2).copies().received_bytes(CopyKind::Snapshot);
        assert_eq!(fetched, snapshot_bytes, "the member needs no second snapshot");
        write_through_snapshots(&cluster, 0, &groups[0], &mut expected, 2).await;
        until_compacted(&groups, installed).await;
        cluster.end().await;
    });
}

#[test]
fn voter_is_not_throttled_at_either_end_after_leader_stops() {
    simulator::test(async |world| {
        let (mut cluster, mut groups, mut expected) = left_behind(&world, 200, 64 << 10).await;
        let third = cluster.open(2, paused).await;
        advance(cluster.groups(2), CopyKind::Backfill, MIB).await;
        write_through_snapshots(&cluster, 0, &groups[0], &mut expected, 3).await;
        assert!(third.is_filling());
        cluster.groups(1).set_copy_limit(1);
        groups.remove(0);
        cluster.stop(0).await;
        expected.put(&leader(&groups).await, 100).await;
        expected.check(&third).await;
        cluster.end().await;
    });
}

/// The bandwidth of the link over which the survivor of a failure supplies the rest of a copy.
const SURVIVOR_BYTES_PER_SECOND: u64 = 2 * MIB;

/// Fails the member `failed` during the third member's backfill, while both ends are throttled. The
/// group must commit nothing until the survivor has sent the rest, once and at the speed of its link.
async fn assert_quorum_waits_for_rest_of_copy(world: &World, failed: usize, fail: fn(&Machine)) {
    let (mut cluster, groups, mut expected) = left_behind(world, 300, 64 << 10).await;
    let survivor = 1 - failed;
    let source = cluster.slots[survivor].machine.clone();
    let receiver = cluster.slots[2].machine.clone();
    let link = Link { bytes_per_second: Some(SURVIVOR_BYTES_PER_SECOND), ..Link::LAN };
    world.set_link(&source, &receiver, link);
    let third = cluster.open(2, paused).await;
    advance(cluster.groups(2), CopyKind::Backfill, 8 * MIB).await;
    cluster.groups(survivor).set_copy_limit(1);

    let stored = expected.bytes();
    let copies = cluster.groups(2).copies();
    let lacking = || stored.saturating_sub(copies.received_bytes(CopyKind::Backfill));
    let rest = lacking();
    assert!(rest > 6 * MIB, "the rest of the copy must outlast an election");
    let sent_before = world.bytes_sent(&source, &receiver);
    let before = groups[survivor].status().await.unwrap();
    let deadline = world.now() + Duration::from_secs(rest / SURVIVOR_BYTES_PER_SECOND + 4);
    fail(&cluster.slots[failed].machine);

    while lacking() > MIB {
        // This command changes no state, so its outcome may stay unknown.
        let proposal = groups[survivor].propose(Bytes::from_static(b"take 0"));
        let interval = Duration::from_millis(50);
        let _unknown = tokio::time::timeout(interval, proposal).await;
        let status = groups[survivor].status().await.unwrap();
        assert!(status.commit <= before.last, "the incomplete member has acknowledged an entry");
        let is_elected = status.term > before.term && status.leader.is_some();
        assert!(!is_elected, "the incomplete member has voted");
        assert!(world.now() < deadline, "{} of {rest} bytes are left", lacking());
        tokio::time::sleep(interval).await;
    }
    let members = [groups[survivor].clone(), third];
    expected.put(&leader(&members).await, 100).await;
    assert!(world.now() < deadline + Duration::from_secs(2), "writes resume after the copy");
    let sent = world.bytes_sent(&source, &receiver) - sent_before;
    assert!(sent <= rest + 3 * MIB, "sent {sent} bytes for {rest}");
    expected.check(&members[1]).await;
    cluster.stop(survivor).await;
    cluster.stop(2).await;
}

#[test]
fn backfill_resumes_from_survivor_and_delays_vote_after_leader_fails() {
    for fail in [Machine::kill, Machine::cut_power] {
        simulator::test(async |world| assert_quorum_waits_for_rest_of_copy(&world, 0, fail).await);
    }
}

#[test]
fn backfill_delays_acknowledgement_after_other_follower_fails() {
    simulator::test(async |world| {
        assert_quorum_waits_for_rest_of_copy(&world, 1, Machine::kill).await;
    });
}

/// Each of the two members sees four reachable voters. Only the leader knows that both are behind.
#[test]
fn leader_lifts_throttle_of_receivers_that_do_not_know_they_are_needed() {
    simulator::test(async |world| {
        let (mut cluster, mut groups) = Cluster::of(&world, 2).await;
        for slot in &cluster.slots[3..] {
            let node = slot.node;
            change(&groups[..3], vec![Change::AddLearner { node, info: Bytes::new() }]).await;
            change(&groups[..3], vec![Change::Promote { node }]).await;
        }
        let behind = groups[0].status().await.unwrap().last;
        groups.truncate(3);
        cluster.stop(3).await;
        cluster.stop(4).await;
        let mut expected = Expected::default();
        for _ in 0..160 {
            expected.put(&groups[0], 64 << 10).await;
        }
        write_through_snapshots(&cluster, 0, &groups[0], &mut expected, 2).await;
        until_compacted(&groups, behind).await;
        for at in [3, 4] {
            let member = cluster.open(at, paused).await;
            advance(cluster.groups(at), CopyKind::Backfill, MIB).await;
            assert!(member.is_filling());
        }
        groups.pop();
        cluster.stop(2).await;
        expected.put(&groups[0], 100).await;
        cluster.end().await;
    });
}

const PAGE_BYTES: usize = 256 << 10;
const PAGES: usize = 64;

/// A large state of constant size without retained entries. Commands overwrite its pages in turn.
struct Pages {
    pages: Vec<Bytes>,
    restores: usize,
}

impl Pages {
    fn new() -> Self {
        Self { pages: vec![Bytes::from(vec![0; PAGE_BYTES]); PAGES], restores: 0 }
    }
}

impl StateMachine for Pages {
    type Reply = ();

    fn apply(&mut self, entry: &Entry) {
        self.pages[entry.index.0 as usize % PAGES] = entry.payload.clone();
    }

    fn snapshot(&self) -> Encode {
        let pages = self.pages.clone();
        Box::new(move |file| pages.iter().try_for_each(|page| file.write_all(page)))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.pages = snapshot.chunks(PAGE_BYTES).map(Bytes::copy_from_slice).collect();
        self.restores += 1;
        Ok(())
    }
}

/// Overwrites pages until the leader, which runs in `slot`, has taken `count` more snapshots.
async fn overwrite_through_snapshots(leader: &Group<Pages>, slot: &NodeSlot, count: usize) {
    for _ in 0..count {
        let before = slot.snapshot_index(GROUP);
        for _ in 0..PAGES {
            let filler = leader.applied().borrow().0 as u8;
            leader.propose(vec![filler; PAGE_BYTES].into()).await.unwrap();
        }
        until("the leader has a new snapshot", async || slot.snapshot_index(GROUP) > before).await;
    }
}

#[test]
fn snapshot_download_resumes_after_newer_snapshots_and_restart_and_log_continues_it() {
    simulator::test(async |world| {
        let (slots, mut nodes) = start_nodes(&world, 3, |config| config).await;
        let start = async |node: &RunningNode| {
            node.groups().set_peer_urls(peer_urls(&slots)).await;
            let of: Vec<NodeId> = slots.iter().map(|slot| slot.node).collect();
            let initial = InitialMembership::Founders { of, first: slots[0].node };
            node.start(GROUP, Pages::new(), initial).await
        };
        nodes.pop().unwrap().stop().await;
        let groups = [start(&nodes[0]).await, start(&nodes[1]).await];
        make_leader(&groups, slots[0].node).await;
        overwrite_through_snapshots(&groups[0], &slots[0], 2).await;
        until("the log is compacted", async || groups[0].status().await.unwrap().base > Index(1))
            .await;

        let third = slots[2].open(|config| Config { copy_bytes_per_second: 1, ..config }).await;
        let member = start(&third).await;
        advance(third.groups(), CopyKind::Snapshot, 9 * MIB).await;
        overwrite_through_snapshots(&groups[0], &slots[0], 2).await;
        let mut downloaded = third.groups().copies().received_bytes(CopyKind::Snapshot);
        drop(member);
        third.stop().await;

        let third = slots[2].open(|config| config).await;
        let member = start(&third).await;
        let last = groups[0].status().await.unwrap().last;
        until("the member has caught up", async || *member.applied().borrow() >= last).await;
        let pages = groups[0].query(|state| state.pages.clone()).await.unwrap();
        assert!(member.local(move |state| state.pages == pages).await.unwrap());
        assert_eq!(member.local(|state| state.restores).await.unwrap(), 1);
        downloaded += third.groups().copies().received_bytes(CopyKind::Snapshot);
        let size = (PAGES * PAGE_BYTES) as u64;
        // The restart loses the bytes that were still in memory.
        assert!(downloaded <= size + 5 * MIB, "downloaded {downloaded} bytes for {size}");
        nodes.push(third);
        for node in nodes {
            node.stop().await;
        }
    });
}
