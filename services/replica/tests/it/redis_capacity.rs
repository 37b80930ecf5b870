//! A store without capacity: the writes that a full disk accepts, and eviction.

use serde_json::json;

use crate::cluster_fixture::Cluster;
use crate::redis_client::{RedisClient, prepare_cluster};
use crate::redis_operations::{await_field, info_field};
use crate::support::{http, metric, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_group_accepts_only_commands_that_shrink_it() {
    let mut cluster = prepare_cluster(3, "all").await;
    cluster.launch().await;
    cluster.promote(0).await;
    cluster.converged().await;
    let data = [
        "RPUSH list a b c d e f g h",
        "HSET hash a 1 b 2",
        "SADD set a b",
        "ZADD zset 1 a 2 b 3 c",
    ];
    let mut client = RedisClient::of_node(&cluster, 0).await;
    assert_eq!(client.pipeline(&data).await, [":8", ":2", ":2", ":3"]);
    client.expect(&[("MSET a 1 b 2 c 3", "+OK")]).await;
    for node in 0..3 {
        cluster.kill(node).await;
    }
    for node in 0..3 {
        cluster.run_with(node, |config| config.store.min_free_bytes = 1 << 60).await.unwrap();
    }
    cluster.promote(0).await;
    cluster.converged().await;

    let mut client = RedisClient::of_node(&cluster, 0).await;
    client
        .expect(&[
            ("SET new 1", "-OOM"),
            ("INCR a", "-OOM"),
            ("RPUSH list i", "-OOM"),
            ("LPOP list", "$1 a"),
            ("BLPOP list 0", "*2 $4 list $1 b"),
            ("LTRIM list 1 -1", "+OK"),
            ("HDEL hash a", ":1"),
            ("SREM set a", ":1"),
            ("ZREM zset a", ":1"),
            ("ZPOPMIN zset", "*2 $1 b $1 2"),
            ("GETDEL a", "$1 1"),
            ("EXPIRE b 100000", ":1"),
            ("EXPIRE b 90000", ":1"),
            ("EXPIRE b 200000", "-OOM"),
            ("PERSIST b", "-OOM"),
            (r#"EVAL "return redis.call('lpop', 'list')" 0"#, "$1 d"),
            (
                r#"EVAL "redis.call('set', 'new', redis.call('lpop', 'list') .. 'longer')" 0"#,
                "-OOM",
            ),
        ])
        .await;
    let transaction = client.pipeline(&["MULTI", "LPOP list", "DEL c", "EXEC"]).await;
    assert_eq!(transaction[3], "*2 $1 e :1");
    let mixed = client.pipeline(&["LPOP list", "SET new 1", "GET b", "LPOP list"]).await;
    assert!(mixed[1].starts_with("-OOM"), "{mixed:?}");
    assert_eq!([&mixed[0], &mixed[2], &mixed[3]], ["$1 f", "$1 2", "$1 g"]);
    assert_eq!(cluster.put(0, "b", "3").await.code(), "disk-full");

    cluster.converged().await;
    let mut replica = RedisClient::of_node(&cluster, 1).await;
    replica.expect(&[("LRANGE list 0 -1", "*1 $1 h"), ("EXISTS a c new", ":0")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_evicts_keys_with_earliest_expiry_also_after_restart() {
    let mut cluster = prepare_cluster(3, "quorum").await;
    cluster.launch().await;
    cluster.promote(0).await;
    cluster.converged().await;
    let value = "x".repeat(10_000);
    let set = |number: u32| format!("SET cache{number} {value} EX {}", 100_000 + number);
    let put = async |cluster: &Cluster| {
        let request = http().put(cluster.url(0, "/v1/kv/permanent")).body(value.clone());
        send(request.header("idempotency-key", "once")).await
    };
    let first_put = put(&cluster).await;
    let mut client = RedisClient::of_node(&cluster, 0).await;
    for number in 0..10 {
        client.expect(&[(&set(number), "+OK")]).await;
    }

    // The limit has space for five keys. The other members apply evictions without the setting.
    cluster.kill(0).await;
    cluster.newer_settings["store"] = json!({ "evict_above_bytes": 55_000 });
    cluster.run(0).await;
    cluster.promote(0).await;
    cluster.converged().await;
    let mut client = RedisClient::of_node(&cluster, 0).await;
    await_field(&mut client, "db0", "keys=5,expires=4,").await;
    client.expect(&[(&set(10), "+OK")]).await;
    await_field(&mut client, "evicted_keys", "7").await;
    cluster.converged().await;
    let mut replica = RedisClient::of_node(&cluster, 1).await;
    await_field(&mut replica, "db0", "keys=5,expires=4,").await;
    replica.expect(&[("EXISTS permanent cache7 cache8 cache9 cache10", ":5")]).await;

    assert_eq!(put(&cluster).await.header("etag"), first_put.header("etag"));
    assert_eq!(metric(&cluster.url(0, ""), "replica_evicted_keys_total").await, 7);
    assert_eq!(info_field(&mut client, "maxmemory").await.unwrap(), "55000");
    let settings = "*4 $9 maxmemory $5 55000 $16 maxmemory-policy $12 volatile-ttl";
    client.expect(&[("CONFIG GET maxmemory*", settings)]).await;
}
