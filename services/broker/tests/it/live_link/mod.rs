//! The live link between brokers, as NATS clients and operators observe it.

mod client;
mod load;
mod membership;
mod partitions;
mod wire;

use reqwest::Method;
use serde_json::{Value, json};
use testkit::{Link, eventually};

use self::client::Client;
use crate::cluster_fixture::Cluster;

fn settings() -> Value {
    json!({ "nats": { "listen": ["127.0.0.1:0"] } })
}

/// Starts `count` brokers behind relays, and waits until each is linked with all others.
async fn start(count: usize) -> Cluster {
    let cluster = Cluster::start_behind_relays(count, &settings()).await;
    until_all_linked(&cluster).await;
    cluster
}

/// Changes the state of all connections between the brokers.
fn set_network(cluster: &Cluster, link: Link) {
    for node in &cluster.nodes {
        node.set_peer_traffic(link);
    }
}

/// Returns the values of all series of a metric.
async fn series(cluster: &Cluster, node: usize, metric: &str) -> Vec<f64> {
    let response = cluster.request(node, Method::GET, "/metrics").send().await.unwrap();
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
