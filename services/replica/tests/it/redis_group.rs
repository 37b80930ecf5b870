//! Redis clients of a group of three nodes: replicas, Sentinel on several listeners, and a switchover.

use serde_json::{Value, json};
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_client::{RedisClient, prepare_cluster};

const DEFAULT_LISTENER: &str = "redis.listen";
const HOST_LISTENER: &str = "redis.listeners.host.listen";

/// Each command that names members, with the members in its reply on the primary, node 0, and on the
/// replica, node 1.
const REPLIES_WITH_ADDRESSES: [(&str, [&[usize]; 2]); 7] = [
    ("SENTINEL get-master-addr-by-name main", [&[0], &[0]]),
    ("SENTINEL masters", [&[0], &[0]]),
    ("SENTINEL master main", [&[0], &[0]]),
    ("SENTINEL replicas main", [&[0, 1, 2], &[0, 1, 2]]),
    ("SENTINEL sentinels main", [&[1, 2], &[0, 2]]),
    ("ROLE", [&[1, 2], &[0]]),
    ("INFO replication", [&[1, 2], &[0]]),
];

/// Returns the settings of a node that has one address for containers and one for their host.
fn two_listeners(node: usize) -> Value {
    let host = json!({ "listen": ["127.0.0.1:0"], "advertise": format!("host-{node}:1{node}") });
    let mut settings = one_listener(node);
    settings["redis"]["listeners"] = json!({ "host": host });
    settings
}

fn one_listener(node: usize) -> Value {
    json!({ "redis": { "listen": ["127.0.0.1:0"], "advertise": format!("container-{node}:6379") } })
}

/// Starts three nodes, each with its own `settings`, and makes node 0 the primary.
async fn start(settings: impl Fn(usize) -> Value) -> Cluster {
    let mut cluster = prepare_cluster(3, "quorum").await;
    for node in 0..3 {
        cluster.newer_settings = settings(node);
        cluster.run(node).await;
    }
    cluster.promote(0).await;
    cluster.converged().await;
    cluster
}

/// Returns the advertised hosts that occur in `reply`.
fn hosts_in(reply: &str) -> Vec<String> {
    let mut hosts = Vec::new();
    for network in ["container", "host"] {
        hosts.extend((0..3).map(|node| format!("{network}-{node}")));
    }
    hosts.retain(|host| reply.contains(host));
    hosts
}

/// Waits until the reply to `command` on a listener of `node` has exactly the `expected` hosts.
async fn expect_hosts(
    cluster: &Cluster,
    node: usize,
    listener: &'static str,
    command: &str,
    expected: &[String],
) {
    eventually(command, async || {
        let mut client = RedisClient::of_listener(cluster, node, listener).await;
        let reply = client.call(command).await.unwrap_or_default();
        if hosts_in(&reply) == expected { Ok(()) } else { Err(format!("{listener}: {reply}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_reply_names_members_by_listener_of_connection() {
    let cluster = start(two_listeners).await;
    for (listener, network) in [(DEFAULT_LISTENER, "container"), (HOST_LISTENER, "host")] {
        for (command, members_by_node) in REPLIES_WITH_ADDRESSES {
            for (node, members) in members_by_node.into_iter().enumerate() {
                let hosts: Vec<_> =
                    members.iter().map(|member| format!("{network}-{member}")).collect();
                expect_hosts(&cluster, node, listener, command, &hosts).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_named_listener_is_named_by_its_default_listener() {
    let cluster =
        start(|node| if node == 0 { one_listener(node) } else { two_listeners(node) }).await;
    let hosts = ["container-0", "host-1", "host-2"].map(str::to_owned);
    expect_hosts(&cluster, 1, HOST_LISTENER, "SENTINEL replicas main", &hosts).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_and_follower_serve_reads_and_reject_writes() {
    let mut cluster = start(one_listener).await;
    cluster.newer_settings = one_listener(3);
    let follower = cluster.follow(1).await;
    let mut primary = RedisClient::of_node(&cluster, 0).await;
    primary.expect(&[("HSET user name ann", ":1"), ("WAIT 1 0", ":1")]).await;
    cluster.converged().await;
    for node in [1, follower] {
        let mut client = RedisClient::of_node(&cluster, node).await;
        client
            .expect(&[
                ("HGET user name", "$3 ann"),
                ("KEYS *", "*1 $4 user"),
                ("HSET user name bob", "-READONLY"),
                (r#"EVAL "return redis.call('DEL', 'user')" 0"#, "-READONLY"),
                ("FLUSHALL", "-READONLY"),
            ])
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_is_announced_on_each_listener_and_keeps_writes() {
    let cluster = start(two_listeners).await;
    // The subscribers' node must know the addresses of both the old and the new primary.
    let known = ["host-0", "host-1", "host-2"].map(str::to_owned);
    expect_hosts(&cluster, 2, HOST_LISTENER, "SENTINEL replicas main", &known).await;
    expect_hosts(&cluster, 2, HOST_LISTENER, "SENTINEL master main", &known[..1]).await;
    let mut in_container = RedisClient::of_listener(&cluster, 2, DEFAULT_LISTENER).await;
    let mut on_host = RedisClient::of_listener(&cluster, 2, HOST_LISTENER).await;
    for subscriber in [&mut in_container, &mut on_host] {
        let confirmation = "*3 $9 subscribe $14 +switch-master :1";
        subscriber.expect(&[("SUBSCRIBE +switch-master", confirmation)]).await;
    }
    let mut writer = RedisClient::of_listener(&cluster, 0, HOST_LISTENER).await;
    writer.expect(&[("INCR visits", ":1")]).await;

    cluster.promote(1).await;
    let event = in_container.receive().await.unwrap();
    assert!(event.ends_with("main container-0 6379 container-1 6379"), "{event}");
    let event = on_host.receive().await.unwrap();
    assert!(event.ends_with("main host-0 10 host-1 11"), "{event}");
    assert_eq!(writer.receive().await, None, "the former primary closes its connections");
    let mut writer = RedisClient::of_listener(&cluster, 1, HOST_LISTENER).await;
    writer.expect(&[("INCR visits", ":2")]).await;
}
