//! The eviction policies, and the requests that count as a use of a key.

use std::ops::Range;

use serde_json::json;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_client::RedisClient;
use crate::redis_large::{
    await_used_bytes_below, fill, lead, prepare_group, start_group, used_bytes, verify,
};
use crate::redis_operations::info_field;
use crate::support::{http, send};

/// Space for 100 of the keys that [`store`] writes.
const LIMIT_BYTES: u64 = 1_010_000;

async fn start_cache(nodes: usize, policy: &str) -> (Cluster, RedisClient) {
    let mut cluster = prepare_group(nodes).await;
    cluster.newer_settings["store"] =
        json!({ "evict_above_bytes": LIMIT_BYTES, "eviction_policy": policy });
    cluster.launch().await;
    let client = lead(&cluster, 0).await;
    (cluster, client)
}

async fn store(client: &mut RedisClient, prefix: &str, numbers: Range<usize>, options: &str) {
    let value = "x".repeat(10_000);
    for number in numbers {
        let command = format!("SET {prefix}{number} {value} {options}");
        client.expect(&[(command.trim_end(), "+OK")]).await;
    }
}

async fn await_eviction(cluster: &Cluster, client: &mut RedisClient) {
    cluster.converged().await;
    await_used_bytes_below(client, LIMIT_BYTES + 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lru_keeps_used_keys_and_evicts_inspected_ones() {
    let (cluster, mut client) = start_cache(1, "allkeys-lru").await;
    fill(&mut client, "SADD", "hot", 0..300).await;
    fill(&mut client, "SADD", "cold", 0..300).await;
    store(&mut client, "k", 0..80, "").await;
    let uses = [
        "GET k0",
        "TOUCH k1",
        "APPEND k2 x",
        "SETNX k3 x",
        r#"EVAL "return redis.call('strlen', 'k4')" 0"#,
        "SCARD hot",
    ];
    client.pipeline(&uses).await;
    cluster.get(0, "k5").await;
    client.pipeline(&["EXISTS k6", "TTL k7", "TYPE k8", "SCAN 0 COUNT 1000"]).await;
    verify(&cluster, 0).await;

    store(&mut client, "k", 80..140, "").await;
    await_eviction(&cluster, &mut client).await;
    client
        .expect(&[("EXISTS hot k0 k1 k2 k3 k4 k5", ":7"), ("EXISTS cold k6 k7 k8 k9", ":0")])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volatile_ttl_keeps_short_lived_keys_that_clients_read() {
    let (cluster, mut client) = start_cache(1, "volatile-ttl").await;
    store(&mut client, "cold", 0..110, "EX 86400").await;
    client.pipeline(&["GET hot0", "MGET hot1 hot2"]).await;
    store(&mut client, "hot", 0..3, "EX 3000").await;
    store(&mut client, "cold", 110..220, "EX 86400").await;
    await_eviction(&cluster, &mut client).await;
    client.expect(&[("EXISTS hot0 hot1 hot2", ":3")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_policy_is_reported_and_evicts_only_its_keys() {
    for policy in
        ["volatile-ttl", "volatile-lru", "volatile-random", "volatile-lfu", "allkeys-random"]
    {
        let (cluster, mut client) = start_cache(1, policy).await;
        assert_eq!(info_field(&mut client, "maxmemory_policy").await.unwrap(), policy);
        assert!(client.call("CONFIG GET maxmemory-policy").await.unwrap().ends_with(policy));
        store(&mut client, "permanent", 0..90, "").await;
        let options = if policy == "allkeys-random" { "" } else { "EX 86400" };
        store(&mut client, "cache", 0..30, options).await;
        await_eviction(&cluster, &mut client).await;
        if policy.starts_with("volatile") {
            assert!(client.call("KEYS permanent*").await.unwrap().starts_with("*90 "), "{policy}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_primary_evicts_by_last_write_and_its_own_reads() {
    let (cluster, mut client) = start_cache(3, "allkeys-lru").await;
    store(&mut client, "k", 0..80, "").await;
    store(&mut client, "k", 0..1, "").await;
    cluster.converged().await;
    let mut client = lead(&cluster, 1).await;
    client.expect(&[("TOUCH k1", ":1")]).await;
    store(&mut client, "k", 80..120, "").await;
    await_eviction(&cluster, &mut client).await;
    client.expect(&[("EXISTS k0 k1 k22 k119", ":4"), ("EXISTS k2 k3 k21", ":0")]).await;
    verify(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_with_nothing_to_evict_rejects_new_data_and_lets_workers_drain_it() {
    for policy in ["noeviction", "volatile-lru"] {
        let (cluster, mut client) = start_cache(1, policy).await;
        assert_eq!(info_field(&mut client, "maxmemory_policy").await.unwrap(), policy);
        client.expect(&[("RPUSH jobs a b", ":2"), ("SETRANGE large 2000000 x", ":2000001")]).await;
        assert!(used_bytes(&cluster, &mut client).await > LIMIT_BYTES);
        let reserve =
            r#"EVAL "return redis.call('zadd', 'busy', 1, redis.call('lpop', 'jobs'))" 0"#;
        client
            .expect(&[
                ("SET new 1", "-OOM command not allowed when used memory > 'maxmemory'."),
                (r#"EVAL "redis.call('set', 'new', 1)" 0"#, "-OOM"),
                (reserve, ":1"),
            ])
            .await;
        let replies = client.pipeline(&["MULTI", "DEL jobs", "SET new 1", "EXEC"]).await;
        assert!(replies[3].starts_with("-OOM"), "{replies:?}");
        assert_eq!(cluster.put(0, "new", "1").await.status, 507);
        client.expect(&[("LPOP jobs", "$1 b"), ("DEL large new", ":1")]).await;
        await_eviction(&cluster, &mut client).await;
        client.expect(&[("SET new 1", "+OK")]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lfu_keeps_frequently_read_keys_during_scan() {
    let (cluster, mut client) = start_cache(1, "allkeys-lfu").await;
    store(&mut client, "hot", 0..3, "").await;
    for _ in 0..10 {
        client.pipeline(&["GET hot0", r#"EVAL_RO "redis.call('get', 'hot1')" 0"#]).await;
        cluster.get(0, "hot2").await;
    }
    for number in 0..150 {
        client.expect(&[(&format!("GET once{number}"), "$-1")]).await;
        store(&mut client, "once", number..number + 1, "").await;
    }
    await_eviction(&cluster, &mut client).await;
    client
        .expect(&[("EXISTS hot0 hot1 hot2", ":3"), ("OBJECT IDLETIME hot0", "-ERR An LFU")])
        .await;
    assert!(integer(&mut client, "OBJECT FREQ hot0").await > 1);
}

async fn integer(client: &mut RedisClient, command: &str) -> u64 {
    client.call(command).await.unwrap()[1..].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_time_grows_until_read_or_write_without_eviction() {
    let (_cluster, mut client) = start_group(1).await;
    client
        .expect(&[("MSET idle 1 read 1 written 1", "+OK"), ("OBJECT FREQ idle", "-ERR An LFU")])
        .await;
    eventually("the keys are idle", async || {
        integer(&mut client, "OBJECT IDLETIME idle").await >= 2
    })
    .await;
    client.pipeline(&["GET read", "SET written 2"]).await;
    for key in ["read", "written"] {
        let seconds = integer(&mut client, &format!("OBJECT IDLETIME {key}")).await;
        assert!(seconds < integer(&mut client, "OBJECT IDLETIME idle").await, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_set_accepts_only_limit_and_policy_in_effect() {
    let (_cluster, mut client) = start_cache(1, "allkeys-lru").await;
    client
        .expect(&[
            ("CONFIG SET maxmemory 1010K maxmemory-policy ALLKEYS-LRU", "+OK"),
            ("CONFIG SET maxmemory 1010kb", "-ERR CONFIG SET failed"),
            ("CONFIG SET maxmemory-policy noeviction", "-ERR CONFIG SET failed"),
        ])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fast_writer_of_collections_gets_no_error_and_cache_returns_to_limit() {
    let (cluster, mut client) = start_cache(1, "allkeys-lru").await;
    let script = "local item = string.rep(string.rep('x', 1000), 100) \
                  return redis.call('rpush', KEYS[1], item, item)";
    let commands =
        Vec::from_iter((0..100).map(|number| format!(r#"EVAL "{script}" 1 list{number}"#)));
    let replies = client.pipeline(&Vec::from_iter(commands.iter().map(String::as_str))).await;
    assert_eq!(replies, [":2"; 100]);
    await_eviction(&cluster, &mut client).await;
    verify(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotency_key_outlasts_eviction_flush_and_keys_of_other_clients() {
    let (cluster, mut client) = start_cache(1, "volatile-ttl").await;
    let http = http();
    let put = async |idempotency_key: &str, value: &str| {
        let request = http.put(cluster.url(0, "/v1/kv/key")).body(value.to_owned());
        send(request.header("idempotency-key", idempotency_key)).await.json()
    };
    let first = put("first", "old").await;
    for number in 0..200 {
        put(&format!("other-{number}"), "other").await;
    }
    // These keys expire after the idempotency keys.
    store(&mut client, "k", 0..150, "EX 86400").await;
    await_eviction(&cluster, &mut client).await;
    client.expect(&[("FLUSHALL", "+OK"), ("SET key new", "+OK")]).await;
    let retried = put("first", "old").await;
    assert_eq!((&retried["version"], &retried["replayed"]), (&first["version"], &json!(true)));
    assert_eq!(cluster.get(0, "key").await.text(), "new");
}
