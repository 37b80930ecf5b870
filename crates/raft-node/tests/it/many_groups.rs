//! Many groups on a few nodes.

use std::time::Duration;

use bytes::Bytes;
use consensus::{GroupId, Index, NodeId};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream;
use raft_node::{Config, Group, InitialMembership};

use super::Host;
use super::fixture::{RunningNode, start_nodes};
use super::journal::Journal;
use super::until;

const GROUPS: u64 = 2_000;
/// Concurrent group starts per node.
const START_CONCURRENCY: usize = 64;
/// Interval between two observations of all groups: 5 heartbeats.
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(500);

/// The preferred member only has a head start, which it can lose with a slow disk. Without the
/// preference, a streak of this length would be very unlikely.
#[test]
fn new_group_elects_preferred_leader() {
    simulator::test(async |world| {
        const STREAK: u64 = 9;
        let (_slots, nodes) = start_nodes(&world, 3, |config| config).await;
        let mut id = 100;
        let mut streak = 0;
        while streak < STREAK {
            id += 1;
            assert!(id < 300, "the preferred member never won {STREAK} elections in a row");
            let preferred = id as usize % nodes.len();
            let members = start(&nodes, GroupId(id), preferred).await;
            until("the group has a leader", async || leader(&members).is_some()).await;
            streak = if leader(&members) == Some(preferred) { streak + 1 } else { 0 };
        }
        for node in nodes {
            node.stop().await;
        }
    });
}

/// Idle groups send nothing, so peer traffic does not grow with their number.
#[test]
fn two_thousand_groups_elect_leaders_and_quiesce() {
    simulator::test(async |world| {
        let (_slots, nodes) = start_nodes(&world, 3, |config| config).await;
        let starts =
            (0..GROUPS).map(|at| start(&nodes, GroupId(100 + at), at as usize % nodes.len()));
        let groups: Vec<_> = stream::iter(starts).buffered(START_CONCURRENCY).collect().await;
        for members in &groups {
            until("the group has a leader", async || leader(members).is_some()).await;
        }

        // An idle group sends nothing. Heartbeats are per pair of nodes.
        let sent = |nodes: &[RunningNode]| -> u64 { nodes.iter().map(RunningNode::messages).sum() };
        until("the groups quiesce", async || {
            let now = sent(&nodes);
            tokio::time::sleep(OBSERVATION_INTERVAL).await;
            sent(&nodes) == now
        })
        .await;

        // Drain the first node. A transfer can expire, so a drain resigns until the node leads nothing.
        let led = |node| groups.iter().filter(|members| leader(members) == Some(node)).count();
        until("the others lead", async || {
            nodes[0].groups().resign_all().await;
            tokio::time::sleep(OBSERVATION_INTERVAL).await;
            led(1) + led(2) == groups.len()
        })
        .await;
        assert!(
            led(1) > GROUPS as usize / 5 && led(2) > GROUPS as usize / 5,
            "{} {}",
            led(1),
            led(2)
        );
        drop(groups);
        for node in nodes {
            node.stop().await;
        }
    });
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

/// Starts a group on all nodes together, because a member repeats its pre-vote until the others run.
async fn start(nodes: &[RunningNode], group: GroupId, preferred: usize) -> Vec<Group<Journal>> {
    let of: Vec<NodeId> = nodes.iter().map(|node| node.groups().node()).collect();
    let starts = nodes.iter().map(|node| {
        let initial = InitialMembership::Founders { of: of.clone(), first: of[preferred] };
        node.start(group, Journal::default(), initial)
    });
    join_all(starts).await
}

/// Returns the index of the first member that leads.
fn leader(members: &[Group<Journal>]) -> Option<usize> {
    members.iter().position(|member| member.leadership().borrow().is_here)
}
