//! A graceful stop of the primary, as the clients of the other members see it.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use testkit::{FakeEtcd, Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::lease::{SHORT_TTL, prepare, primary};
use crate::redis_client::RedisClient;
use crate::redis_pubsub::{expect_messages, subscribe};

/// Starts a group with Redis listeners, whose primary is node 0.
async fn start() -> (Cluster, FakeEtcd) {
    let (mut cluster, etcd) = prepare(SHORT_TTL).await;
    cluster.newer_settings = json!({ "redis": { "listen": ["127.0.0.1:0"] } });
    for (from, to) in [(2, 0), (0, 1), (0, 2)] {
        cluster.dedicate_link(from, to, Link::Open).await;
    }
    cluster.launch().await;
    cluster.promote(0).await;
    assert_eq!(primary(&cluster, &etcd).await, 0);
    assert_eq!(cluster.put(0, "fixed?ack=all", "v").await.status, 200);
    for node in 0..3 {
        let mut client = RedisClient::of_node(&cluster, node).await;
        eventually("the node knows all addresses", async || {
            client.call("SENTINEL sentinels main").await.unwrap().starts_with("*2")
        })
        .await;
    }
    (cluster, etcd)
}

#[tokio::test]
async fn stop_of_primary_fails_no_client_of_other_members() {
    let (mut cluster, _etcd) = start().await;
    let old = cluster.nodes[0].take().unwrap();
    let has_stopped = Cell::new(false);
    let messages = Cell::new(0);
    let use_rest = async |node| {
        while !has_stopped.get() {
            let put = cluster.put(node, "key", "1").await;
            assert_eq!(put.status, 200, "{}", put.text());
            let get = cluster.get(node, "key?consistency=strong").await;
            assert_eq!(get.status, 200, "{}", get.text());
        }
    };
    let use_redis = async |node| {
        let mut subscriber = RedisClient::of_node(&cluster, 3 - node).await;
        subscribe(&mut subscriber, &format!("SUBSCRIBE from-{node}")).await;
        let mut client = RedisClient::of_node(&cluster, node).await;
        while !has_stopped.get() {
            let message = format!("from-{node} {}", messages.replace(messages.get() + 1));
            client.expect(&[("GET fixed", "$1 v"), (&format!("PUBLISH {message}"), ":0")]).await;
            expect_messages(&mut subscriber, &[&message]).await;
        }
    };
    let stop = async {
        eventually("the clients are running", async || messages.get() > 10).await;
        old.stop().await;
        has_stopped.set(true);
    };
    tokio::join!(stop, join_all([1, 2].map(use_rest)), join_all([1, 2].map(use_redis)));
    cluster.converged().await;
}

#[tokio::test]
async fn stopping_primary_promotes_member_that_keeps_up() {
    let (mut cluster, _etcd) = start().await;
    cluster.set_dedicated_links(2, Link::Throttled(125));
    assert_eq!(cluster.put(0, "large", &"x".repeat(1 << 20)).await.status, 200);
    let mut sentinel = RedisClient::of_node(&cluster, 0).await;
    subscribe(&mut sentinel, "SUBSCRIBE +switch-master").await;
    let old = cluster.nodes[0].take().unwrap();
    let (_, events) = tokio::join!(old.stop(), sentinel.receive_to_end());
    assert!(String::from_utf8(events).unwrap().contains("+switch-master"));
    assert_eq!(cluster.status(1).await["role"], "primary");
    assert_eq!(cluster.put(2, "key", "1").await.status, 200);
}

#[tokio::test]
async fn stopping_primary_announces_distant_successor() {
    let (mut cluster, _etcd) = start().await;
    let mut sentinel = RedisClient::of_node(&cluster, 0).await;
    subscribe(&mut sentinel, "SUBSCRIBE +switch-master").await;
    let distant = Link::Latency { delay: Duration::from_millis(150), jitter: Duration::ZERO };
    cluster.set_dedicated_links(0, distant);
    let old = cluster.nodes[0].take().unwrap();
    let (_, events) = tokio::join!(old.stop(), sentinel.receive_to_end());
    assert!(String::from_utf8(events).unwrap().contains("+switch-master"));
}
