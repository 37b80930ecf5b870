//! Leases expire, and never early, while leaders change or restart.

use std::time::Duration;

use serde_json::json;
use testkit::eventually;

use crate::cluster_fixture::{Node, send, status_of, three_nodes};
use crate::server::Server;

/// The time that the only lease has left according to the log, from which a restart continues.
async fn logged_remaining_ms(server: &Server) -> u64 {
    let store = coordinator::backup::read(&server.get("/v1/snapshot").await.body).unwrap();
    store.leases.first_deadline_ms().unwrap() - store.now_ms()
}

#[tokio::test]
async fn lease_expires_across_repeated_restarts() {
    let mut server = Server::start().await;
    let lease = server.post("/v1/leases", json!({ "ttl_seconds": 5 })).await.json();
    let path = format!("/v1/leases/{}", lease["id"].as_str().unwrap());
    for remaining_seconds in [3, 1] {
        server.clock.advance(Duration::from_secs(2));
        eventually("the remaining TTL is logged", async || {
            logged_remaining_ms(&server).await == remaining_seconds * 1000
        })
        .await;
        server.restart().await;
        assert_eq!(server.get(&path).await.json()["remaining_seconds"], remaining_seconds);
    }
    server.clock.advance(Duration::from_secs(1));
    server.until(&path, |response| response.status == 404).await;
}

/// Pauses all `nodes` for three times the TTL of a lease.
async fn assert_lease_outlasts_pause(nodes: &[Node]) {
    let path = format!("/v1/leases/{}", nodes[0].grant(10).await);
    nodes.iter().for_each(|node| node.machine().pause());
    tokio::time::sleep(Duration::from_secs(30)).await;
    nodes.iter().for_each(|node| node.machine().resume());
    nodes[0].put("k").await;
    assert_eq!(status_of(nodes[0].post(&format!("{path}/keepalive"), &json!({}))).await, 200);
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert_eq!(status_of(nodes[0].get(&path)).await, 404);
}

#[test]
fn lease_outlasts_pause_of_single_node_or_whole_cluster() {
    simulator::test(async |world| {
        let mut single = Node::simulated(&world, "single");
        single.start().await;
        assert_lease_outlasts_pause(std::slice::from_ref(&single)).await;
        assert_lease_outlasts_pause(&three_nodes(&world).await).await;
    });
}

#[test]
fn lease_expires_and_watch_survives_repeated_leader_changes() {
    simulator::test(async |world| {
        let nodes = three_nodes(&world).await;
        let watch = nodes[0].get("/v1/watch?key=k");
        let mut watch = crate::stream::StreamReader::open(watch).await;
        let requested = world.now();
        let path = format!("/v1/leases/{}", nodes[0].grant(2).await);
        let mut leaders = ["a", "b", "c"].into_iter().cycle();
        eventually("the lease expires", async || {
            send(nodes[0].post("/v1/cluster/transfer", &json!({ "to": leaders.next() }))).await;
            // The length of a term.
            tokio::time::sleep(Duration::from_millis(300)).await;
            status_of(nodes[0].get(&path)).await == 404
        })
        .await;
        assert!(world.now() - requested >= Duration::from_secs(2), "the lease expired early");
        nodes[0].put("k").await;
        assert_eq!(watch.change().await.name, "put");
    });
}
