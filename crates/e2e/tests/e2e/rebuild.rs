//! Automatic rebuild after disk corruption. One of three nodes restarts with flipped bits, reports
//! them, stops using the corrupt data and is rebuilt from its peers. The cluster then survives the
//! loss of another node.

use std::collections::BTreeMap;
use std::time::Duration;

use e2e::{flip, segments, snapshots};
use serde_json::{Value, json};
use sim::{Rng, costly_seeds};
use testkit::{TIMEOUT, eventually};
use tokio::time::{Instant, sleep, timeout};

use crate::corruption::until_confirmed;
use crate::node::{LONG_ELECTION_TIMEOUT, Node, leader_name, ok, trio, trio_of};

/// Generous, because a replica is re-created on the same broker only one minute after the corrupt
/// one was removed.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(240);

const MESSAGES: usize = 40;
/// Enough large messages for a second segment and a snapshot.
const LARGE: usize = 70;
const LARGE_BYTES: usize = 1_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_coordinator_is_rebuilt_from_peers() {
    for seed in costly_seeds(3) {
        let mut rng = Rng::new(seed);
        let mut nodes = trio().await;
        for number in 0..MESSAGES {
            ok(nodes[0].put(&format!("/v1/kv/key-{number}")).body(format!("{number}"))).await;
        }
        let leader = leader_name(&nodes[0]).await;
        let leader =
            nodes.iter().position(|node| node.name() == leader).expect("the leader is a member");
        let victim = if rng.chance(1, 2) { leader } else { (leader + 1) % 3 };
        // After a linearizable read, the node has every write.
        ok(nodes[victim].get("/v1/kv/key-0")).await;
        let newest = segments(&nodes[victim].data_dir()).pop().expect("the node has a WAL segment");
        until_confirmed(&newest).await;
        nodes[victim].kill().await;
        let at = flip(&newest, |written| written / 4 + rng.index(written / 2));
        println!("seed {seed}: byte {at} on {}, {leader} led", nodes[victim].name());
        nodes[victim].restart().await;

        let is_voter = async |node: &Node, name: &str| {
            let cluster: Value = ok(node.get("/v1/cluster")).await.json().await.unwrap();
            let members = cluster["members"].as_array().unwrap();
            members.iter().any(|member| {
                member["name"] == name
                    && ["leader", "follower"].iter().any(|r| member["role"] == *r)
            })
        };
        let name = nodes[victim].name().to_owned();
        for node in &nodes {
            // Without the read, the member list might be older than the demotion.
            ok(node.get("/v1/kv/key-0")).await;
            eventually("the node is a voter again", || is_voter(node, &name)).await;
        }
        nodes[(victim + 1) % 3].kill().await;
        for node in [victim, (victim + 2) % 3] {
            for number in 0..MESSAGES {
                let path = format!("/v1/kv/key-{number}");
                eventually("the node serves the key", || async {
                    let response = nodes[node].get(&path).send().await.unwrap();
                    response.status() == 200 && response.text().await.unwrap() == number.to_string()
                })
                .await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_broker_is_rebuilt_from_peers() {
    for seed in costly_seeds(1) {
        let mut rng = Rng::new(seed);
        let mut brokers =
            trio_of("broker", &format!("{LONG_ELECTION_TIMEOUT}settle_seconds = 0")).await;
        let large = fill(&brokers).await;

        let victim = rng.index(3);
        let distance = rng.range(1..3) as usize;
        let gone = (victim + distance) % 3;
        let third = (victim + 3 - distance) % 3;
        let dir = brokers[victim].data_dir();
        eventually("the broker has two segments and a snapshot", async || {
            segments(&dir).len() > 1 && !snapshots(&dir).is_empty()
        })
        .await;
        until_confirmed(&segments(&dir).pop().expect("there are segments")).await;
        brokers[victim].kill().await;
        corrupt(&brokers[victim], &mut rng);
        // Poll from the start, because the report ends when the corrupt replicas are removed.
        brokers[victim].spawn();
        eventually("the broker reports the corruption", || async {
            let Ok(readiness) = brokers[victim].get("/readyz?verbose").send().await else {
                return false;
            };
            readiness.status() == 503 && readiness.text().await.unwrap().contains("is corrupt")
        })
        .await;
        // The corrupt broker forwards reads to its peers.
        check_topic(&brokers[victim]).await;
        // The broker becomes ready once it knows that its corrupt replicas have been removed.
        brokers[victim].ready().await;
        let rebuilt = async {
            while !hosts_all_groups(&brokers[victim]).await {
                sleep(Duration::from_millis(500)).await;
            }
        };
        let rebuilt = timeout(REBUILD_TIMEOUT, rebuilt).await;
        assert!(rebuilt.is_ok(), "{} is not rebuilt", brokers[victim].name());

        brokers[gone].kill().await;
        for broker in [victim, third] {
            check_topic(&brokers[broker]).await;
        }
        let mut messages = receive_all(&brokers[victim], "jobs", MESSAGES).await;
        messages.sort();
        assert_eq!(messages, (0..MESSAGES).map(|n| format!("job {n:02}")).collect::<Vec<_>>());
        let mut bodies = receive_all(&brokers[third], "large", LARGE).await;
        bodies.sort();
        assert!(bodies == large, "a large message is lost or changed");
    }
}

/// Fills a queue and a topic with small messages, and a second queue with large ones. Returns the
/// large ones.
async fn fill(brokers: &[Node; 3]) -> Vec<String> {
    eventually("all brokers know each other", || async {
        let cluster: Value = ok(brokers[0].get("/v1/cluster")).await.json().await.unwrap();
        cluster["brokers"].as_array().unwrap().iter().filter(|one| one["up"] == true).count() == 3
    })
    .await;
    for queue in ["jobs", "large"] {
        ok(brokers[0].put(&format!("/v1/queues/{queue}")).json(&json!({}))).await;
    }
    ok(brokers[1].put("/v1/topics/log").json(&json!({ "partitions": 2 }))).await;
    let mut large = Vec::new();
    for number in 0..LARGE {
        let body = format!("{number:02}").repeat(LARGE_BYTES / 2);
        let send = brokers[number % 3].post("/v1/queues/large/messages");
        ok(send.header("idempotency-key", number).body(body.clone())).await;
        large.push(body);
    }
    for number in 0..MESSAGES {
        let broker = &brokers[number % 3];
        let job = broker.post("/v1/queues/jobs/messages").header("idempotency-key", number);
        ok(job.body(format!("job {number:02}"))).await;
        let event = broker.post("/v1/topics/log/messages").header("x-key", number.to_string());
        ok(event.header("idempotency-key", number).body(format!("event {number:02}"))).await;
    }
    large
}

/// Flips bits in the middle of the oldest segment, in the newest one, in one of the two checkpoints
/// at its head, and in a snapshot.
fn corrupt(broker: &Node, rng: &mut Rng) {
    let logs = segments(&broker.data_dir());
    let files = snapshots(&broker.data_dir());
    let oldest = &logs[0];
    let newest = &logs[logs.len() - 1];
    assert!(oldest != newest && !files.is_empty(), "too few segments or snapshots to corrupt");
    let snapshot = rng.pick(&files).expect("a snapshot exists");
    let flips = [
        (oldest, flip(oldest, |written| written / 4 + rng.index(written / 2))),
        (newest, flip(newest, |written| written / 4 + rng.index(written / 2))),
        (newest, flip(newest, |_| 1024 + 40)),
        (snapshot, flip(snapshot, |written| rng.index(written))),
    ];
    println!("{}: {flips:?}", broker.name());
}

/// Returns `true` if every group has three replicas, one of them on `broker`, and no reassignment
/// is in progress.
async fn hosts_all_groups(broker: &Node) -> bool {
    let name = broker.name();
    let Ok(response) = broker.get("/v1/cluster/groups").send().await else { return false };
    let groups: Value = response.json().await.unwrap_or_default();
    let Some(groups) = groups["groups"].as_array() else { return false };
    let is_complete = |group: &Value| {
        let replicas = group["replicas"].as_array().unwrap();
        replicas.len() == 3 && replicas.iter().any(|one| one == name) && group["moving"].is_null()
    };
    !groups.is_empty() && groups.iter().all(is_complete)
}

/// Asserts that the topic contains every published message once and unchanged.
async fn check_topic(broker: &Node) {
    let mut all = Vec::new();
    for partition in 0..2 {
        let path = format!("/v1/topics/log/messages?partition={partition}&from=earliest&limit=100");
        let read: Value = ok(broker.get(&path)).await.json().await.unwrap();
        let messages = read["messages"].as_array().unwrap().iter();
        all.extend(messages.map(|message| message["data"].as_str().unwrap().to_owned()));
    }
    all.sort();
    let expected: Vec<_> = (0..MESSAGES).map(|number| format!("event {number:02}")).collect();
    assert_eq!(all, expected, "{}", broker.name());
}

/// Receives and acks messages until `count` have arrived and the queue is empty. Ignores
/// redeliveries, which a leader change can cause.
async fn receive_all(broker: &Node, queue: &str, count: usize) -> Vec<String> {
    let mut all = BTreeMap::new();
    let mut progressed = Instant::now();
    loop {
        let receive = broker.post(&format!("/v1/queues/{queue}/receive"));
        let batch = ok(receive.json(&json!({ "max": 5, "wait_seconds": 1 }))).await;
        let batch: Value = batch.json().await.unwrap();
        let messages = batch["messages"].as_array().unwrap();
        if messages.is_empty() {
            if all.len() >= count {
                return all.into_values().collect();
            }
            assert!(progressed.elapsed() < TIMEOUT, "received {} of {count}", all.len());
            continue;
        }
        progressed = Instant::now();
        all.extend(
            messages
                .iter()
                .map(|one| (one["id"].to_string(), one["data"].as_str().unwrap().to_owned())),
        );
        let ids: Vec<_> = messages.iter().map(|one| &one["ack_id"]).collect();
        let ack = broker.post(&format!("/v1/queues/{queue}/ack"));
        let settled = ok(ack.json(&json!({ "ack_ids": ids }))).await;
        let settled: Value = settled.json().await.unwrap();
        let mut results = settled["results"].as_array().unwrap().iter();
        assert!(results.all(|one| one["result"] == "ok" || one["result"] == "late"), "{settled}");
    }
}
