//! Pipelines, transactions and scripts over a Redis connection.

use crate::redis_client::RedisNode;
use crate::support::{http, send};

#[tokio::test]
async fn long_mixed_pipeline_gets_replies_in_order() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    // The commands need several batches, and the scan between them needs one of its own.
    let mut commands = vec!["INCR n"; 1500];
    commands.extend(["DBSIZE", "LPUSH n a", "PING", "GET n"]);
    let replies = client.pipeline(&commands).await;

    let (counts, rest) = replies.split_at(1500);
    assert_eq!(counts, Vec::from_iter((1..=1500).map(|count| format!(":{count}"))));
    let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    assert_eq!(rest, [":1", wrong_type, "+PONG", "$4 1500"]);
    node.stop().await;
}

#[tokio::test]
async fn transaction_is_invisible_until_exec_and_continues_after_failed_command() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let mut observer = node.connect().await;
    client
        .expect(&[
            ("MULTI", "+OK"),
            ("SET a text", "+QUEUED"),
            ("INCR a", "+QUEUED"),
            ("INCR b", "+QUEUED"),
        ])
        .await;
    observer.expect(&[("EXISTS a b", ":0")]).await;
    client.expect(&[("EXEC", "*3 +OK -ERR value is not an integer or out of range :1")]).await;
    observer.expect(&[("EXISTS a b", ":2")]).await;
    node.stop().await;
}

#[tokio::test]
async fn discarded_or_invalid_transaction_changes_nothing() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    client.expect(&[("MULTI", "+OK"), ("SET a 1", "+QUEUED"), ("DISCARD", "+OK")]).await;
    for invalid in ["SET a", "NOSUCHCOMMAND", "SELECT 1"] {
        client
            .expect(&[
                ("MULTI", "+OK"),
                ("SET a 1", "+QUEUED"),
                (invalid, "-ERR"),
                ("EXEC", "-EXECABORT"),
            ])
            .await;
    }
    client.expect(&[("EXEC", "-ERR EXEC without MULTI"), ("EXISTS a", ":0")]).await;
    node.stop().await;
}

#[tokio::test]
async fn watch_fails_transaction_after_write_through_either_protocol() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let mut rival = node.connect().await;
    let start = [("WATCH balance", "+OK"), ("MULTI", "+OK"), ("INCR balance", "+QUEUED")];
    // The test client shows a null array as a null string.
    let aborted = [("EXEC", "$-1")];

    client.expect(&start).await;
    rival.expect(&[("SET balance 10", "+OK")]).await;
    client.expect(&aborted).await;

    client.expect(&start).await;
    let put = http().put(format!("{}/v1/kv/balance", node.running.url)).body("20");
    assert_eq!(send(put).await.status, 200);
    client.expect(&aborted).await;

    client.expect(&start).await;
    rival.expect(&[("SET unrelated 1", "+OK")]).await;
    client.expect(&[("EXEC", "*1 :21")]).await;
    node.stop().await;
}

#[tokio::test]
async fn loaded_script_runs_by_hash_on_every_connection() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let load = r#"SCRIPT LOAD "return redis.call('INCRBY', KEYS[1], ARGV[1])""#;
    let loaded = client.call(load).await.unwrap();
    let hash = loaded.strip_prefix("$40 ").unwrap();
    let run = format!("EVALSHA {hash} 1 n 5");
    let run_read_only = format!("EVALSHA_RO {hash} 1 n 5");

    let mut other = node.connect().await;
    other
        .expect(&[
            (&run, ":5"),
            (&run_read_only, "-ERR Write commands are not allowed from read-only scripts."),
            ("SCRIPT FLUSH", "+OK"),
            (&run, "-NOSCRIPT"),
            ("GET n", "$1 5"),
        ])
        .await;
    node.stop().await;
}

#[tokio::test]
async fn script_keeps_writes_after_own_error_and_loses_them_at_limit() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    client
        .expect(&[
            (r#"EVAL "redis.call('SET', 'kept', 1) error('stop')" 0"#, "-ERR"),
            (r#"EVAL "redis.call('SET', 'lost', 1) return ('x'):rep(2^30)" 0"#, "-ERR"),
            ("MGET kept lost", "*2 $1 1 $-1"),
        ])
        .await;
    node.stop().await;
}
