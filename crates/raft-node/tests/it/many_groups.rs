//! Many groups on a few nodes.

use std::time::Duration;

use bytes::Bytes;
use consensus::{GroupId, Index, NodeId};
use futures_util::StreamExt as _;
use futures_util::stream;
use raft_node::{Config, Group, InitialMembership};

use super::Host;
use super::fixture::{NodeSlot, RunningNode, peer_urls};
use super::journal::Journal;
use super::until;

const GROUPS: u64 = 2_000;
/// Concurrent group starts per node.
const START_CONCURRENCY: usize = 64;

/// Starts three connected nodes. The slots own their data directories.
async fn three_nodes() -> (Vec<NodeSlot>, Vec<RunningNode>) {
    let (mut slots, mut nodes) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let (slot, node) = NodeSlot::new(|config| config).await;
        slots.push(slot);
        nodes.push(node);
    }
    for node in &nodes {
        node.groups().set_peer_urls(peer_urls(&slots)).await;
    }
    (slots, nodes)
}

/// The preferred member only has a head start, which it can lose on a busy machine. Without the
/// preference, a streak of this length would be very unlikely.
#[tokio::test(flavor = "multi_thread")]
async fn new_group_elects_preferred_leader() {
    const STREAK: u64 = 9;
    let (slots, nodes) = three_nodes().await;
    let of: Vec<NodeId> = slots.iter().map(|slot| slot.node).collect();
    let (mut id, mut streak) = (100, 0);
    while streak < STREAK {
        id += 1;
        assert!(id < 300, "the preferred member never won {STREAK} elections in a row");
        let preferred = id as usize % of.len();
        let starts = nodes.iter().map(|node| {
            let initial = InitialMembership::Founders { of: of.clone(), first: of[preferred] };
            node.groups().start_with(GroupId(id), Journal::default(), initial)
        });
        let members = futures_util::future::try_join_all(starts).await.unwrap();
        let leader = || members.iter().position(|member| member.leadership().borrow().is_here);
        until("the group has a leader", async || leader().is_some()).await;
        streak = if leader() == Some(preferred) { streak + 1 } else { 0 };
    }
    for node in nodes {
        node.stop().await;
    }
}

/// Idle groups send nothing, so peer traffic does not grow with their number.
#[tokio::test(flavor = "multi_thread")]
async fn two_thousand_groups_elect_leaders_and_quiesce() {
    let (slots, nodes) = three_nodes().await;
    let of: Vec<NodeId> = slots.iter().map(|slot| slot.node).collect();
    let started = nodes.iter().map(|node| start(node, of.clone()));
    let started: Vec<Vec<Group<Journal>>> = futures_util::future::join_all(started).await;
    for _ in 0..4 {
        // Under CPU starvation this can take longer than one timeout.
        let led = count_led(&started);
        if led == started[0].len() {
            break;
        }
        until("more groups are led", async || led < count_led(&started)).await;
    }
    until("every group is led", async || count_led(&started) == started[0].len()).await;

    // An idle group sends nothing. Heartbeats are per pair of nodes.
    let sent = |nodes: &[RunningNode]| -> u64 { nodes.iter().map(RunningNode::messages).sum() };
    until("the groups quiesce", async || {
        let now = sent(&nodes);
        tokio::time::sleep(Duration::from_millis(500)).await;
        sent(&nodes) == now
    })
    .await;

    // Drain the first node.
    nodes[0].groups().resign_all().await;
    until("the others lead", async || {
        started[0].iter().all(|group| !group.leadership().borrow().is_here)
            && count_led(&started) == started[0].len()
    })
    .await;
    let led = |at: usize| started[at].iter().filter(|g| g.leadership().borrow().is_here).count();
    assert!(led(1) > GROUPS as usize / 5 && led(2) > GROUPS as usize / 5, "{} {}", led(1), led(2));
    drop(started);
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_group_does_not_pin_old_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::new(dir.path().to_owned());
    config.max_command_bytes = 32 << 10;
    config.wal.segment_bytes = 256 << 10;
    config.wal.queue_bytes = 64 << 10;
    config.wal.batch_bytes = 64 << 10;
    config.wal.hot_segments = 3;
    let host = Host::open(config);
    let quiet = host.groups.start(GroupId(1), Journal::default()).await.unwrap();
    let busy = host.groups.start(GroupId(2), Journal::default()).await.unwrap();
    quiet.propose(Bytes::from_static(b"once")).await.unwrap();
    until("the idle group is snapshotted", async || {
        busy.propose(vec![b'.'; 8 << 10].into()).await.unwrap();
        quiet.status().await.unwrap().base > Index::ZERO
    })
    .await;
    until("old segments are released", async || host.groups.wal().stats().hot_segments <= 5).await;
    drop((quiet, busy));
    host.close().await;
}

async fn start(node: &RunningNode, of: Vec<NodeId>) -> Vec<Group<Journal>> {
    let groups = node.groups();
    let start = |at: u64| {
        let first = of[at as usize % of.len()];
        let initial = InitialMembership::Founders { of: of.clone(), first };
        async move {
            let group = GroupId(100 + at);
            groups.start_with(group, Journal::default(), initial).await.unwrap()
        }
    };
    stream::iter(0..GROUPS).map(start).buffered(START_CONCURRENCY).collect().await
}

fn count_led(started: &[Vec<Group<Journal>>]) -> usize {
    let is_led = |at: &usize| started.iter().any(|node| node[*at].leadership().borrow().is_here);
    (0..started[0].len()).filter(is_led).count()
}
