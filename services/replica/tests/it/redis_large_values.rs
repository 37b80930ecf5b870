//! Strings and elements that are larger than a log entry.

use replica::Failover;
use serde_json::json;
use testkit::eventually;

use crate::redis_client::RedisClient;
use crate::redis_large::{lead, prepare_group, start_group};
use crate::redis_memory::call;
use crate::slots::{move_slots, prepared, settled};
use crate::support::{http, send_until_ok};

/// Its value exceeds one write of the WAL, and one part of a value in an archive.
pub(crate) const STORE: (&str, &str) = ("SETRANGE large 16999999 x", ":17000000");
pub(crate) const STORED: (&str, &str) = ("GETRANGE large 16999999 -1", "$1 x");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_above_frame_limit_is_replicated_and_resynced() {
    let mut cluster = prepare_group(3).await;
    for node in 0..3 {
        cluster.run_with(node, |config| config.store.log_retention_bytes = 4 << 20).await.unwrap();
    }
    let mut client = lead(&cluster, 0).await;
    cluster.kill(2).await;
    let before = cluster.status(0).await["durable_index"].as_u64().unwrap();
    let value = "0123456789".repeat(3_400_000);
    assert_eq!(call(&mut client, &["SET", "large", &value]).await, "+OK");
    eventually("the log is compacted", async || {
        cluster.status(0).await["first_index"].as_u64().unwrap() > before + 2
    })
    .await;
    cluster.run(2).await;
    cluster.converged().await;
    let copy = send_until_ok(http().get(cluster.url(2, "/v1/kv/large?consistency=eventual"))).await;
    assert_eq!(copy.text().strip_prefix(&value), Some(""));
    client.send_bytes(b"GET large\r\nQUIT\r\n").await;
    assert!(client.receive_to_end().await.starts_with(format!("$34000000\r\n{value}").as_bytes()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn argument_can_exceed_input_buffer_of_connection() {
    let (_cluster, mut client) = start_group(1).await;
    let value = "x".repeat(65 << 20);
    client.expect(&[("SET taken 1", "+OK")]).await;
    assert_eq!(call(&mut client, &["SETNX", "taken", &value]).await, ":0");
    client.expect(&[("GET taken", "$1 1")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_or_argument_beyond_memory_budget_changes_nothing() {
    let (_cluster, mut client) = start_group(1).await;
    let error = "-ERR the value would exceed 268435456 bytes; nothing was changed (see limits.";
    client.expect(&[("SETRANGE large 268435456 x", error), ("EXISTS large", ":0")]).await;
    client.send_bytes(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$268435457\r\n").await;
    let reply = client.receive().await.unwrap();
    assert_eq!(reply, "-ERR Protocol error: the request exceeds 268435456 bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_move_delivers_job_that_spans_entries() {
    let (cluster, mut client) = start_group(1).await;
    let mut worker = RedisClient::of_node(&cluster, 0).await;
    worker.send_bytes(b"BLMOVE jobs active LEFT RIGHT 0\r\n").await;
    let job = "x".repeat(14_000_000);
    assert_eq!(call(&mut client, &["RPUSH", "jobs", &job]).await, ":1");
    assert_eq!(worker.receive().await.unwrap().strip_suffix(&job), Some("$14000000 "));
    worker.expect(&[("LLEN jobs", ":0"), ("LLEN active", ":1")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_value_moves_with_its_slot() {
    let [mut a, mut b] = prepared(1, Failover::Static).await;
    a.newer_settings = json!({ "redis": { "listen": ["127.0.0.1:0"] } });
    a.run_with(0, |config| config.replication.groups.clear()).await.unwrap();
    RedisClient::of_node(&a, 0).await.expect(&[STORE]).await;
    a.kill(0).await;
    a.newer_settings = json!({});
    a.launch().await;
    b.launch().await;
    settled([&a, &b], [1024, 0]).await;
    move_slots(&a, json!({"slots": "0-1023", "to": "b"})).await;
    settled([&a, &b], [0, 1024]).await;
    assert_eq!(b.get(0, "large").await.body.len(), 17_000_000);
}
