//! The eviction policies, and the requests that count as a use of a key.

use std::ops::Range;

use serde_json::json;

use crate::cluster_fixture::Cluster;
use crate::redis_client::RedisClient;
use crate::redis_large::{await_used_bytes_below, fill, lead, prepare_group, used_bytes, verify};
use crate::redis_operations::info_field;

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
        ["volatile-ttl", "volatile-lru", "volatile-random", "allkeys-random", "noeviction"]
    {
        let (cluster, mut client) = start_cache(1, policy).await;
        assert_eq!(info_field(&mut client, "maxmemory_policy").await.unwrap(), policy);
        assert!(client.call("CONFIG GET maxmemory-policy").await.unwrap().ends_with(policy));
        store(&mut client, "permanent", 0..90, "").await;
        let options = if policy == "allkeys-random" { "" } else { "EX 86400" };
        store(&mut client, "cache", 0..30, options).await;
        if policy == "noeviction" {
            assert!(used_bytes(&cluster, &mut client).await > LIMIT_BYTES);
            continue;
        }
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
