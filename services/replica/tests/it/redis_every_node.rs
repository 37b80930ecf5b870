//! Read-only Redis commands, `WATCH` and scans on all nodes of a group.

use std::collections::BTreeSet;

use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_client::{RedisClient, RedisNode, prepare_cluster};

const READS: [(&str, &str); 13] = [
    ("SUBSTR text 0 1", "$2 fo"),
    ("GETBIT text 1", ":1"),
    ("BITCOUNT text", ":16"),
    ("BITPOS text 1", ":1"),
    ("BITFIELD_RO text GET u8 0", "*1 :102"),
    ("LCS text text LEN", ":3"),
    ("PFCOUNT visitors", ":2"),
    ("SORT_RO list", "*2 $1 1 $1 2"),
    ("OBJECT REFCOUNT list", ":1"),
    ("MEMORY USAGE text", ":7"),
    ("TOUCH text", ":1"),
    ("DBSIZE", ":3"),
    ("SCAN 0 MATCH t*", "*2 $1 0 *1 $4 text"),
];

/// Starts three nodes, and returns a client of each. Node 0 is the primary.
async fn start() -> (Cluster, Vec<RedisClient>) {
    let mut cluster = prepare_cluster(3, "quorum").await;
    for node in 0..3 {
        cluster.run(node).await;
    }
    cluster.promote(0).await;
    cluster.converged().await;
    let mut clients = Vec::new();
    for node in 0..3 {
        clients.push(RedisClient::of_node(&cluster, node).await);
    }
    (cluster, clients)
}

async fn await_reply(client: &mut RedisClient, command: &str, expected: &str) {
    eventually(command, async || {
        let reply = client.call(command).await.expect("the connection stays open");
        if reply == expected { Ok(()) } else { Err(reply) }
    })
    .await;
}

/// Returns the next cursor and the keys. The keys must not contain spaces.
async fn scan_step(client: &mut RedisClient, cursor: &str) -> (String, Vec<String>) {
    let reply = client.call(&format!("SCAN {cursor} COUNT 5")).await.unwrap();
    assert!(reply.starts_with("*2 "), "{reply}");
    let mut words =
        reply.split(' ').filter(|word| !word.starts_with(['*', '$'])).map(str::to_owned);
    (words.next().unwrap(), words.collect())
}

fn mset(keys: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let pairs = Vec::from_iter(keys.into_iter().map(|key| format!("{key} 1")));
    format!("MSET {}", pairs.join(" "))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_run_on_every_node_also_in_watched_transaction() {
    let (_cluster, mut clients) = start().await;
    let writes = [("SET text foo", "+OK"), ("PFADD visitors a b", ":1"), ("RPUSH list 2 1", ":2")];
    clients[0].expect(&writes).await;
    for client in &mut clients {
        await_reply(client, "DBSIZE", ":3").await;
        client.expect(&READS).await;
        for (command, reply) in READS {
            let replies = client.pipeline(&["WATCH text absent", "MULTI", command, "EXEC"]).await;
            assert_eq!(replies, ["+OK", "+OK", "+QUEUED", &format!("*1 {reply}")]);
        }
        let key = client.call("RANDOMKEY").await.unwrap();
        assert!(["$4 text", "$8 visitors", "$4 list"].contains(&key.as_str()), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_on_replica_fails_transaction_after_replicated_change() {
    let (_cluster, mut clients) = start().await;
    let [primary, replica, _] = &mut clients[..] else { panic!("the group has three nodes") };
    // The test client shows a null array as a null string.
    let changes =
        [("SET a 1", "$-1"), ("SET a 1", "$-1"), ("SET b 1", "*1 $1 1"), ("DEL a", "$-1")];
    for (round, (change, expected)) in changes.into_iter().enumerate() {
        replica.expect(&[("WATCH a", "+OK")]).await;
        primary.pipeline(&[change, &format!("SET round {round}")]).await;
        await_reply(replica, "GET round", &format!("$1 {round}")).await;
        replica.expect(&[("MULTI", "+OK"), ("GET a", "+QUEUED"), ("EXEC", expected)]).await;
    }
    let write = [("WATCH a", "+OK"), ("MULTI", "+OK"), ("DEL b", "+QUEUED"), ("EXEC", "-READONLY")];
    replica.expect(&write).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_ends_although_each_step_reaches_another_node() {
    let (_cluster, mut clients) = start().await;
    let keys = BTreeSet::from_iter((0..1500).map(|number| format!("key:{number}")));
    clients[0].expect(&[(&mset(&keys), "+OK")]).await;
    for client in &mut clients {
        await_reply(client, "DBSIZE", ":1500").await;
    }
    let mut cursor = "0".to_owned();
    let mut found = BTreeSet::new();
    for node in [0, 1, 2, 0] {
        let (next_cursor, page) = scan_step(&mut clients[node], &cursor).await;
        found.extend(page);
        cursor = next_cursor;
    }
    assert_eq!(cursor, "0");
    assert_eq!(found, keys);
}

#[tokio::test]
async fn scan_overtakes_client_that_appends_keys() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let mut cursor = "0".to_owned();
    for round in 0..20 {
        let keys = (0..20).map(|number| format!("event:{round:02}:{number:02}"));
        client.expect(&[(&mset(keys), "+OK")]).await;
        (cursor, _) = scan_step(&mut client, &cursor).await;
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(cursor, "0");
    node.stop().await;
}
