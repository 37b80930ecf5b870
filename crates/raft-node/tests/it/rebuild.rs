//! A member with corrupt files is rebuilt from the other members.

use std::collections::BTreeMap;
use std::path::Path;

use consensus::{Index, Membership, Term};
use raft_node::{Cluster, Config, InitialMembership, MemberRequest, StartError, Startup};
use tokio::net::TcpListener;

use super::GROUP;
use super::cluster::{Node, NodeResources, trio};
use super::journal::Journal;
use super::until;

#[tokio::test(flavor = "multi_thread")]
async fn member_with_corrupt_log_is_rebuilt() {
    rebuilt("wal").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_corrupt_snapshot_is_rebuilt() {
    rebuilt("snapshots").await;
}

async fn rebuilt(subdir: &str) {
    let (mut nodes, mut dirs) = trio(|config| Config { snapshot_entries: 20, ..config }).await;
    let peers: BTreeMap<String, String> = nodes
        .iter()
        .map(|node| (node.address.to_string(), format!("http://{}", node.address)))
        .collect();
    for n in 0..60 {
        nodes[0].write(&format!("line {n}")).await;
    }
    let late = nodes.pop().unwrap();
    let dir = dirs.pop().unwrap();
    let expected = nodes[0].lines().await;
    let node = late.node();
    until("the third member has caught up", async || late.lines().await == expected).await;
    crate::until_snapshot_exists(&dir).await;
    let address = late.stop().await;
    let file = flip(&dir.path().join(subdir));

    let resources = NodeResources { dir, socket: TcpListener::bind(address).await.unwrap() };
    let config = resources.config();
    let (mut late, dir) = Node::open(resources, config).await;
    let groups = &late.host.groups;
    let error = groups.start_with(GROUP, Journal::default(), InitialMembership::Member).await;
    let error = error.map(drop).unwrap_err();
    assert!(error.is_corruption(), "{error}");
    let own = address.to_string();
    let settings = Cluster { initial_peers: peers, ..Cluster::default() };
    let startup = Startup::new(dir.path(), GROUP, &settings, &own, &own, &own).unwrap();
    let mut reasons = Vec::new();
    let on_wait = |reason: &str| reasons.push(reason.to_owned());
    let started = startup.start(groups, Journal::default, InitialMembership::Member, on_wait).await;
    late.group = Some(started.unwrap());
    assert!(reasons[0].contains(&file), "{file} is not named: {reasons:?}");
    assert_eq!(late.lines().await, expected);
    let hard_state = late.host.groups.wal().group(GROUP).unwrap().hard_state;
    assert!(
        hard_state.forgotten > (Term(0), Index::ZERO),
        "a candidate must have the demotion entry"
    );

    // Once promoted again, it forms a quorum with either of the others.
    until("the member is promoted", async || {
        nodes[0].members().change(&MemberRequest::Promote { node }).await.is_ok()
    })
    .await;
    nodes.remove(0).stop().await;
    late.write("last").await;
    assert_eq!(late.lines().await.len(), expected.len() + 1);
    late.stop().await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_member_with_corrupt_log_fails_to_start() {
    let resources = NodeResources::new().await;
    let config = resources.config();
    let own = resources.info();
    let (mut node, dir) = Node::open(resources, config.clone()).await;
    node.start(Journal::default(), Membership::of([(node.node(), own.encode())])).await;
    node.write("line").await;
    let address = node.stop().await;
    flip(&dir.path().join("wal"));
    let resources = NodeResources { dir, socket: TcpListener::bind(address).await.unwrap() };
    let (node, dir) = Node::open(resources, config).await;
    let startup =
        Startup::new(dir.path(), GROUP, &Cluster::default(), &own.name, "h:1", "h:2").unwrap();
    let groups = &node.host.groups;
    let started = startup.start(groups, Journal::default, InitialMembership::Member, |_| ()).await;
    assert!(matches!(started.map(drop), Err(StartError::Damaged { group: GROUP, .. })));
    node.stop().await;
}

/// Flips a bit in the middle of the newest file in `dir`, and returns the file's name.
fn flip(dir: &Path) -> String {
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let is_used = |path: &std::path::PathBuf| {
        path.extension().is_some_and(|extension| extension == "wal" || extension == "snapshot")
    };
    let file = names.filter(is_used).max().unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    let written = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    let at = (written / 2..=written).find(|at| bytes[*at] != 0).unwrap();
    bytes[at] ^= 4;
    std::fs::write(&file, bytes).unwrap();
    file.file_name().unwrap().to_str().unwrap().to_owned()
}
