//! A member with corrupt files is rebuilt from the other members.

use std::path::{Path, PathBuf};

use consensus::{Index, Term};
use raft_node::{Cluster, Config, Group, InitialMembership, MemberRequest, StartError, Startup};
use simulator::{Machine, World};

use super::fixture::{DATA_DIR, config, data_path, peer_url, snapshot_path};
use super::journal::Journal;
use super::journal_cluster::{Node, member_info, stop_all, trio};
use super::{GROUP, until};

#[test]
fn member_with_corrupt_log_is_rebuilt() {
    simulator::test(async |world| rebuilt(&world, "wal").await);
}

#[test]
fn member_with_corrupt_snapshot_is_rebuilt() {
    simulator::test(async |world| rebuilt(&world, "snapshots").await);
}

async fn rebuilt(world: &World, subdir: &str) {
    let mut nodes = trio(world, Config { snapshot_entries: 20, ..config() }).await;
    let infos = nodes.iter().map(|node| member_info(&node.machine));
    let initial_peers = infos.map(|info| (info.name, info.peer_url)).collect();
    for n in 0..60 {
        nodes[0].write(&format!("line {n}")).await;
    }
    let late = nodes.pop().unwrap();
    let expected = nodes[0].lines().await;
    let node = late.id();
    assert_eq!(late.lines().await, expected);
    let disk = late.machine.disk();
    until("a snapshot exists", async || disk.files().contains(&snapshot_path(GROUP))).await;
    let machine = late.stop().await;
    let file = flip(&machine, subdir);

    let mut late = Node::open(&machine, config()).await;
    let starting = late.groups().start_with(GROUP, Journal::default(), InitialMembership::Member);
    let error = machine.run(starting).await.map(drop).unwrap_err();
    assert!(error.is_corruption(), "{error}");
    let settings = Cluster { initial_peers, ..Cluster::default() };
    let mut reasons = Vec::new();
    late.group = Some(start_or_rebuild(&late, &settings, &mut reasons).await.unwrap());
    assert!(reasons[0].contains(&file), "{file} is not named: {reasons:?}");
    assert_eq!(late.lines().await, expected);
    let hard_state = late.groups().wal().group(GROUP).unwrap().hard_state;
    assert!(
        hard_state.forgotten > (Term(0), Index::ZERO),
        "a candidate must have the demotion entry"
    );

    // Once promoted again, it forms a quorum with either of the others.
    let promote = MemberRequest::Promote { node };
    until("the member is promoted", async || nodes[0].change(&promote).await).await;
    nodes.remove(0).stop().await;
    until("another member leads", async || late.is_leader() || nodes[0].is_leader()).await;
    late.write("last").await;
    assert_eq!(late.lines().await.len(), expected.len() + 1);
    late.stop().await;
    stop_all(nodes).await;
}

#[test]
fn sole_member_with_corrupt_log_fails_to_start() {
    simulator::test(async |world| {
        let node = Node::alone(&world.machine("node"), config()).await;
        node.write("line").await;
        let machine = node.stop().await;
        flip(&machine, "wal");
        let node = Node::open(&machine, config()).await;
        let started = start_or_rebuild(&node, &Cluster::default(), &mut Vec::new()).await;
        assert!(matches!(started.map(drop), Err(StartError::Damaged { group: GROUP, .. })));
        node.stop().await;
    });
}

/// Starts the group as a service does, and appends the reason of each delay to `reasons`.
async fn start_or_rebuild(
    node: &Node,
    settings: &Cluster,
    reasons: &mut Vec<String>,
) -> Result<Group<Journal>, StartError> {
    let name = node.machine.name();
    let url = peer_url(&node.machine);
    let start = async {
        let startup = Startup::new(Path::new(DATA_DIR), GROUP, settings, name, &url, &url).unwrap();
        let on_wait = |reason: &str| reasons.push(reason.to_owned());
        startup.start(node.groups(), Journal::default, InitialMembership::Member, on_wait).await
    };
    node.machine.run(start).await
}

/// Flips a bit in the middle of the newest file in `subdir`, and returns the file's name.
fn flip(machine: &Machine, subdir: &str) -> String {
    /// The rest of a WAL segment is preallocated space, which is slow to search.
    const MAX_WRITTEN_BYTES: usize = 1 << 20;
    let disk = machine.disk();
    let is_used = |path: &PathBuf| {
        path.starts_with(data_path(subdir))
            && path.extension().is_some_and(|suffix| suffix == "wal" || suffix == "snapshot")
    };
    let file = disk.files().into_iter().filter(is_used).max().unwrap();
    let mut bytes = disk.contents(&file).unwrap();
    let searched = &bytes[..bytes.len().min(MAX_WRITTEN_BYTES)];
    let written = searched.iter().rposition(|byte| *byte != 0).unwrap();
    let at = (written / 2..=written).find(|at| bytes[*at] != 0).unwrap();
    bytes[at] ^= 4;
    disk.replace(&file, bytes);
    file.file_name().unwrap().to_str().unwrap().to_owned()
}
