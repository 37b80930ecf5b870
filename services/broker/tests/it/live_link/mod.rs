//! The live link between brokers, as NATS clients and operators observe it.

mod client;
mod load;
mod membership;
mod partitions;
mod wire;

use reqwest::Method;
use serde_json::{Value, json};
use simulator::World;

use self::client::Client;
use crate::cluster_fixture::Cluster;
use crate::cluster_node::Node;
use crate::poll::eventually;
use crate::requests::SendRequest as _;

fn settings() -> Value {
    json!({ "nats": { "listen": ["127.0.0.1:0"] } })
}

/// Starts `count` brokers, and waits until each is linked with all others.
async fn start(world: &World, count: usize) -> Cluster {
    let cluster = Cluster::start_with_settings(world, count, &settings()).await;
    until_all_linked(&cluster).await;
    cluster
}

/// Resets and refuses the connections that other brokers dial to `node`, or accepts them again.
fn set_dials_rejected(node: &Node, is_rejected: bool) {
    node.machine().set_port_rejected(node.peer_listen.port(), is_rejected);
}

/// Like [`set_dials_rejected`], for all brokers.
fn set_all_dials_rejected(cluster: &Cluster, is_rejected: bool) {
    for node in &cluster.nodes {
        set_dials_rejected(node, is_rejected);
    }
}

/// Returns the values of all series of a metric.
async fn series(cluster: &Cluster, node: usize, metric: &str) -> Vec<f64> {
    let response = cluster.request(node, Method::GET, "/metrics").send_once().await.unwrap();
    let text = response.text().await.unwrap();
    let samples = text.lines().filter(|line| line.split(['{', ' ']).next() == Some(metric));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect()
}

/// Returns the sum of a link metric over all peers.
async fn total(cluster: &Cluster, node: usize, suffix: &str) -> usize {
    let metric = format!("messaging_quartet_live_link_{suffix}");
    series(cluster, node, &metric).await.iter().sum::<f64>() as usize
}

async fn until_total(cluster: &Cluster, node: usize, suffix: &str, expected: usize) {
    eventually(&format!("{suffix} is {expected} on broker {node}"), async || {
        let actual = total(cluster, node, suffix).await;
        if actual == expected { Ok(()) } else { Err(actual) }
    })
    .await;
}

/// Waits until each running broker has the interest of all other running brokers.
async fn until_all_linked(cluster: &Cluster) {
    let nodes = 0..cluster.nodes.len();
    let running: Vec<_> = nodes.filter(|node| cluster.nodes[*node].is_running()).collect();
    for node in &running {
        until_total(cluster, *node, "connected", running.len() - 1).await;
    }
}

/// Waits until a request from `requester` reaches `responder`, which has subscribed to `subject`, and
/// checks that the reply returns.
async fn assert_round_trip(requester: &mut Client, responder: &mut Client, subject: &str) {
    eventually("the subject has a responder", async || requester.try_request(subject).await).await;
    responder.answer(subject).await;
    assert_eq!(requester.next().await.payload, b"pong");
}
