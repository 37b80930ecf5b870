//! Pub/Sub across the nodes of a group: order, commits, failovers and partitions.

use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::redis_client::{RedisClient, prepare_cluster};
use crate::redis_pubsub::{expect_messages, next_message, subscribe};

/// Starts three nodes, and makes node 0 the primary.
async fn start() -> Cluster {
    let mut cluster = prepare_cluster(3, "quorum").await;
    cluster.launch().await;
    cluster.promote(0).await;
    cluster.converged().await;
    cluster
}

async fn subscriber_of(cluster: &Cluster, node: usize, command: &str) -> RedisClient {
    eventually("the node has a link to the primary", async || {
        cluster.status(node).await["pubsub"]["connected"] == true
    })
    .await;
    let mut subscriber = RedisClient::of_node(cluster, node).await;
    subscribe(&mut subscriber, command).await;
    subscriber
}

async fn await_event_flags(cluster: &Cluster, node: usize, flags: &str) {
    eventually("the node has the event flags", async || {
        cluster.status(node).await["pubsub"]["keyspace_events"] == flags
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_of_all_nodes_get_messages_of_all_nodes_in_one_order() {
    const MESSAGES: usize = 50;
    let mut cluster = start().await;
    let follower = cluster.follow(1).await;
    let nodes = [0, 1, 2, follower];
    let mut subscribers = Vec::new();
    for node in nodes {
        subscribers.push(subscriber_of(&cluster, node, "PSUBSCRIBE from-*").await);
    }
    let publish = async |node: usize| {
        let mut publisher = RedisClient::of_node(&cluster, node).await;
        for number in 0..MESSAGES {
            publisher.expect(&[(&format!("PUBLISH from-{node} {number}"), ":1")]).await;
        }
    };
    futures_util::future::join_all(nodes.map(publish)).await;

    let mut orders = Vec::new();
    for subscriber in &mut subscribers {
        let mut order = Vec::new();
        for _ in 0..nodes.len() * MESSAGES {
            order.push(next_message(subscriber).await.unwrap());
        }
        orders.push(order);
    }
    assert!(orders.iter().all(|order| *order == orders[0]), "{orders:?}");
    for node in nodes {
        let channel = format!("from-{node} ");
        let payloads = orders[0].iter().filter_map(|message| message.strip_prefix(&channel));
        assert!(payloads.map(|payload| payload.parse::<usize>().unwrap()).eq(0..MESSAGES));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriber_of_replica_finds_announced_write() {
    let cluster = start().await;
    let mut writer = RedisClient::of_node(&cluster, 0).await;
    let mut subscriber = subscriber_of(&cluster, 2, "SUBSCRIBE done").await;
    let mut reader = RedisClient::of_node(&cluster, 2).await;
    for number in 10..50 {
        let set = format!("SET result {number}");
        let publish = format!("PUBLISH done {number}");
        if number % 2 == 0 {
            writer.pipeline(&["MULTI", &set, &publish, "EXEC"]).await;
        } else {
            writer.expect(&[(&set, "+OK"), (&publish, ":0")]).await;
        }
        expect_messages(&mut subscriber, &[&format!("done {number}")]).await;
        reader.expect(&[("GET result", &format!("$2 {number}"))]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_of_write_waits_for_commit_and_is_not_replayed() {
    let mut cluster = start().await;
    let mut subscriber = subscriber_of(&cluster, 0, "SUBSCRIBE c").await;
    let mut writer = RedisClient::of_node(&cluster, 0).await;
    let mut publisher = RedisClient::of_node(&cluster, 0).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    let commit = cluster.status(0).await["commit_index"].as_u64().unwrap();
    writer.send_bytes(b"MULTI\r\nSET a 1\r\nPUBLISH c of-write\r\nEXEC\r\n").await;
    eventually("the write is durable on the primary", async || {
        cluster.status(0).await["durable_index"].as_u64().unwrap() > commit
    })
    .await;
    publisher.expect(&[("PUBLISH c plain", ":1")]).await;
    expect_messages(&mut subscriber, &["c plain"]).await;

    cluster.run(1).await;
    expect_messages(&mut subscriber, &["c of-write"]).await;
    cluster.run(2).await;
    let mut restarted = subscriber_of(&cluster, 2, "SUBSCRIBE c").await;
    cluster.converged().await;
    publisher.expect(&[("PUBLISH c last", ":1")]).await;
    expect_messages(&mut restarted, &["c last"]).await;
    expect_messages(&mut subscriber, &["c last"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_disconnects_subscribers_but_not_sentinel_clients() {
    let cluster = start().await;
    let mut subscribers = Vec::new();
    for node in 0..3 {
        subscribers.push(subscriber_of(&cluster, node, "SUBSCRIBE news").await);
    }
    let mut observer = RedisClient::of_node(&cluster, 2).await;
    eventually("node 2 knows the addresses of both other members", async || {
        observer.call("SENTINEL sentinels main").await.unwrap().starts_with("*2")
    })
    .await;
    let mut monitor = subscriber_of(&cluster, 2, "PSUBSCRIBE *").await;
    observer.expect(&[("PUBLISH early 1", ":1")]).await;
    expect_messages(&mut monitor, &["early 1"]).await;
    let mut sentinel_client = subscriber_of(&cluster, 2, "PSUBSCRIBE *").await;

    cluster.promote(1).await;
    for mut subscriber in subscribers {
        assert_eq!(subscriber.receive().await, None);
    }
    for client in [&mut monitor, &mut sentinel_client] {
        assert!(client.receive().await.unwrap().contains("+switch-master"));
        assert!(client.receive().await.unwrap().contains("+slave"));
    }
    assert_eq!(monitor.receive().await, None);
    let mut returned = subscriber_of(&cluster, 0, "SUBSCRIBE news").await;
    observer.expect(&[("PUBLISH news 1", ":1")]).await;
    expect_messages(&mut returned, &["news 1"]).await;
    expect_messages(&mut sentinel_client, &["news 1"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_write_of_new_primary_does_not_reach_subscribers_of_previous_epoch() {
    let cluster = start().await;
    let mut subscriber = subscriber_of(&cluster, 1, "SUBSCRIBE news").await;
    let mut monitor = subscriber_of(&cluster, 1, "PSUBSCRIBE *").await;
    let mut writer = RedisClient::of_node(&cluster, 1).await;
    writer.expect(&[("PUBLISH news early", ":2")]).await;
    expect_messages(&mut subscriber, &["news early"]).await;
    expect_messages(&mut monitor, &["news early"]).await;

    cluster.promote(1).await;
    writer.pipeline(&["MULTI", "SET a 1", "PUBLISH news late", "EXEC"]).await;
    writer.expect(&[("GET a", "$1 1")]).await;
    assert_eq!(subscriber.receive().await, None);
    while let Some(message) = monitor.receive().await {
        assert!(!message.contains("late"), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_without_primary_rejects_pubsub_but_serves_sentinel_clients() {
    let mut cluster = start().await;
    cluster.kill(2).await;
    cluster.run_with(2, |config| config.replication.wait_timeout_ms = 200).await.unwrap();
    let mut subscriber = subscriber_of(&cluster, 2, "SUBSCRIBE news").await;
    cluster.link(0, Link::Cut);
    assert_eq!(subscriber.receive().await, None);

    let mut client = RedisClient::of_node(&cluster, 2).await;
    client.expect(&[("PUBLISH news 1", "-MASTERDOWN"), ("SUBSCRIBE news", "-MASTERDOWN")]).await;
    assert_eq!(client.receive().await, None);
    subscribe(&mut RedisClient::of_node(&cluster, 2).await, "PSUBSCRIBE *").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_flags_of_config_set_outlast_restart_of_primary() {
    let mut cluster = start().await;
    let mut subscriber = subscriber_of(&cluster, 2, "SUBSCRIBE __keyevent@0__:set").await;
    let mut client = RedisClient::of_node(&cluster, 1).await;
    client.expect(&[("CONFIG SET notify-keyspace-events E$", "+OK")]).await;
    RedisClient::of_node(&cluster, 0).await.expect(&[("SET a 1", "+OK")]).await;
    expect_messages(&mut subscriber, &["set a"]).await;

    cluster.kill(0).await;
    cluster.run(0).await;
    cluster.promote(0).await;
    await_event_flags(&cluster, 0, "$E").await;
    cluster.kill(2).await;
    cluster.run(2).await;
    await_event_flags(&cluster, 2, "$E").await;
}
