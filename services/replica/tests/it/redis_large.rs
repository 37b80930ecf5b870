//! Test support: creates and reads collections that are stored as one record per element.

use std::ops::Range;

use replica::Failover;
use serde_json::json;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_client::RedisClient;
use crate::redis_operations::info_field;
use crate::support::{http, send};

/// The number of elements that one command adds, well within its time limit on a busy machine.
const COMMAND_ELEMENTS: usize = 150;
/// The keys that [`fill_all`] creates besides `stream`, with the command that adds to each.
const COLLECTIONS: [(&str, &str); 4] =
    [("hash", "HSET"), ("list", "RPUSH"), ("set", "SADD"), ("zset", "ZADD")];

/// Prepares nodes with Redis listeners. Several nodes elect their primary.
pub(crate) async fn prepare_group(count: usize) -> Cluster {
    let failover = if count == 1 { Failover::Static } else { Failover::Manual };
    let mut cluster =
        Cluster::prepare(count, move |config| config.replication.failover = failover).await;
    cluster.newer_settings = json!({ "redis": { "listen": ["127.0.0.1:0"] } });
    cluster
}

/// Starts `count` nodes, and returns them with a client of the first, which is the primary.
pub(crate) async fn start_group(count: usize) -> (Cluster, RedisClient) {
    let mut cluster = prepare_group(count).await;
    cluster.launch().await;
    let client = lead(&cluster, 0).await;
    (cluster, client)
}

/// Makes `node` the primary, and connects to it.
pub(crate) async fn lead(cluster: &Cluster, node: usize) -> RedisClient {
    if cluster.nodes.len() > 1 {
        cluster.promote(node).await;
    }
    cluster.converged().await;
    RedisClient::of_node(cluster, node).await
}

/// Adds the elements with `numbers` to a collection.
pub(crate) async fn fill(
    client: &mut RedisClient,
    command: &str,
    key: &str,
    numbers: Range<usize>,
) {
    let element = |number: &usize| match command {
        "HSET" => format!("field-{number} value-{number}"),
        "ZADD" => format!("{} member-{number}", number % 97),
        _ => format!("element-{number}"),
    };
    for numbers in Vec::from_iter(numbers).chunks(COMMAND_ELEMENTS) {
        let elements: Vec<_> = numbers.iter().map(element).collect();
        let reply = client.call(&format!("{command} {key} {}", elements.join(" "))).await.unwrap();
        assert!(reply.starts_with(':'), "{command} {key}: {reply}");
    }
}

pub(crate) async fn fill_all(client: &mut RedisClient, numbers: Range<usize>) {
    for (key, command) in COLLECTIONS {
        fill(client, command, key, numbers.clone()).await;
    }
    let add = |number| format!("XADD stream {number}-1 field entry-{number}");
    let mut commands: Vec<_> = numbers.map(add).collect();
    commands.push("XGROUP CREATE stream workers 0".to_owned());
    commands.push("XREADGROUP GROUP workers worker COUNT 150 STREAMS stream >".to_owned());
    let replies = client.pipeline(&Vec::from_iter(commands.iter().map(String::as_str))).await;
    let is_error = |reply: &&String| reply.starts_with('-') && !reply.starts_with("-BUSYGROUP");
    assert_eq!(replies.iter().find(is_error), None);
}

/// Returns the contents of the keys of [`fill_all`].
pub(crate) async fn contents(client: &mut RedisClient) -> Vec<String> {
    let reads = [
        "HGETALL hash",
        "LRANGE list 0 -1",
        "SMEMBERS set",
        "ZRANGE zset 0 -1 WITHSCORES",
        "XRANGE stream - +",
        "XPENDING stream workers",
    ];
    let replies = client.pipeline(&reads).await;
    assert!(replies.iter().all(|reply| reply.starts_with('*')), "{replies:?}");
    replies
}

/// Returns the size of the keys and of all element records, including those of all earlier writes.
pub(crate) async fn used_bytes(cluster: &Cluster, client: &mut RedisClient) -> u64 {
    cluster.converged().await;
    reported_bytes(client).await
}

async fn reported_bytes(client: &mut RedisClient) -> u64 {
    eventually("the node has counted its keys", async || {
        info_field(client, "used_memory").await?.parse().ok()
    })
    .await
}

pub(crate) async fn await_used_bytes_below(client: &mut RedisClient, limit: u64) {
    eventually("the sweep has deleted the unused elements", async || {
        let bytes = reported_bytes(client).await;
        if bytes < limit { Ok(()) } else { Err(format!("{bytes} bytes")) }
    })
    .await;
}

/// Checks that all members have the same digest, and that their records add up to it.
pub(crate) async fn verify(cluster: &Cluster, node: usize) {
    cluster.converged().await;
    let request = http().get(cluster.url(node, "/v1/replication/verify?count=true"));
    let verification = send(request).await.json();
    assert_eq!(verification["equal"], true, "{verification}");
}
