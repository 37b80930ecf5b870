//! One of three nodes comes back with flipped bits on its disk. It says so, takes no part with what
//! is damaged, and is rebuilt from the others without help: afterwards another one may go.

use std::time::Duration;

use e2e::{flip, segments, snapshots};
use serde_json::{Value, json};
use sim::{Rng, seeds};
use testkit::eventually;
use tokio::time::{sleep, timeout};

use crate::node::{Node, leader_name, ok, trio, trio_of};

/// A copy is made anew on the same broker a minute after the damaged one is gone.
const REBUILT: Duration = Duration::from_secs(240);
/// After so long without a write, nothing in the log looks like a write that was cut short.
const AT_REST: Duration = Duration::from_millis(500);
const MESSAGES: usize = 40;
/// Enough large ones for a second segment and a snapshot.
const LARGE: usize = 70;
const LARGE_BYTES: usize = 1_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_coordinator_is_rebuilt_from_the_others() {
    for seed in seeds(3) {
        let mut rng = Rng::new(seed);
        let mut nodes = trio().await;
        for number in 0..MESSAGES {
            ok(nodes[0].put(&format!("/v1/kv/key-{number}")).body(format!("{number}"))).await;
        }
        let leader = leader_name(&nodes[0]).await;
        let leader = nodes.iter().position(|node| node.name() == leader).expect("one of them");
        let damaged = if rng.chance(1, 2) { leader } else { (leader + 1) % 3 };
        sleep(AT_REST).await;
        nodes[damaged].kill().await;
        let newest = segments(&nodes[damaged].data_dir()).pop().expect("it has a log");
        let at = flip(&newest, |written| written / 4 + rng.index(written / 2));
        println!("seed {seed}: byte {at} on {}, {leader} led", nodes[damaged].name());
        nodes[damaged].restart().await;

        let is_voter = async |node: &Node, name: &str| {
            let cluster: Value = ok(node.get("/v1/cluster")).await.json().await.unwrap();
            let members = cluster["members"].as_array().unwrap();
            members.iter().any(|member| {
                member["name"] == name
                    && ["leader", "follower"].iter().any(|r| member["role"] == *r)
            })
        };
        let name = nodes[damaged].name().to_owned();
        eventually("it votes again", || is_voter(&nodes[damaged], &name)).await;
        nodes[(damaged + 1) % 3].kill().await;
        for node in [damaged, (damaged + 2) % 3] {
            for number in 0..MESSAGES {
                let path = format!("/v1/kv/key-{number}");
                eventually("it answers", || async {
                    let answer = nodes[node].get(&path).send().await.unwrap();
                    answer.status() == 200 && answer.text().await.unwrap() == number.to_string()
                })
                .await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_broker_is_rebuilt_from_the_others() {
    for seed in seeds(1) {
        let mut rng = Rng::new(seed);
        let mut brokers = trio_of("broker", "settle_seconds = 0").await;
        let large = fill(&brokers).await;
        sleep(AT_REST).await;

        let (damaged, gone) = (rng.index(3), rng.range(1..3) as usize);
        let (gone, third) = ((damaged + gone) % 3, (damaged + 3 - gone) % 3);
        brokers[damaged].kill().await;
        damage(&brokers[damaged], &mut rng);
        brokers[damaged].restart_degraded().await;
        eventually("it says that it is damaged", || async {
            let said = brokers[damaged].get("/readyz?verbose").send().await.unwrap();
            said.status() == 503 && said.text().await.unwrap().contains("is corrupt")
        })
        .await;
        // Asked there, the others answer.
        check_topic(&brokers[damaged]).await;
        // When it is ready, what was damaged has left it, and it knows.
        brokers[damaged].ready().await;
        let rebuilt = async {
            while !has_all(&brokers[damaged]).await {
                sleep(Duration::from_millis(500)).await;
            }
        };
        let rebuilt = timeout(REBUILT, rebuilt).await;
        assert!(rebuilt.is_ok(), "{} is not rebuilt", brokers[damaged].name());

        brokers[gone].kill().await;
        for broker in [damaged, third] {
            check_topic(&brokers[broker]).await;
        }
        let mut messages = take_all(&brokers[damaged], "jobs").await;
        messages.sort();
        assert_eq!(messages, (0..MESSAGES).map(|n| format!("job {n:02}")).collect::<Vec<_>>());
        let mut bodies = take_all(&brokers[third], "large").await;
        bodies.sort();
        assert!(bodies == large, "a large message is lost or changed");
    }
}

/// Messages in a queue and a topic, and large ones in another queue, which are returned.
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
        ok(brokers[number % 3].post("/v1/queues/large/messages").body(body.clone())).await;
        large.push(body);
    }
    for number in 0..MESSAGES {
        let broker = &brokers[number % 3];
        ok(broker.post("/v1/queues/jobs/messages").body(format!("job {number:02}"))).await;
        let event = broker.post("/v1/topics/log/messages").header("x-key", number.to_string());
        ok(event.body(format!("event {number:02}"))).await;
    }
    large
}

/// Flips bits in the middle of the oldest segment, in the newest one, in one of the two checkpoints
/// at its head, and in a snapshot.
fn damage(broker: &Node, rng: &mut Rng) {
    let (logs, files) = (segments(&broker.data_dir()), snapshots(&broker.data_dir()));
    let (oldest, newest) = (&logs[0], &logs[logs.len() - 1]);
    assert!(oldest != newest && !files.is_empty(), "there is not enough to damage");
    let snapshot = rng.pick(&files).expect("there are some");
    let places = [
        (oldest, flip(oldest, |written| written / 4 + rng.index(written / 2))),
        (newest, flip(newest, |written| written / 4 + rng.index(written / 2))),
        (newest, flip(newest, |_| 1024 + 40)),
        (snapshot, flip(snapshot, |written| rng.index(written))),
    ];
    println!("{}: {places:?}", broker.name());
}

/// Whether every group has three copies and none on its way, one of them on this broker.
async fn has_all(broker: &Node) -> bool {
    let name = broker.name();
    let Ok(answer) = broker.get("/v1/cluster/groups").send().await else { return false };
    let groups: Value = answer.json().await.unwrap_or_default();
    let Some(groups) = groups["groups"].as_array() else { return false };
    let is_whole = |group: &Value| {
        let replicas = group["replicas"].as_array().unwrap();
        replicas.len() == 3 && replicas.iter().any(|one| one == name) && group["moving"].is_null()
    };
    !groups.is_empty() && groups.iter().all(is_whole)
}

/// Everything that was published is there, once and unchanged.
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

/// Takes and acknowledges until nothing comes any more.
async fn take_all(broker: &Node, queue: &str) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let receive = broker.post(&format!("/v1/queues/{queue}/receive"));
        let taken = ok(receive.json(&json!({ "max": 5, "wait_seconds": 1 }))).await;
        let taken: Value = taken.json().await.unwrap();
        let messages = taken["messages"].as_array().unwrap();
        if messages.is_empty() {
            return all;
        }
        all.extend(messages.iter().map(|one| one["data"].as_str().unwrap().to_owned()));
        let ids: Vec<_> = messages.iter().map(|one| &one["ack_id"]).collect();
        let ack = broker.post(&format!("/v1/queues/{queue}/ack"));
        let settled = ok(ack.json(&json!({ "ack_ids": ids }))).await;
        let settled: Value = settled.json().await.unwrap();
        assert_eq!(settled["ok"], messages.len(), "{settled}");
    }
}
