//! Two brokers cannot reach each other, and both reach the third.

use std::time::Duration;

use serde_json::{Value, json};
use simulator::{Link, World};
use tokio::time::{Instant, sleep};

use crate::cluster_fixture::Cluster;

/// The simulated time after which all brokers serve all queues again.
const RECOVERY: Duration = Duration::from_secs(10);

/// Starts three brokers. The first leads the queue `jobs`, and the second leads its dead-letter queue.
async fn start_with_queues(world: &World) -> Cluster {
    let cluster = Cluster::start(world).await;
    cluster.put(0, "/v1/queues/dead", json!({})).await;
    cluster.put(0, "/v1/queues/jobs", json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
    for (node, queue) in ["jobs", "dead"].into_iter().enumerate() {
        cluster.leader_of(0, queue).await;
        let transfer = json!({ "queue": queue, "to": cluster.nodes[node].name });
        cluster.post(0, "/v1/cluster/transfer", transfer).await;
        cluster.until(0, "/v1/cluster/groups", |view| leads(&cluster, node, queue, view)).await;
    }
    cluster
}

fn group<'a>(view: &'a Value, queue: &str) -> &'a Value {
    view["groups"].as_array().unwrap().iter().find(|group| group["queue"] == queue).unwrap()
}

fn leads(cluster: &Cluster, node: usize, queue: &str, view: &Value) -> bool {
    group(view, queue)["leader"] == cluster.nodes[node].name.as_str()
}

fn set_link(world: &World, cluster: &Cluster, link: Link) {
    let second = std::slice::from_ref(cluster.nodes[1].machine());
    world.set_links(cluster.nodes[0].machine(), second, link);
}

async fn receive(cluster: &Cluster, node: usize, queue: &str) -> Value {
    let path = format!("/v1/queues/{queue}/receive");
    cluster.post(node, &path, json!({ "wait_seconds": 1 })).await["messages"][0].take()
}

#[test]
fn every_broker_moves_dead_letters_across_a_broken_link() {
    simulator::test(async |world| {
        let cluster = start_with_queues(&world).await;
        set_link(&world, &cluster, Link::CUT);
        sleep(RECOVERY).await;
        let start = Instant::now();
        for node in 0..3 {
            let body = format!("through broker {node}");
            assert_eq!(cluster.send(node, "/v1/queues/jobs/messages", &body).await.status(), 201);
            let job = receive(&cluster, node, "jobs").await;
            cluster.post(node, "/v1/queues/jobs/nack", json!({ "ack_ids": [job["ack_id"]] })).await;
            let dead = receive(&cluster, node, "dead").await;
            assert_eq!(dead["data"], body);
            cluster.post(node, "/v1/queues/dead/ack", json!({ "ack_ids": [dead["ack_id"]] })).await;
        }
        assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());

        cluster.until_ready(0, "cannot reach `b2`, although other brokers can").await;

        // The preferred leaders do not take the queues back while the link is broken.
        let before = cluster.get(2, "/v1/cluster/groups").await;
        sleep(Duration::from_secs(40)).await;
        let after = cluster.get(2, "/v1/cluster/groups").await;
        for queue in ["jobs", "dead"] {
            assert!(leads(&cluster, 2, queue, &after), "{after}");
            assert_eq!(group(&after, queue)["term"], group(&before, queue)["term"]);
        }
        set_link(&world, &cluster, Link::LAN);
        assert_eq!(cluster.leader_of(2, "jobs").await, 0);
        assert_eq!(cluster.leader_of(2, "dead").await, 1);
        cluster.stop().await;
    });
}

#[test]
fn broker_that_no_peer_reaches_causes_no_transfer() {
    simulator::test(async |world| {
        let mut cluster = start_with_queues(&world).await;
        let before = cluster.get(0, "/v1/cluster/groups").await;
        cluster.nodes[2].machine().pause();
        sleep(RECOVERY).await;
        cluster.nodes[2].machine().resume();
        sleep(RECOVERY).await;
        cluster.nodes[2].kill().await;
        sleep(RECOVERY).await;
        let after = cluster.get(0, "/v1/cluster/groups").await;
        for queue in ["jobs", "dead"] {
            assert_eq!(group(&after, queue)["term"], group(&before, queue)["term"], "{after}");
        }
        cluster.stop().await;
    });
}
