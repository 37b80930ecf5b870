//! Copies of a partition that outlast several snapshots while the topic is written.

use std::time::Duration;

use broker::Config;
use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::{Cluster, all_up};
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};

const MIB: u64 = 1 << 20;
const MESSAGES: &str = "/v1/topics/t/messages";
/// Messages of 1 MiB after which the leader has taken two more snapshots.
const TWO_SNAPSHOTS: u64 = 34;
/// Keeps the writes at 4 MiB/s, well below the default limit of a copy.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);

fn slow_copies(config: &mut Config) {
    config.cluster.move_mib_per_second = 1;
}

/// Publishes messages of 1 MiB that start with their offset.
#[derive(Default)]
struct Publisher {
    published: u64,
}

impl Publisher {
    async fn publish(&mut self, cluster: &Cluster, node: usize, count: u64) {
        for _ in 0..count {
            let request = cluster
                .request(node, Method::POST, MESSAGES)
                .header("x-dedup-id", self.published)
                .body(body(self.published));
            send_idempotent(request).await;
            self.published += 1;
        }
    }
}

fn body(offset: u64) -> String {
    let mut body = format!("{offset} ");
    body.push_str(&"x".repeat(MIB as usize - body.len()));
    body
}

/// Returns the bytes that a broker has written to its log since it started.
async fn written_bytes(cluster: &Cluster, node: usize) -> u64 {
    let response = cluster.request(node, Method::GET, "/metrics").send_once().await.unwrap();
    let metrics = response.text().await.unwrap();
    let value = metrics.lines().find_map(|line| line.strip_prefix("storage_written_bytes_total "));
    value.unwrap().parse::<f64>().unwrap() as u64
}

/// Lets the throttled copy to `receiver` outlast snapshots, a restart of the leader and a restart of
/// the receiver, which then has the default limit. Returns the bytes that it wrote before that.
async fn disrupt_copy(
    cluster: &mut Cluster,
    publisher: &mut Publisher,
    leader: usize,
    receiver: usize,
) -> u64 {
    eventually("the copy has started", async || written_bytes(cluster, receiver).await > 2 * MIB)
        .await;
    publisher.publish(cluster, leader, TWO_SNAPSHOTS).await;
    cluster.nodes[leader].kill().await;
    cluster.nodes[leader].start().await;
    publisher.publish(cluster, leader, 2).await;
    let written = written_bytes(cluster, receiver).await;
    cluster.nodes[receiver].kill().await;
    cluster.nodes[receiver].configure = |_| ();
    cluster.nodes[receiver].start().await;
    written
}

/// Asserts that `receiver` stores every message, and has written each of them about once.
async fn assert_copied_once(cluster: &Cluster, receiver: usize, messages: u64, earlier: u64) {
    let transfer = json!({ "topic": "t", "partition": 0, "to": cluster.nodes[receiver].name });
    eventually("the receiver leads the partition", async || {
        let request = cluster.request(receiver, Method::POST, "/v1/cluster/transfer");
        request.json(&transfer).send_once().await.unwrap().status().is_success()
    })
    .await;
    for offset in (0..messages).step_by(7) {
        let page = cluster.get(receiver, &format!("{MESSAGES}?from={offset}&limit=1")).await;
        assert!(page["messages"][0]["data"] == body(offset).as_str(), "offset {offset}");
    }
    let written = earlier + written_bytes(cluster, receiver).await;
    let stored = messages * MIB;
    assert!(written <= stored + stored / 20, "wrote {written} bytes for {stored}");
}

#[test]
fn returning_broker_catches_up_under_writes_and_copies_each_message_once() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        let leader = cluster.leader_of_topic(0, "t").await;
        let receiver = (leader + 1) % 3;
        cluster.nodes[receiver].kill().await;
        let mut publisher = Publisher::default();
        publisher.publish(&cluster, leader, TWO_SNAPSHOTS + 2).await;
        cluster.nodes[receiver].configure = slow_copies;
        cluster.nodes[receiver].start().await;

        let written = disrupt_copy(&mut cluster, &mut publisher, leader, receiver).await;
        eventually("the broker has caught up", async || {
            publisher.publish(&cluster, leader, 1).await;
            tokio::time::sleep(PUBLISH_INTERVAL).await;
            let readiness = cluster.request(receiver, Method::GET, "/readyz").send_once().await;
            readiness.unwrap().status().is_success()
        })
        .await;
        assert_copied_once(&cluster, receiver, publisher.published, written).await;
        cluster.stop().await;
    });
}

#[test]
fn drain_ends_under_writes_and_copies_each_message_once() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        let leader = cluster.leader_of_topic(0, "t").await;
        let mut publisher = Publisher::default();
        publisher.publish(&cluster, leader, TWO_SNAPSHOTS + 2).await;
        cluster.join_with(slow_copies).await;
        cluster.until(leader, "/v1/cluster", |view| all_up(view, 4)).await;
        let receiver = 3;
        let drained = cluster.nodes[(leader + 1) % 3].name.clone();
        cluster.post(leader, &format!("/v1/cluster/members/{drained}/drain"), json!({})).await;

        let written = disrupt_copy(&mut cluster, &mut publisher, leader, receiver).await;
        let is_drained =
            |broker: &Value| broker["name"] == drained.as_str() && broker["replicas"] == 0;
        eventually("the drain has ended", async || {
            publisher.publish(&cluster, leader, 1).await;
            tokio::time::sleep(PUBLISH_INTERVAL).await;
            let view = cluster.get(leader, "/v1/cluster").await;
            view["moving"] == 0 && view["brokers"].as_array().unwrap().iter().any(is_drained)
        })
        .await;
        assert_copied_once(&cluster, receiver, publisher.published, written).await;
        cluster.stop().await;
    });
}

#[test]
fn move_resumes_after_its_receiver_was_down_for_more_than_ten_minutes() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        let leader = cluster.leader_of_topic(0, "t").await;
        let mut publisher = Publisher::default();
        publisher.publish(&cluster, leader, TWO_SNAPSHOTS + 2).await;
        cluster.join_with(slow_copies).await;
        cluster.until(leader, "/v1/cluster", |view| all_up(view, 4)).await;
        let receiver = 3;
        let drained = cluster.nodes[(leader + 1) % 3].name.clone();
        cluster.post(leader, &format!("/v1/cluster/members/{drained}/drain"), json!({})).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        let written = written_bytes(&cluster, receiver).await;
        assert!(written > 10 * MIB, "the receiver has copied only {written} bytes");

        cluster.nodes[receiver].kill().await;
        for _ in 0..22 {
            publisher.publish(&cluster, leader, 1).await;
            tokio::time::sleep(Duration::from_secs(30)).await;
            assert_eq!(cluster.get(leader, "/v1/cluster").await["moving"], 1);
        }
        cluster.nodes[receiver].configure = |_| ();
        cluster.nodes[receiver].start().await;
        eventually("the move has ended", async || {
            publisher.publish(&cluster, leader, 1).await;
            tokio::time::sleep(PUBLISH_INTERVAL).await;
            cluster.get(leader, "/v1/cluster").await["moving"] == 0
        })
        .await;
        assert_copied_once(&cluster, receiver, publisher.published, written).await;
        cluster.stop().await;
    });
}
