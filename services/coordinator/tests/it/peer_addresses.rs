//! Members that restart at other peer addresses.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use simulator::World;
use testkit::eventually;

use crate::cluster_fixture::{Node, body_of, peers, send, start_all, until_response_contains};

/// Returns the stored peer URLs by member name.
async fn members(node: &Node) -> BTreeMap<String, String> {
    let list = body_of(node.post("/v3/cluster/member/list", &json!({}))).await;
    let list: Value = serde_json::from_str(&list).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let members = list["members"].as_array().unwrap().iter();
    members.map(|member| (text(&member["name"]), text(&member["peerURLs"][0]))).collect()
}

fn configure_peers(nodes: &mut [Node]) {
    let peers = peers(nodes);
    for node in nodes {
        node.config.cluster.members.initial_peers = peers.clone();
    }
}

async fn until_has_key(node: &Node) {
    let is_stored = async || send(node.get("/v1/kv/a")).await == (200, "v".to_owned());
    eventually("the member serves the key", is_stored).await;
}

async fn restart_at_new_addresses(world: &World, size: usize) {
    let new_node = |number| Node::simulated(world, &format!("n{number}"));
    let mut nodes: Vec<Node> = (1..=size).map(new_node).collect();
    configure_peers(&mut nodes);
    start_all(&mut nodes).await;
    nodes[0].put("a").await;
    for node in &nodes {
        until_has_key(node).await;
    }

    let old = nodes[0].peer_url();
    for node in &mut nodes {
        node.kill();
        node.config.base.peer_listen.set_port(2381);
    }
    configure_peers(&mut nodes);
    nodes[0].start().await;
    if size > 1 {
        let expected = format!("stored as {old} but configured as {}", nodes[0].peer_url());
        until_response_contains(&nodes[0].url("/readyz?verbose"), &expected).await;
    }
    for node in &mut nodes[1..] {
        node.start().await;
    }
    let peers = peers(&nodes);
    for node in &nodes {
        until_has_key(node).await;
        let is_updated = async || members(node).await == peers;
        eventually("the member list has the new addresses", is_updated).await;
    }
}

#[test]
fn members_at_new_addresses_name_mismatch_and_update_membership() {
    for size in [1, 3] {
        simulator::test(async |world| Box::pin(restart_at_new_addresses(&world, size)).await);
    }
}
