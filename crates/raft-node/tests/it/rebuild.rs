//! A member whose files are damaged gets everything anew from the others.

use std::collections::BTreeMap;
use std::path::Path;

use consensus::{Index, Membership, Term};
use raft_node::{Beginning, Cluster, Config, Entrance, MemberRequest, StartError};
use tokio::net::TcpListener;

use super::GROUP;
use super::cluster::{Node, Place, trio};
use super::journal::Journal;
use super::until;

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_damaged_log_is_rebuilt_from_the_others() {
    rebuilt("wal").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_damaged_snapshot_is_rebuilt_from_the_others() {
    rebuilt("snapshots").await;
}

async fn rebuilt(damaged: &str) {
    let (mut nodes, mut dirs) = trio(|config| Config { snapshot_entries: 20, ..config }).await;
    let peers: BTreeMap<String, String> = nodes
        .iter()
        .map(|node| (node.address.to_string(), format!("http://{}", node.address)))
        .collect();
    for n in 0..60 {
        nodes[0].write(&format!("line {n}")).await;
    }
    let (late, dir) = (nodes.pop().unwrap(), dirs.pop().unwrap());
    let (expected, node) = (nodes[0].lines().await, late.node());
    until("the third has them", async || late.lines().await == expected).await;
    let address = late.stop().await;
    let file = flip(&dir.path().join(damaged));

    let place = Place { dir, socket: TcpListener::bind(address).await.unwrap() };
    let config = place.config();
    let (mut late, dir) = Node::open(place, config).await;
    let groups = &late.host.groups;
    let refused = groups.start_with(GROUP, Journal::default(), Beginning::Member).await;
    let refused = refused.map(drop).unwrap_err();
    assert!(refused.is_damage(), "{refused}");
    let own = address.to_string();
    let settings = Cluster { initial_peers: peers, ..Cluster::default() };
    let entrance = Entrance::at(dir.path(), (GROUP, &settings), &own, (&own, &own)).unwrap();
    let mut said = Vec::new();
    let waits = |what: &str| said.push(what.to_owned());
    let started = entrance.start(groups, Journal::default, Beginning::Member, waits).await;
    late.group = Some(started.unwrap());
    assert!(said[0].contains(&file), "{file} is not named: {said:?}");
    assert_eq!(late.lines().await, expected);
    let promise = late.host.groups.wal().group(GROUP).unwrap().hard_state;
    assert!(promise.forgotten > (Term(0), Index::ZERO), "it elects nobody who lacks its renewal");

    // It votes again when it has caught up, and then one of the others may go.
    until("it votes", async || {
        nodes[0].members().ask(&MemberRequest::Promote { node }).await.is_ok()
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
async fn who_has_no_others_is_not_renewed() {
    let place = Place::new().await;
    let (config, own) = (place.config(), place.info());
    let (mut node, dir) = Node::open(place, config.clone()).await;
    node.start(Journal::default(), Membership::of([(node.node(), own.encode())])).await;
    node.write("line").await;
    let address = node.stop().await;
    flip(&dir.path().join("wal"));
    let place = Place { dir, socket: TcpListener::bind(address).await.unwrap() };
    let (node, dir) = Node::open(place, config).await;
    let entrance =
        Entrance::at(dir.path(), (GROUP, &Cluster::default()), &own.name, ("h:1", "h:2")).unwrap();
    let groups = &node.host.groups;
    let started = entrance.start(groups, Journal::default, Beginning::Member, |_| ()).await;
    assert!(matches!(started.map(drop), Err(StartError::Damaged { group: GROUP, .. })));
    node.stop().await;
}

/// Flips a bit in the middle of what is written in the newest file there. Returns its name.
fn flip(dir: &Path) -> String {
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let is_used = |path: &std::path::PathBuf| {
        path.extension().is_some_and(|it| it == "wal" || it == "snapshot")
    };
    let file = names.filter(is_used).max().unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    let written = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    let at = (written / 2..=written).find(|at| bytes[*at] != 0).unwrap();
    bytes[at] ^= 4;
    std::fs::write(&file, bytes).unwrap();
    file.file_name().unwrap().to_str().unwrap().to_owned()
}
