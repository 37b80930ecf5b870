//! Requests, replies and scripts that need more memory than their base limits.

use bytes::Bytes;
use redis::{Protocol, Reply};

use crate::redis_client::RedisClient;
use crate::redis_large::start_group;

const STORE_VALUE: (&str, &str) = ("SETRANGE value 3999999 x", ":4000000");

/// Sends a request that is too long for an inline command.
pub(crate) async fn call(client: &mut RedisClient, words: &[&str]) -> String {
    let words = words.iter().map(|word| Reply::Bulk(Bytes::copy_from_slice(word.as_bytes())));
    let mut request = Vec::new();
    Reply::Array(words.collect()).encode(Protocol::Resp2, &mut request);
    client.send_bytes(&request).await;
    client.receive().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_and_transaction_above_16_mib_complete() {
    let (_cluster, mut client) = start_group(1).await;
    let job = "x".repeat(3_500_000);
    assert_eq!(call(&mut client, &["RPUSH", "jobs", &job, &job, &job, &job, &job]).await, ":5");
    client.expect(&[("MULTI", "+OK")]).await;
    for _ in 0..5 {
        assert_eq!(call(&mut client, &["RPUSH", "jobs", &job]).await, "+QUEUED");
    }
    client.expect(&[("EXEC", "*5 :6 :7 :8 :9 :10")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_above_32_mib_completes_in_read_transaction_and_script() {
    let (cluster, mut client) = start_group(1).await;
    client.expect(&[STORE_VALUE]).await;
    let keys = "value ".repeat(9);
    for request in [
        format!("MGET {keys}"),
        format!("MULTI\r\nINCR runs\r\nMGET {keys}\r\nEXEC"),
        format!(r#"EVAL_RO "return redis.call('mget', unpack(KEYS))" 9 {keys}"#),
    ] {
        let mut reader = RedisClient::of_node(&cluster, 0).await;
        reader.send_bytes(format!("{request}\r\nQUIT\r\n").as_bytes()).await;
        assert_eq!(reader.receive_to_end().await.len() / 4_000_000, 9, "{request}");
    }
    client.expect(&[("GET runs", "$1 1")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_beyond_memory_budget_changes_nothing() {
    let (_cluster, mut client) = start_group(1).await;
    let read = "SRANDMEMBER set -9000000";
    let error = "-ERR the reply would exceed 268435456 bytes; nothing was changed (see \
                 limits.max_buffered_bytes)";
    client.expect(&[("SADD set a", ":1"), (read, error)]).await;
    assert_eq!(client.pipeline(&["MULTI", "INCR runs", read, "EXEC"]).await[3], error);
    client.expect(&[("EXISTS runs", ":0")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_script_with_large_heap_completes() {
    let (_cluster, mut client) = start_group(1).await;
    client.expect(&[STORE_VALUE]).await;
    let greedy = "local value, copies = redis.call('get', 'value'), {} \
                  for i = 1, 20 do copies[i] = value .. i end return #copies";
    let long = format!("return #'{}'", "x".repeat(700_000));
    for command in ["EVAL", "EVAL_RO"] {
        assert_eq!(call(&mut client, &[command, greedy, "0"]).await, ":20");
        assert_eq!(call(&mut client, &[command, &long, "0"]).await, ":700000");
        let reply = call(&mut client, &[command, &long.repeat(2), "0"]).await;
        assert!(reply.starts_with("-ERR the script would exceed 1048576 bytes"), "{reply}");
    }
}
