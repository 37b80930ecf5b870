//! A broker that cannot persist or cannot reach the quorum.

use simulator::World;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;

/// Even half of it is far longer than the timeout of the disk probe.
const DISK_STALL: Duration = Duration::from_secs(30);

async fn start(world: &World) -> Cluster {
    let cluster = Cluster::start(world).await;
    for path in ["/v1/queues/q", "/v1/topics/t", "/v1/topics/t/subscriptions/s"] {
        cluster.put(0, path, json!({})).await;
    }
    cluster
}

async fn until_status(cluster: &Cluster, node: usize, path: &str, status: u16) {
    eventually(&format!("{path} returns {status}"), async || {
        cluster.request(node, Method::GET, path).send_once().await.unwrap().status() == status
    })
    .await;
}

/// Opens a stream on `node`, injects `fault`, and expects the stream and all long polls to end.
async fn assert_clients_move(
    cluster: &mut Cluster,
    node: usize,
    fault: impl AsyncFnOnce(&mut Cluster),
) {
    until_status(cluster, node, "/v1/topics/t/subscriptions/s", 200).await;
    let live = cluster
        .request(node, Method::GET, "/v1/topics/t/messages")
        .header("accept", "text/event-stream");
    let stream = eventually("the stream opens", async || {
        let response = live.try_clone().unwrap().send_once().await.unwrap();
        response.error_for_status().map_err(|error| error.to_string())
    })
    .await;
    let wait = json!({ "wait_seconds": 60 }).to_string();
    let polls = [
        cluster.request(node, Method::POST, "/v1/queues/q/receive").body(wait.clone()),
        cluster.request(node, Method::POST, "/v1/topics/t/subscriptions/s/pull").body(wait),
        cluster.request(node, Method::GET, "/v1/topics/t/messages?wait_seconds=60"),
    ];
    let (polls, ()) = tokio::join!(join_all(polls.map(|poll| poll.send_once())), fault(cluster));
    for response in polls.into_iter().map(Result::unwrap) {
        assert_eq!(response.status(), 503, "{}", response.url());
    }
    assert!(stream.text().await.unwrap().contains("reconnect"));
    assert_eq!(live.send_once().await.unwrap().status(), 503);
}

#[test]
fn idle_leader_with_broken_disk_is_replaced_and_rejoins() {
    simulator::test(async |world| {
        let mut cluster = start(&world).await;
        let old = cluster.leader_of(0, "q").await;
        let other = (old + 1) % 3;
        assert_clients_move(&mut cluster, old, async |cluster| {
            cluster.nodes[old].machine().set_disk_delay(Some(DISK_STALL));
        })
        .await;
        until_status(&cluster, old, "/readyz/disk", 503).await;
        let has_moved = |group: &Value| {
            group["leader"].as_str().is_some_and(|leader| leader != cluster.nodes[old].name)
        };
        let all_moved = |view: &Value| view["groups"].as_array().unwrap().iter().all(has_moved);
        cluster.until(other, "/v1/cluster/groups", all_moved).await;
        cluster.send_retrying(other, "/v1/queues/q/messages", "x").await;

        cluster.nodes[old].machine().set_disk_delay(None);
        until_status(&cluster, old, "/readyz", 200).await;
        cluster.send_retrying(old, "/v1/queues/q/messages", "y").await;
        cluster.stop().await;
    });
}

#[test]
fn broker_without_quorum_ends_streams_and_long_polls() {
    simulator::test(async |world| {
        let mut cluster = start(&world).await;
        assert_clients_move(&mut cluster, 0, async |cluster| {
            cluster.nodes[1].kill().await;
            cluster.nodes[2].kill().await;
        })
        .await;
        until_status(&cluster, 0, "/readyz/quorum", 503).await;
        cluster.stop().await;
    });
}
