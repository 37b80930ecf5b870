//! The clients of a member that has lost contact with its group.

use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::redis_blocking_group::{self, set_links_of_primary};
use crate::redis_client::{RedisClient, prepare_cluster};
use crate::redis_pubsub::subscribe;

async fn await_reply(cluster: &Cluster, node: usize, command: &str, part: &str) {
    eventually(command, async || {
        let reply =
            RedisClient::of_node(cluster, node).await.call(command).await.unwrap_or_default();
        if reply.contains(part) { Ok(()) } else { Err(reply) }
    })
    .await;
}

async fn expect_clients_are_sent_away(cluster: &Cluster, node: usize) {
    await_reply(cluster, node, "HELLO 2", "-LOADING").await;
    await_reply(cluster, node, "ROLE", "slave").await;
    await_reply(cluster, node, "INFO replication", "master_link_status:down").await;
    let mut client = RedisClient::of_node(cluster, node).await;
    client
        .expect(&[
            ("SENTINEL get-master-addr-by-name main", "$-1"),
            ("SENTINEL masters", "*0"),
            ("SENTINEL replicas main", "-MASTERDOWN"),
            ("SENTINEL sentinels main", "-MASTERDOWN"),
            ("SUBSCRIBE news", "-MASTERDOWN"),
        ])
        .await;
    assert_eq!(client.receive().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_primary_sends_clients_away_until_it_has_majority() {
    let cluster = redis_blocking_group::start().await;
    set_links_of_primary(&cluster, Link::Cut);
    expect_clients_are_sent_away(&cluster, 0).await;
    set_links_of_primary(&cluster, Link::Open);
    await_reply(&cluster, 0, "HELLO 2", "master").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_cannot_reach_primary_sends_clients_away_and_is_reported_down() {
    let mut cluster = prepare_cluster(3, "quorum").await;
    cluster.dedicate_link(2, 0, Link::Open).await;
    cluster.launch().await;
    cluster.promote(0).await;
    assert_eq!(cluster.put(0, "key?ack=all", "1").await.status, 200);
    let mut reader = RedisClient::of_node(&cluster, 2).await;
    let mut subscriber = RedisClient::of_node(&cluster, 2).await;
    subscribe(&mut subscriber, "PSUBSCRIBE *").await;

    cluster.set_dedicated_links(2, Link::Cut);
    expect_clients_are_sent_away(&cluster, 2).await;
    reader.expect(&[("GET key", "-MASTERDOWN")]).await;
    assert_eq!(reader.receive().await, None);
    assert_eq!(subscriber.receive().await, None);
    await_reply(&cluster, 1, "SENTINEL replicas main", "s_down").await;

    cluster.set_dedicated_links(2, Link::Open);
    await_reply(&cluster, 2, "GET key", "$1 1").await;
}
