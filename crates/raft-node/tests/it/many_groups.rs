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

/// New groups quickly elect leaders, mostly the preferred ones. Idle groups then send nothing, so
/// peer traffic does not grow with their number.
#[tokio::test(flavor = "multi_thread")]
async fn two_thousand_groups_elect_leaders_and_quiesce() {
    let (mut slots, mut nodes) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let (slot, node) = NodeSlot::new(|config| config).await;
        slots.push(slot);
        nodes.push(node);
    }
    for node in &nodes {
        node.groups().set_peer_urls(peer_urls(&slots)).await;
    }
    let of: Vec<NodeId> = slots.iter().map(|slot| slot.node).collect();
    let started = nodes.iter().map(|node| start(node, of.clone()));
    let started: Vec<Vec<Group<Journal>>> = futures_util::future::join_all(started).await;
    let first = |at: usize| at % of.len();
    for _ in 0..4 {
        // Under CPU starvation this can take longer than one timeout.
        let led = count_led(&started);
        if led == started[0].len() {
            break;
        }
        until("more groups are led", async || led < count_led(&started)).await;
    }
    until("every group is led", async || count_led(&started) == started[0].len()).await;
    let as_agreed = (0..started[0].len())
        .filter(|at| started[first(*at)][*at].leadership().borrow().is_here)
        .count();
    assert!(started[0].len() / 2 < as_agreed, "only {as_agreed} are led by their preferred leader");

    // An idle group sends nothing. Heartbeats are per pair of nodes.
    let sent = |nodes: &[RunningNode]| -> u64 { nodes.iter().map(RunningNode::messages).sum() };
    let mut before = 0;
    until("the groups quiesce", async || {
        let now = sent(&nodes);
        tokio::time::sleep(Duration::from_millis(500)).await;
        before = now;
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
    assert!(host.groups.wal().stats().hot_segments <= 5);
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
