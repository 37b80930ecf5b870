//! Damage that a read or a transfer finds is repaired while the group runs.
//!
//! A read blocks its thread until the repair, so the tests of reads cannot run in the simulator.

use std::fs;
use std::os::unix::fs::FileExt as _;

use consensus::NodeId;
use futures_util::future::join_all;
use raft_node::{Config, Group, InitialMembership, ReadError};
use runtime::net::TcpListener;
use storage::Scrub as _;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::backfill::{Expected, GROUP, PayloadIndex, frequent_snapshots, left_behind};
use super::fixture::{make_leader, serve, snapshot_path};
use super::{Host, config, until};

/// An election timeout that a starved thread does not reach.
const ELECTION_MS: u64 = 4_000;

/// A node with real threads, sockets and files.
struct Node {
    host: Host,
    peer_url: String,
    listener: CancellationToken,
    dir: TempDir,
}

impl Node {
    async fn open() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config { cluster_id: 7, election_ms: ELECTION_MS, ..config(&dir) };
        config.wal.cache_bytes = 0;
        let host = Host::open(config);
        let socket = TcpListener::bind(testkit::free_address()).await.unwrap();
        let peer_url = format!("http://{}", socket.local_addr().unwrap());
        let listener = serve(socket, host.groups.peer_service(), host.tasks.clone());
        Self { host, peer_url, listener, dir }
    }

    async fn stop(self) {
        self.listener.cancel();
        self.host.close().await;
    }
}

/// Three members that read 10 entries from their disks, and repair them.
struct Filled {
    nodes: Vec<Node>,
    groups: Vec<Group<PayloadIndex>>,
    expected: Expected,
    repairs: JoinSet<()>,
}

impl Filled {
    async fn start() -> Self {
        let nodes = join_all((0..3).map(|_| Node::open())).await;
        let ids: Vec<NodeId> = nodes.iter().map(|node| node.host.groups.node()).collect();
        let mut groups = Vec::new();
        for node in &nodes {
            let urls = nodes.iter().map(|peer| (peer.host.groups.node(), peer.peer_url.clone()));
            node.host.groups.set_peer_urls(urls.collect()).await;
            let initial = InitialMembership::Founders { of: ids.clone(), first: ids[0] };
            let started = node.host.groups.start_with(GROUP, PayloadIndex::default(), initial);
            groups.push(started.await.unwrap());
        }
        make_leader(&groups, ids[0]).await;
        let mut expected = Expected::default();
        for _ in 0..10 {
            expected.put(&groups[0], 5000).await;
        }
        for group in &groups {
            expected.check(group).await;
        }
        let repairs = nodes.iter().map(|node| node.host.groups.clone().repair()).collect();
        Self { nodes, groups, expected, repairs }
    }

    async fn end(mut self) {
        self.repairs.shutdown().await;
        join_all(self.nodes.into_iter().map(Node::stop)).await;
    }
}

fn corrupt_entry(dir: &TempDir, number: usize) {
    let path = dir.path().join(format!("wal/{:016x}.wal", 1));
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut bytes = vec![0; 1 << 20];
    let text = format!("body {number} ");
    file.read_exact_at(&mut bytes, 0).unwrap();
    let offset = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
    file.write_all_at(b"?", offset as u64).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_succeed_when_every_member_has_another_corrupt_entry() {
    let mut cluster = Filled::start().await;
    for (at, node) in cluster.nodes.iter().enumerate() {
        corrupt_entry(&node.dir, at);
    }
    for (node, group) in cluster.nodes.iter().zip(&cluster.groups) {
        cluster.expected.check(group).await;
        node.host.groups.scrub(&mut |_| true).unwrap();
        assert_eq!(node.host.groups.damage_found(), 1);
        assert!(node.host.groups.damaged_files().is_empty());
    }
    cluster.expected.put(&cluster.groups[0], 10).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_without_intact_copy_stops_only_idle_member_that_reads_it() {
    let mut cluster = Filled::start().await;
    for node in &cluster.nodes {
        corrupt_entry(&node.dir, 4);
    }
    let read = cluster.groups[2].read(consensus::Index(1), usize::MAX).await;
    assert!(matches!(read, Err(ReadError::Corrupt { .. })));
    cluster.groups[2].ended().await;
    cluster.expected.put(&cluster.groups[0], 10).await;
    assert!(cluster.nodes.iter().all(|node| node.host.groups.damaged_files().len() == 1));
    cluster.end().await;
}

#[test]
fn corrupt_snapshot_of_idle_leader_is_rewritten_for_lagging_member() {
    simulator::test(async |world| {
        let (mut cluster, _groups, expected) = left_behind(&world, 10, 10).await;
        let repair = |at: usize| cluster.slots[at].machine.run(cluster.groups(at).clone().repair());
        let mut repairs: JoinSet<()> = (0..2).map(repair).collect();
        for slot in &cluster.slots[..2] {
            slot.machine.disk().flip_bit(&snapshot_path(GROUP), 60 * 8);
        }
        expected.check(&cluster.open(2, frequent_snapshots).await).await;
        until("the scrub finds no damage on the follower", async || {
            cluster.groups(1).scrub(&mut |_| true).unwrap();
            cluster.groups(1).damaged_files().is_empty()
        })
        .await;
        repairs.shutdown().await;
        cluster.end().await;
    });
}
