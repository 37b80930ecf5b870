//! A cluster of three coordinators: any member serves reads and writes, and any member may crash.

use std::fs;

use serde_json::Value;
use testkit::eventually;
use tokio::task::JoinSet;

use crate::node::{Node, REQUEST_TIMEOUT, leader_name, ok, trio, trio_with};

#[tokio::test(flavor = "multi_thread")]
async fn every_member_accepts_writes_and_reads_writes_of_others() {
    let nodes = trio().await;
    for (number, node) in nodes.iter().enumerate() {
        ok(node.put(&format!("/v1/kv/color-{number}")).body(format!("{number}"))).await;
        for reader in &nodes {
            let value = read(reader, &format!("color-{number}")).await;
            assert_eq!(value.as_deref(), Some(number.to_string().as_str()), "{}", reader.name());
        }
    }
    eventually("there is exactly one leader", || async {
        let cluster: Value = ok(nodes[0].get("/v1/cluster")).await.json().await.unwrap();
        let members = cluster["members"].as_array().unwrap();
        let leaders = members.iter().filter(|member| member["role"] == "leader").count();
        (members.len(), leaders) == (3, 1)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_survives_leader_crash_and_member_rejoins() {
    let mut nodes = trio().await;
    for round in 0..3 {
        ok(nodes[0].put(&format!("/v1/kv/before-{round}")).body("kept")).await;
        let leader = leader(&nodes).await;
        nodes[leader].kill().await;
        let other = (leader + 1) % 3;
        // Writes are rejected until a new leader is elected.
        eventually("a new leader accepts writes", || {
            let put = nodes[other].put(&format!("/v1/kv/after-{round}")).body("kept");
            async { put.send().await.is_ok_and(|response| response.status().is_success()) }
        })
        .await;
        nodes[leader].restart().await;
        for earlier in 0..=round {
            for key in [format!("before-{earlier}"), format!("after-{earlier}")] {
                for node in &nodes {
                    let value = read(node, &key).await;
                    assert_eq!(value.as_deref(), Some("kept"), "{key} on {}", node.name());
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn minority_rejects_writes_and_linearizable_reads() {
    // The default election timeout, because a quorum counts as lost only after several of them.
    let mut nodes = trio_with("").await;
    ok(nodes[0].put("/v1/kv/color").body("blue")).await;
    // An etcd lock request has no timeout, but must fail once its node has lost the quorum.
    ok(nodes[0].post("/v3/lock/lock").body(r#"{"name":"bA=="}"#)).await;
    ok(nodes[0].post("/v3/lease/grant").body(r#"{"TTL":"600","ID":"9"}"#)).await;
    let waiting = nodes[0].post("/v3/lock/lock").body(r#"{"name":"bA==","lease":"9"}"#);
    let mut waits = JoinSet::new();
    waits.spawn(waiting.send());
    let lock_state = async || ok(nodes[0].get("/v1/locks/l")).await.text().await.unwrap();
    eventually("the lock request is queued", || async {
        lock_state().await.contains(r#""lease":"9""#)
    })
    .await;
    nodes[1].kill().await;
    nodes[2].kill().await;
    let put = nodes[0].put("/v1/kv/color").body("red").send().await.unwrap();
    assert!([503, 504].contains(&put.status().as_u16()), "{}", put.status());
    let get = nodes[0].get("/v1/kv/color").send().await.unwrap();
    assert_eq!(get.status(), 503);
    let stale = ok(nodes[0].get("/v1/kv/color?consistency=serializable")).await;
    assert_eq!(stale.text().await.unwrap(), "blue");
    assert_eq!(nodes[0].get("/livez").send().await.unwrap().status(), 200);
    assert_eq!(nodes[0].get("/readyz").send().await.unwrap().status(), 503);
    let result = tokio::time::timeout(REQUEST_TIMEOUT, waits.join_next()).await;
    let result = result.expect("the lock request fails in time").unwrap().unwrap().unwrap();
    assert_eq!(result.status(), 503);
    assert!(result.text().await.unwrap().contains("etcdserver: no leader"));
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_member_cannot_rejoin_under_old_identity() {
    let mut nodes = trio().await;
    ok(nodes[0].put("/v1/kv/color").body("blue")).await;
    nodes[2].kill().await;
    fs::remove_dir_all(nodes[2].data_dir()).unwrap();
    nodes[2].spawn();
    let exit = nodes[2].exited_or_started().await;
    assert!(exit.is_ok_and(|status| !status.success()), "the node must exit with an error");
    assert!(nodes[2].log().contains("remove the member from the cluster"), "{}", nodes[2].log());
}

async fn read(node: &Node, key: &str) -> Option<String> {
    let response = ok(node.get(&format!("/v1/kv/{key}"))).await;
    response.text().await.ok()
}

/// Returns the index of the leader in `nodes`.
async fn leader(nodes: &[Node]) -> usize {
    let name = leader_name(&nodes[0]).await;
    nodes.iter().position(|node| node.name() == name).expect("the leader is a member")
}
