//! Lease failover of the replica service, with Quartet's coordinator and with etcd. The etcd tests
//! are skipped with a message if the `etcd` binary is missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use reqwest::header::DATE;
use serde_json::Value;
use testkit::{Server, Signal, eventually};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::load::Load;
use crate::node::{Node, ok, replicas};

/// Number of times that the primary is killed.
const KILLS: usize = 5;
/// Concurrent writers to the primary that is paused.
const WRITERS: usize = 32;

#[tokio::test(flavor = "multi_thread")]
async fn killed_primary_is_replaced_and_rejoins_as_replica() {
    let coordinator = Node::start("coordinator").await;
    kill_primary_repeatedly(&coordinator.url("")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_primary_is_replaced_with_etcd() {
    if let Some(etcd) = Server::etcd().await {
        kill_primary_repeatedly(&etcd.url()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_primary_acknowledges_no_write_that_successor_lacks() {
    let coordinator = Node::start("coordinator").await;
    pause_primary(&coordinator.url("")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_primary_loses_no_acknowledged_write_with_etcd() {
    if let Some(etcd) = Server::etcd().await {
        pause_primary(&etcd.url()).await;
    }
}

async fn group(coordinator: &str) -> [Node; 3] {
    // With the default TTL, a stall causes a failover, which may lose asynchronous writes.
    let lease = "failover = \"lease\"\nlease_ttl_seconds = 6";
    replicas(&format!("{lease}\ncoordinator = [{coordinator:?}]")).await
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

async fn kill_primary_repeatedly(coordinator: &str) {
    let mut nodes = group(coordinator).await;
    let client = nodes[0].client().clone();
    let urls = [0, 1, 2].map(|node| nodes[node].url(""));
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
        // The node holds the write until there is a new primary or its own timeout expires.
        eventually("a write is accepted", || {
            let put = other.put(&format!("/v1/kv/round/{round}")).body("x");
            async { put.send().await.is_ok_and(|response| response.status().is_success()) }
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

async fn pause_primary(coordinator: &str) {
    let nodes = group(coordinator).await;
    let old = primary(&nodes).await;
    let resumed = Arc::new(AtomicBool::new(false));
    let stop = Arc::new(AtomicBool::new(false));
    let completed = Arc::new(AtomicU64::new(0));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let client = nodes[old].client().clone();
        let url = nodes[old].url("/v1/kv");
        let resumed = Arc::clone(&resumed);
        let stop = Arc::clone(&stop);
        let completed = Arc::clone(&completed);
        writers.spawn(async move {
            let mut late = Vec::new();
            let mut before = None;
            for number in 0.. {
                let key = format!("{writer}/{number}");
                // `async` is the level at which the primary acknowledges without any other member.
                let put = client.put(format!("{url}/{key}?ack=async")).body("x").send().await;
                completed.fetch_add(1, Ordering::Relaxed);
                let response = put.ok().filter(|response| response.status().is_success());
                let date = response.and_then(|response| response.headers().get(DATE).cloned());
                if !resumed.load(Ordering::Relaxed) {
                    before = date;
                } else if date.is_some() && date != before {
                    // A response dated in the second of the pause was merely in flight, and does
                    // not count.
                    late.push(key);
                }
                if stop.load(Ordering::Relaxed) {
                    break;
                }
            }
            late
        });
    }
    let await_responses = async |more: u64| {
        let goal = completed.load(Ordering::Relaxed) + more;
        eventually("more responses arrive", || async { goal <= completed.load(Ordering::Relaxed) })
            .await;
    };
    await_responses(500).await;
    nodes[old].signal(Signal::STOP);
    let stopped = Instant::now();
    let others: Vec<&Node> = nodes.iter().filter(|node| node.name() != nodes[old].name()).collect();
    eventually("a write is accepted", || {
        let put = others[0].put("/v1/kv/after").body("x");
        async { put.send().await.is_ok_and(|response| response.status().is_success()) }
    })
    .await;
    println!("primary paused: the next write was accepted after {:?}", stopped.elapsed());
    // Responses from before the pause have been read by now, so every further one counts.
    resumed.store(true, Ordering::Relaxed);
    nodes[old].signal(Signal::CONT);
    await_responses(500).await;
    eventually("the old primary is a replica", || async {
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
