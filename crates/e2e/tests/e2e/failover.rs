//! Replicas that change their primary by themselves: with our coordinator, and with an etcd in its
//! place. Needs the binary `etcd` for the latter, and says so when it is skipped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use reqwest::header::DATE;
use serde_json::Value;
use testkit::{Server, Signal, eventually};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::load::Load;
use crate::node::{Node, ok, replicas};

/// How often the primary is killed.
const KILLS: usize = 5;
/// Writes to a primary while it is paused.
const WRITERS: usize = 32;

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_primary_is_replaced_and_comes_back_as_a_replica() {
    let coordinator = Node::start("coordinator").await;
    killed_again_and_again(&coordinator.url("")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_primary_is_replaced_with_an_etcd_as_well() {
    if let Some(etcd) = Server::etcd().await {
        killed_again_and_again(&etcd.url()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_was_paused_acknowledges_nothing_that_its_successor_does_not_have() {
    let coordinator = Node::start("coordinator").await;
    paused(&coordinator.url("")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_primary_is_no_danger_with_an_etcd_either() {
    if let Some(etcd) = Server::etcd().await {
        paused(&etcd.url()).await;
    }
}

async fn group(coordinator: &str) -> [Node; 3] {
    replicas(&format!("failover = \"lease\"\ncoordinator = [{coordinator:?}]")).await
}

/// Waits until a node is the primary and holds the lease, and returns its index.
async fn primary(nodes: &[Node]) -> usize {
    eventually("a primary holds the lease", async || {
        for (number, node) in nodes.iter().enumerate() {
            let Ok(response) = node.get("/v1/replication").send().await else { continue };
            let status: Value = response.json().await.unwrap_or_default();
            if status["role"] == "primary" && status["lease"]["certain_ms"].is_number() {
                return Some(number);
            }
        }
        None
    })
    .await
}

async fn killed_again_and_again(coordinator: &str) {
    let mut nodes = group(coordinator).await;
    let (client, urls) = (nodes[0].client().clone(), [0, 1, 2].map(|node| nodes[node].url("")));
    let load = Load::start(move |number| {
        client.put(format!("{}/v1/kv/load/{number}", urls[number as usize % 3])).body("x")
    });
    let mut times = Vec::new();
    for round in 0..KILLS {
        let old = primary(&nodes).await;
        load.progress(20).await;
        nodes[old].kill().await;
        let killed = Instant::now();
        let other = &nodes[(old + 1) % 3];
        // It waits for the next primary by itself, up to its own limit.
        eventually("a write is accepted", || {
            let put = other.put(&format!("/v1/kv/round/{round}")).body("x");
            async { put.send().await.is_ok_and(|answer| answer.status().is_success()) }
        })
        .await;
        times.push(killed.elapsed());
        nodes[old].restart().await;
        let status: Value = ok(nodes[old].get("/v1/replication")).await.json().await.unwrap();
        assert_eq!(status["role"], "replica", "{status}");
    }
    times.sort_unstable();
    println!(
        "primary killed {KILLS} times: the next write was accepted after {:?} (median), {:?} at most",
        times[KILLS / 2],
        times[KILLS - 1]
    );
    let leader = &nodes[primary(&nodes).await];
    for number in load.finish().await {
        ok(leader.get(&format!("/v1/kv/load/{number}?consistency=strong"))).await;
    }
}

async fn paused(coordinator: &str) {
    let nodes = group(coordinator).await;
    let old = primary(&nodes).await;
    let (resumed, stop) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let answered = Arc::new(AtomicU64::new(0));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let (client, url) = (nodes[old].client().clone(), nodes[old].url("/v1/kv"));
        let (resumed, stop) = (Arc::clone(&resumed), Arc::clone(&stop));
        let answered = Arc::clone(&answered);
        writers.spawn(async move {
            let (mut late, mut before) = (Vec::new(), None);
            for number in 0.. {
                let key = format!("{writer}/{number}");
                // The level that no other member has a say in.
                let put = client.put(format!("{url}/{key}?ack=async")).body("x").send().await;
                answered.fetch_add(1, Ordering::Relaxed);
                let answer = put.ok().filter(|answer| answer.status().is_success());
                let made = answer.and_then(|answer| answer.headers().get(DATE).cloned());
                if !resumed.load(Ordering::Relaxed) {
                    before = made;
                } else if made.is_some() && made != before {
                    // One that was made in the second of the pause has only been on its way.
                    late.push(key);
                }
                if stop.load(Ordering::Relaxed) {
                    break;
                }
            }
            late
        });
    }
    let answers = async |more: u64| {
        let goal = answered.load(Ordering::Relaxed) + more;
        eventually("more answers", || async { goal <= answered.load(Ordering::Relaxed) }).await;
    };
    answers(500).await;
    nodes[old].signal(Signal::STOP);
    let stopped = Instant::now();
    let others: Vec<&Node> = nodes.iter().filter(|node| node.name() != nodes[old].name()).collect();
    eventually("a write is accepted", || {
        let put = others[0].put("/v1/kv/after").body("x");
        async { put.send().await.is_ok_and(|answer| answer.status().is_success()) }
    })
    .await;
    println!("primary paused: the next write was accepted after {:?}", stopped.elapsed());
    // What it had answered before has long been read. From here on every answer counts.
    resumed.store(true, Ordering::Relaxed);
    nodes[old].signal(Signal::CONT);
    answers(500).await;
    eventually("it follows", || async {
        let status = ok(nodes[old].get("/v1/replication")).await;
        status.json::<Value>().await.is_ok_and(|status| status["role"] == "replica")
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    let late: Vec<String> = writers.join_all().await.into_iter().flatten().collect();
    println!("{} writes were acknowledged by it or through it afterwards", late.len());
    for key in late {
        ok(others[0].get(&format!("/v1/kv/{key}?consistency=strong"))).await;
    }
}
