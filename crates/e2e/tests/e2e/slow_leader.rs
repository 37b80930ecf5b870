//! A broker whose followers commit a message before it has synced that message itself. Freezing a
//! file system requires root.

use std::time::Duration;

use e2e::HangingDisk;
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use testkit::eventually;

use crate::node::{Node, ok, prepared_trio, started};

/// Time for the reads to reach the leader while its disk is frozen. They must also be correct if they
/// arrive later.
const THAW_DELAY: Duration = Duration::from_millis(500);

async fn json_of(request: RequestBuilder) -> Value {
    ok(request).await.json().await.unwrap()
}

/// Creates queues or topics until `leader` leads one, and returns its path.
async fn create_led_by(leader: &Node, kind: &str, prefix: &str) -> String {
    for number in 0..20 {
        let name = format!("{prefix}-{number}");
        let path = format!("/v1/{kind}s/{name}");
        ok(leader.put(&path).json(&json!({}))).await;
        let group = eventually("the group has its preferred leader", async || {
            let view = json_of(leader.get("/v1/cluster/groups")).await;
            let group = view["groups"].as_array()?.iter().find(|group| group[kind] == name)?;
            (group["leader"] == group["preferred"]).then(|| group.clone())
        })
        .await;
        if group["leader"] == leader.name() {
            return path;
        }
    }
    panic!("{} leads no {kind}", leader.name());
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_returns_messages_that_follower_has_acknowledged() {
    let nodes = prepared_trio("broker", "election_ms = 4000", "");
    let Some(disk) = HangingDisk::mount(&nodes[2].data_dir()) else { return };
    let [follower, _other, leader] = started(nodes).await;
    // Rebound so that the disk thaws first: a process that waits for it cannot be killed.
    let disk = disk;
    let consumed = create_led_by(&leader, "queue", "consumed").await;
    let inspected = create_led_by(&leader, "queue", "inspected").await;
    let topic = create_led_by(&leader, "topic", "topic").await;
    let subscription = format!("{topic}/subscriptions/s");
    ok(follower.put(&subscription).json(&json!({}))).await;
    for path in [&consumed, &inspected, &subscription] {
        ok(follower.get(path)).await;
    }

    assert!(disk.freeze());
    for path in [&consumed, &inspected, &topic] {
        let send = follower.post(&format!("{path}/messages")).header("idempotency-key", "k");
        ok(send.json(&"stored")).await;
    }
    let thaw = async {
        tokio::time::sleep(THAW_DELAY).await;
        disk.thaw();
    };
    let (received, pulled, peeked, queue, ()) = tokio::join!(
        json_of(follower.post(&format!("{consumed}/receive")).json(&json!({}))),
        json_of(follower.post(&format!("{subscription}/pull")).json(&json!({}))),
        json_of(follower.get(&format!("{inspected}/peek"))),
        json_of(follower.get(&inspected)),
        thaw,
    );
    let data = [received, pulled, peeked].map(|reply| reply["messages"][0]["data"].clone());
    assert_eq!(data, ["stored"; 3]);
    assert_eq!(queue["stats"]["messages"], 1, "{queue}");
}
