//! Reads on Redis connections that stay open while their primary is replaced.

use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::redis_client::{RedisClient, prepare_cluster};

/// Each way to learn something about the key `owner`, as one pipeline.
const READS: [&[&str]; 12] = [
    &["GET owner"],
    &["MGET owner other", "STRLEN owner"],
    &["GET owner", "SET other 1"],
    &["MULTI", "GET owner", "EXEC"],
    &["WATCH owner", "GET owner"],
    &["SET owner third NX"],
    &["DEL absent"],
    &[r#"EVAL "return redis.call('GET', 'owner')" 0"#],
    &[r#"EVAL_RO "return redis.call('GET', 'owner')" 0"#],
    &["SCAN 0"],
    &["KEYS *"],
    &["DBSIZE"],
];

/// Starts a group whose primary is node 0, and whose links can isolate that node.
async fn start(ack: &str) -> Cluster {
    let mut cluster = prepare_cluster(3, ack).await;
    for other in [1, 2] {
        cluster.dedicate_link(0, other, Link::Open).await;
    }
    cluster.launch().await;
    cluster.promote(0).await;
    assert_eq!(cluster.put(0, "owner?ack=all", "old").await.status, 200);
    cluster
}

/// Connects as a client that has asked this node for the primary. A change of role does not close
/// such a connection, so the test does not depend on when the node notices the change.
async fn sentinel_client(cluster: &Cluster, node: usize) -> RedisClient {
    let mut client = RedisClient::of_node(cluster, node).await;
    client.call("SENTINEL masters").await.unwrap();
    client
}

async fn one_client_per_read(cluster: &Cluster) -> Vec<RedisClient> {
    let mut clients = Vec::new();
    for _ in READS {
        clients.push(sentinel_client(cluster, 0).await);
    }
    clients
}

/// Replaces node 0, which notices nothing, and overwrites `owner`.
async fn replace_primary(cluster: &Cluster) {
    cluster.link(0, Link::Cut);
    cluster.set_dedicated_links(0, Link::Cut);
    cluster.promote(1).await;
    assert_eq!(cluster.put(1, "owner", "new").await.status, 200);
}

/// Lets node 0 learn of its successor, without letting it replicate.
async fn demote_stale_node(cluster: &Cluster) {
    cluster.link(0, Link::Open);
    // A candidate asks every member that it reaches for a promise.
    eventually("the former primary steps down", async || {
        cluster.promote(2).await;
        cluster.promote(1).await;
        cluster.status(0).await["role"] == "replica"
    })
    .await;
    assert_eq!(cluster.get(0, "owner").await.text(), "old", "the test requires a stale node");
}

fn assert_rejected(commands: &[&str], replies: &[String]) {
    assert_eq!(replies.len(), commands.len(), "{commands:?}: {replies:?}");
    for (command, reply) in commands.iter().zip(replies) {
        let is_local = *command == "MULTI" || reply == "+QUEUED";
        let is_rejected = reply.starts_with("-MASTERDOWN") || reply.starts_with("-READONLY");
        assert!(is_local || is_rejected, "{commands:?}: {replies:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_primary_rejects_every_kind_of_read_and_closes_connection() {
    for ack in ["quorum", "async"] {
        let cluster = start(ack).await;
        let clients = one_client_per_read(&cluster).await;
        replace_primary(&cluster).await;
        demote_stale_node(&cluster).await;
        for (mut client, commands) in clients.into_iter().zip(READS) {
            assert_rejected(commands, &client.pipeline(commands).await);
            assert_eq!(client.receive().await, None, "{commands:?}");
        }
        let mut on_replica = RedisClient::of_node(&cluster, 0).await;
        assert!(on_replica.call("ROLE").await.unwrap().contains("slave"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_that_wait_on_replaced_primary_fail_when_it_steps_down() {
    let cluster = start("quorum").await;
    let clients = one_client_per_read(&cluster).await;
    replace_primary(&cluster).await;
    let reads = clients.into_iter().zip(READS).map(|(mut client, commands)| async move {
        let replies = client.pipeline(commands).await;
        // The outcome of a write that the node has logged is unknown.
        if !replies.iter().all(|reply| reply.starts_with("-INDETERMINATE")) || replies.is_empty() {
            assert_rejected(commands, &replies);
        }
    });
    tokio::join!(futures_util::future::join_all(reads), demote_stale_node(&cluster));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_that_has_seen_replica_become_primary_keeps_that_promise() {
    let cluster = start("quorum").await;
    let mut promised = sentinel_client(&cluster, 1).await;
    let mut idle = sentinel_client(&cluster, 1).await;
    assert_eq!(promised.call("GET owner").await.unwrap(), "$3 old");
    cluster.promote(1).await;
    eventually("the node reports its role", async || {
        promised.call("ROLE").await.unwrap().contains("master")
    })
    .await;
    cluster.promote(0).await;
    eventually("the node is a replica", async || cluster.status(1).await["role"] == "replica")
        .await;
    assert_rejected(&["GET owner"], &promised.pipeline(&["GET owner"]).await);
    assert!(idle.call("PING").await.is_some(), "a Sentinel connection stays open");
}
