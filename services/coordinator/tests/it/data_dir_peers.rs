//! Data directories that only the peers can recognize as outdated, copied or foreign.

use futures_util::future::join_all;
use raft_node::InitialState;
use reqwest::Client;
use serde_json::{Value, json};
use simulator::World;
use testkit::{TIMEOUT, eventually};

use crate::cluster_fixture::{Node, body_of, bootstrap, send, status_of, until_response_contains};

/// Bootstraps the members `n1` to `n3`, on machines whose names start with `site`.
async fn cluster(world: &World, site: &str) -> [Node; 3] {
    let new_node = |name: &str| {
        let mut node = Node::simulated(world, &format!("{site}-{name}"));
        name.clone_into(&mut node.config.base.node);
        node.config.cluster.snapshot_entries = 5;
        node
    };
    let nodes = Box::pin(bootstrap(["n1", "n2", "n3"].map(new_node))).await;
    nodes[0].put("first").await;
    join_all(nodes.iter().map(|node| until_has_key(node, "first"))).await;
    nodes
}

async fn until_has_key(node: &Node, key: &str) {
    let path = format!("/v1/kv/{key}?consistency=serializable");
    let is_stored = async || send(node.get(&path)).await == (200, "v".to_owned());
    eventually("the member has the key", is_stored).await;
}

/// Returns the report that `node` gives to the peer with the ID `peer`.
async fn history(node: &Node, peer: &Value) -> Value {
    let url = format!("{}/peer/v1/history", node.peer_url());
    let query = json!({ "node": peer, "is_rolled_back": false });
    serde_json::from_str(&body_of(Client::new().post(url).body(query.to_string())).await).unwrap()
}

async fn is_leader(node: &Node) -> bool {
    body_of(node.get("/metrics")).await.contains("\nraft_groups_led 1")
}

/// Starts `node` with the configuration of `member`, but on free ports, and checks its error.
async fn assert_start_as_member_fails(node: &mut Node, member: &Node, reason: &str) {
    node.config = member.config.clone();
    node.options.use_configured_addresses = false;
    let error = node.try_start().await.unwrap_err();
    assert!(error.to_string().contains(reason), "expected {reason:?} in: {error}");
}

#[test]
fn older_copy_elects_no_leader_that_lacks_acknowledged_write() {
    simulator::test(async |world| {
        let mut nodes = Box::pin(cluster(&world, "a")).await;
        let leader = eventually("a node leads", async || {
            join_all(nodes.iter().map(is_leader)).await.iter().position(|is_leader| *is_leader)
        })
        .await;
        nodes.rotate_left(leader);
        let [mut first, mut second, mut third] = nodes;
        second.abort().await;
        let older = second.machine().disk().fork(0);
        second.start().await;
        // The first change may only be that of the restart.
        let id = history(&second, &json!(1)).await["node"].take();
        for _ in 0..2 {
            let previous = history(&third, &id).await["watermark"].take();
            eventually("one follower sees the other advance", async || {
                second.put("key").await;
                history(&third, &id).await["watermark"] != previous
            })
            .await;
        }
        // Only the first two nodes get this write.
        third.abort().await;
        first.put("acknowledged").await;
        first.abort().await;
        second.abort().await;

        third.start().await;
        second.machine().replace_disk(older);
        let readiness = second.url("/readyz?verbose");
        let revive = async {
            let awaited = format!("members [{}]", first.config.base.node);
            until_response_contains(&readiness, &awaited).await;
            first.start().await;
        };
        tokio::join!(second.start(), revive);
        join_all([&first, &second, &third].map(|node| until_has_key(node, "acknowledged"))).await;
        first.abort().await;
        second.put("last").await;
    });
}

#[test]
fn copied_foreign_or_wiped_directory_stops_only_that_node() {
    simulator::test(async |world| {
        let [first, _second, mut third] = Box::pin(cluster(&world, "a")).await;
        let mut other = Box::pin(cluster(&world, "b")).await;
        join_all(other.iter_mut().map(Node::abort)).await;
        third.abort().await;
        let mut copy = Node::simulated(&world, "copy");
        copy.machine().replace_disk(third.machine().disk().fork(0));
        third.start().await;
        let duplicate = "is a copy of the directory of member n3";
        assert_start_as_member_fails(&mut copy, &third, duplicate).await;

        third.abort().await;
        // The cluster counts as running once it has a leader.
        first.put("second").await;
        eventually("the node has a leader", async || {
            history(&first, &json!(1)).await.to_string().contains(r#""has_leader":true"#)
        })
        .await;
        let foreign = "does not belong to the running cluster";
        assert_start_as_member_fails(&mut other[2], &third, foreign).await;

        third.config.base.data_dir = "/wiped".into();
        third.config.cluster.members.initial_peers.clear();
        let reason = third.try_start().await.unwrap_err().to_string();
        assert!(reason.contains(foreign), "{reason}");
        first.put("last").await;
    });
}

/// A container without a volume has an empty directory at every start.
#[test]
fn empty_member_without_initial_peers_never_starts_second_cluster() {
    simulator::test(async |world| {
        let [_first, mut second, mut third] = Box::pin(cluster(&world, "a")).await;
        third.abort().await;
        third.config.cluster.members.initial_peers.clear();
        for attempt in 0..6 {
            if attempt == 3 {
                // The remaining member loses its quorum.
                second.abort().await;
                tokio::time::sleep(TIMEOUT).await;
            }
            third.config.base.data_dir = format!("/empty-{attempt}").into();
            let reason = third.try_start().await.unwrap_err().to_string();
            assert!(reason.contains("does not belong to the running cluster"), "{reason}");
        }
    });
}

/// The peers publish their membership periodically, so a prompt replacement meets an outdated one.
#[test]
fn replacement_under_same_name_starts_while_peers_still_list_its_predecessor() {
    simulator::test(async |world| {
        let [first, _second, mut third] = Box::pin(cluster(&world, "a")).await;
        let member = json!({ "name": "n3", "peer_url": third.peer_url() });
        third.config.cluster.members.initial_state = InitialState::Existing;
        for round in 0..3 {
            eventually("the node has a leader", async || {
                let report = history(&first, &json!(1)).await.to_string();
                report.contains(r#""has_leader":true"#)
                    && report.contains(r#""name":"n3""#)
                    && !report.contains(r#""is_awaited":true"#)
            })
            .await;
            third.abort().await;
            first.put("second").await;
            let remove = || Client::new().delete(first.url("/v1/cluster/members/n3"));
            eventually("n3 is removed", async || status_of(remove()).await < 300).await;
            let add = || first.post("/v1/cluster/members", &member);
            eventually("n3 is added again", async || status_of(add()).await < 300).await;
            third.config.base.data_dir = format!("/replacement-{round}").into();
            third.start().await;
            until_has_key(&third, "second").await;
        }
    });
}
