//! Links that lose nothing, but have a low bandwidth or a long round trip.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use simulator::{Link, World};
use tokio::time::{Instant, sleep};

use crate::cluster_fixture::{Cluster, all_up};
use crate::requests::{SendRequest as _, send_idempotent};

/// The broker behind the slow link.
const SLOW: usize = 2;

async fn start(world: &World) -> Cluster {
    Cluster::start_with(world, |config| config.broker.max_message_bytes = 4 << 20).await
}

/// Creates the topics `t0`, `t1` and so on, with these preferred leaders.
async fn create_topics(cluster: &Cluster, leaders: &[usize]) {
    for (number, leader) in leaders.iter().enumerate() {
        let topic = format!("t{number}");
        cluster.put(0, &format!("/v1/topics/{topic}"), json!({})).await;
        cluster.leader_of_topic(0, &topic).await;
        let transfer = json!({ "topic": topic, "partition": 0, "to": cluster.nodes[*leader].name });
        cluster.post(0, "/v1/cluster/transfer", transfer).await;
    }
    sleep(Duration::from_secs(1)).await;
}

fn limit_bandwidth(world: &World, cluster: &Cluster, megabits: u64) {
    let others = [0, 1].map(|node| cluster.nodes[node].machine().clone());
    world.set_links(cluster.nodes[SLOW].machine(), &others, Link::megabits(megabits));
}

/// Publishes one message through the first broker, without a retry.
async fn publish(cluster: &Cluster, topic: usize, bytes: usize) {
    let request = cluster.request(0, Method::POST, &format!("/v1/topics/t{topic}/messages"));
    let response = request.body("x".repeat(bytes)).send_once().await.unwrap();
    assert!(response.status().is_success(), "{}", response.text().await.unwrap());
}

/// Returns `field` of every topic's group.
async fn of_topics(cluster: &Cluster, field: &str) -> Vec<Value> {
    let view = cluster.get(0, "/v1/cluster/groups").await;
    let groups = view["groups"].as_array().unwrap().iter();
    groups.filter(|group| group["topic"].is_string()).map(|group| group[field].clone()).collect()
}

/// Returns the sum of a metric's series.
async fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let response = cluster.request(node, Method::GET, "/metrics").send_once().await.unwrap();
    let text = response.text().await.unwrap();
    let series = text.lines().filter(|line| line.starts_with(name));
    let values = series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
    values.reduce(|sum, value| sum + value).unwrap() as u64
}

/// Writes `rounds` messages to each of `topics` much faster than the follower's link carries them.
async fn check_burst(world: &World, megabits: u64, topics: usize, rounds: usize, bytes: usize) {
    let cluster = Cluster::start_with(world, |config| {
        config.broker.max_message_bytes = 4 << 20;
        // A rebalance would move a leader, and the new one would send the pending entries again.
        config.cluster.settle_seconds = 3_600;
    })
    .await;
    create_topics(&cluster, &vec![0; topics]).await;
    limit_bandwidth(world, &cluster, megabits);
    let follower = cluster.nodes[SLOW].machine();
    let sent_by = |node: usize| world.bytes_sent(cluster.nodes[node].machine(), follower);
    let sent_before = sent_by(0) + sent_by(1);
    let start = Instant::now();
    for _ in 0..rounds {
        let round = Instant::now();
        join_all((0..topics).map(|topic| publish(&cluster, topic, bytes))).await;
        assert!(round.elapsed() < Duration::from_millis(200), "{:?}", round.elapsed());
    }
    let written = (topics * rounds * bytes) as u64;
    let limit = Duration::from_secs(written * 12 / 10 / (megabits * 125_000) + 5);
    while metric(&cluster, SLOW, "storage_written_bytes_total").await < written {
        assert!(start.elapsed() < limit, "the follower has not caught up in {limit:?}");
        let view = cluster.get(0, "/v1/cluster").await;
        assert!(all_up(&view, 3), "{view}");
        sleep(Duration::from_secs(2)).await;
    }
    sleep(Duration::from_secs(10)).await;
    let sent = sent_by(0) + sent_by(1) - sent_before;
    assert!(sent <= written * 11 / 10, "sent {sent} bytes for {written}");
    assert_eq!(metric(&cluster, 0, "raft_peer_dropped_messages_total").await, 0);
    cluster.stop().await;
}

#[test]
fn burst_of_many_groups_larger_than_outbox_crosses_slow_link_once() {
    simulator::test(async |world| check_burst(&world, 10, 12, 7, 1 << 20).await);
}

#[test]
fn entries_that_outlast_every_timeout_cross_slow_link_once() {
    simulator::test(async |world| check_burst(&world, 1, 3, 1, 3 << 20).await);
}

#[test]
fn follower_that_falls_behind_snapshots_receives_each_message_once() {
    simulator::test(async |world| check_burst(&world, 10, 1, 56, 1 << 20).await);
}

#[test]
fn leader_whose_quorum_needs_slow_follower_commits_large_entries() {
    simulator::test(async |world| {
        let mut cluster = start(&world).await;
        create_topics(&cluster, &[0]).await;
        cluster.nodes[1].kill().await;
        sleep(Duration::from_secs(3)).await;
        limit_bandwidth(&world, &cluster, 1);
        let terms = of_topics(&cluster, "term").await;
        for _ in 0..2 {
            publish(&cluster, 0, 1 << 20).await;
        }
        assert_eq!(of_topics(&cluster, "term").await, terms);
        cluster.stop().await;
    });
}

/// Publishes to three topics in turn for `seconds`, and returns the number of messages.
async fn publish_for(cluster: &Cluster, seconds: u64) -> usize {
    let end = Instant::now() + Duration::from_secs(seconds);
    let client = async |first: usize| {
        let mut count = 0;
        while Instant::now() < end {
            publish(cluster, (first + count) % 3, 32 << 10).await;
            sleep(Duration::from_millis(200)).await;
            count += 1;
        }
        count
    };
    join_all((0..4).map(client)).await.into_iter().sum()
}

#[test]
fn broker_behind_slow_link_gives_up_leadership_until_link_recovers() {
    simulator::test(async |world| {
        let cluster = start(&world).await;
        create_topics(&cluster, &[0, 1, SLOW]).await;
        let usual = publish_for(&cluster, 4).await;
        limit_bandwidth(&world, &cluster, 1);
        publish_for(&cluster, 10).await;
        let terms = of_topics(&cluster, "term").await;
        let beside_slow_link = publish_for(&cluster, 4).await;
        assert!(10 * beside_slow_link >= 9 * usual, "{beside_slow_link} instead of {usual}");

        // The broker catches up meanwhile, and is still the preferred leader.
        sleep(Duration::from_secs(80)).await;
        assert_eq!(of_topics(&cluster, "term").await, terms);
        world.heal();
        sleep(Duration::from_secs(90)).await;
        assert_eq!(cluster.leader_of_topic(0, "t2").await, SLOW);
        cluster.stop().await;
    });
}

#[test]
fn peer_call_continues_while_its_response_arrives() {
    simulator::test(async |world| {
        let cluster = start(&world).await;
        cluster.put(0, "/v1/topics/t0", json!({ "replicas": 1 })).await;
        let reader = (cluster.leader_of_topic(0, "t0").await + 1) % 3;
        publish(&cluster, 0, 2 << 20).await;
        cluster.set_links(Link::megabits(1), Link::megabits(1));
        let read = cluster.request(reader, Method::GET, "/v1/topics/t0/messages?from=0");
        let page: Value = send_idempotent(read).await.json().await.unwrap();
        assert_eq!(page["messages"][0]["data"].as_str().unwrap().len(), 2 << 20);
        cluster.stop().await;
    });
}

#[test]
fn long_round_trips_cause_no_election_and_a_write_takes_one() {
    simulator::test(async |world| {
        let cluster = start(&world).await;
        create_topics(&cluster, &[0]).await;
        // A round trip takes 40 to 60 ms.
        let delay = Duration::from_millis(20);
        let distant = Link { delay, jitter: delay / 2, ..Link::LAN };
        cluster.set_links(distant, distant);
        let terms = of_topics(&cluster, "term").await;
        for _ in 0..600 {
            let start = Instant::now();
            publish(&cluster, 0, 16 << 10).await;
            assert!(start.elapsed() <= Duration::from_millis(75), "{:?}", start.elapsed());
            tokio::time::sleep_until(start + Duration::from_secs(1)).await;
        }
        assert_eq!(of_topics(&cluster, "term").await, terms);
        cluster.stop().await;
    });
}
