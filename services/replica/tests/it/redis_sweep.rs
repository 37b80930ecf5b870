//! The elements of large collections in a running group: the sweep, eviction, a full disk and resyncs.

use serde_json::json;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_client::RedisClient;
use crate::redis_large::{
    await_used_bytes_below, contents, fill, fill_all, lead, prepare_group, start_group, used_bytes,
    verify,
};
use crate::redis_operations::info_field;
use crate::support::{http, metric, send_until_ok};

/// More than the size of a few short keys, and less than that of any large collection.
const FEW_KEYS_BYTES: u64 = 1000;

/// Waits until the primary `node` has swept at least `records`, and knows of no further ones.
async fn await_swept(cluster: &Cluster, node: usize, records: u64) {
    let url = cluster.url(node, "");
    eventually("the metrics show the finished sweep", async || {
        metric(&url, "replica_swept_records_total").await >= records
            && metric(&url, "replica_sweep_pending_ranges").await == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_to_lose_header_frees_its_elements() {
    let (cluster, mut client) = start_group(1).await;
    let removals = [
        "DEL list",
        "SET list 1",
        "PEXPIRE list 1",
        "RENAME other list",
        "FLUSHALL",
        "LTRIM list 0 0",
    ];
    for removal in removals {
        client.expect(&[("FLUSHALL", "+OK"), ("SET other 1", "+OK")]).await;
        fill(&mut client, "RPUSH", "list", 0..300).await;
        assert!(used_bytes(&cluster, &mut client).await > 10 * FEW_KEYS_BYTES);
        assert!(!client.call(removal).await.unwrap().starts_with('-'), "{removal}");
        await_used_bytes_below(&mut client, FEW_KEYS_BYTES).await;
    }
    client.expect(&[("LRANGE list 0 -1", "*1 $9 element-0")]).await;

    let url = cluster.url(0, "/v1/kv/set");
    for request in [http().delete(&url), http().put(&url).body("1")] {
        fill(&mut client, "SADD", "set", 0..300).await;
        assert!(request.send().await.unwrap().status().is_success());
        await_used_bytes_below(&mut client, FEW_KEYS_BYTES).await;
    }
    client.expect(&[("FLUSHALL", "+OK")]).await;
    await_used_bytes_below(&mut client, 1).await;
    await_swept(&cluster, 0, 7 * 300).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweep_spares_renamed_and_recreated_collections_under_writes() {
    let (cluster, mut client) = start_group(3).await;
    fill_all(&mut client, 0..300).await;
    let expected = contents(&mut client).await;
    let expected_bytes = used_bytes(&cluster, &mut client).await;
    for _ in 0..10 {
        client.expect(&[("RENAME hash moved", "+OK"), ("DEL list", ":1")]).await;
        fill(&mut client, "RPUSH", "list", 0..300).await;
        fill(&mut client, "SADD", "hash", 0..300).await;
        client.expect(&[("RENAME moved hash", "+OK")]).await;
    }
    await_used_bytes_below(&mut client, expected_bytes + 1).await;
    assert_eq!(contents(&mut client).await, expected);
    verify(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_primary_without_listener_finishes_sweep_on_full_disk() {
    let (mut cluster, mut client) = start_group(3).await;
    fill(&mut client, "RPUSH", "list", 0..6000).await;
    fill(&mut client, "HSET", "kept", 0..300).await;
    fill(&mut client, "SADD", "set", 0..1000).await;
    client.expect(&[("DEL list", ":1")]).await;
    for node in 0..3 {
        cluster.kill(node).await;
    }
    cluster.run(2).await;
    cluster.newer_settings = json!({});
    for node in [0, 1] {
        cluster.run_with(node, |config| config.store.min_free_bytes = 1 << 60).await.unwrap();
    }
    // The former primary has the longest log, and passes it on in a switchover.
    cluster.promote(0).await;
    cluster.promote(1).await;
    send_until_ok(http().delete(cluster.url(1, "/v1/kv/set"))).await;
    await_swept(&cluster, 1, 1000).await;
    let mut replica = RedisClient::of_node(&cluster, 2).await;
    await_used_bytes_below(&mut replica, 40_000).await;
    replica.expect(&[("HLEN kept", ":300"), ("HGET kept field-7", "$7 value-7")]).await;
    verify(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_store_accepts_removals_from_large_collections() {
    let (mut cluster, mut client) = start_group(1).await;
    fill_all(&mut client, 0..400).await;
    cluster.kill(0).await;
    cluster.run_with(0, |config| config.store.min_free_bytes = 1 << 60).await.unwrap();
    let mut client = lead(&cluster, 0).await;
    client
        .expect(&[
            ("RPUSH list more", "-OOM"),
            ("HSET hash more 1", "-OOM"),
            ("LPOP list", "$9 element-0"),
            ("BRPOP list 0", "*2 $4 list $11 element-399"),
            ("LREM list 1 element-200", ":1"),
            ("LTRIM list 100 -1", "+OK"),
            ("HDEL hash field-1", ":1"),
            ("SREM set element-1", ":1"),
            ("ZREM zset member-1", ":1"),
            ("ZPOPMIN zset", "*2 $8 member-0 $1 0"),
            ("ZREMRANGEBYRANK zset 0 199", ":200"),
            ("XACK stream workers 0-1", ":1"),
            ("XDEL stream 300-1", ":1"),
            ("XTRIM stream MAXLEN 199", ":200"),
            ("EXPIRE set 100000", ":1"),
            ("DEL hash list set zset stream", ":5"),
        ])
        .await;
    await_swept(&cluster, 0, 3 * 390).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eviction_counts_elements_and_removes_no_more_than_necessary() {
    let (mut cluster, mut client) = start_group(1).await;
    for number in 0..10 {
        fill(&mut client, "SADD", &format!("cache{number}"), 0..1000).await;
        client.expect(&[(&format!("EXPIRE cache{number} {}", 100_000 + number), ":1")]).await;
    }
    let set_bytes = used_bytes(&cluster, &mut client).await / 10;
    cluster.kill(0).await;
    let limit = 6 * set_bytes + set_bytes / 2;
    cluster.newer_settings["store"] = json!({ "evict_above_bytes": limit });
    cluster.run(0).await;
    let mut client = lead(&cluster, 0).await;
    await_used_bytes_below(&mut client, limit).await;

    // The keys stay below the limit, although the unswept elements exceed it several times.
    for _ in 0..20 {
        fill(&mut client, "SADD", "brief", 0..300).await;
        client.expect(&[("DEL brief", ":1")]).await;
    }
    await_used_bytes_below(&mut client, limit).await;
    client.expect(&[("EXISTS cache4 cache5 cache6 cache7 cache8 cache9", ":6")]).await;
    assert_eq!(info_field(&mut client, "evicted_keys").await.unwrap(), "4");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resynced_member_has_all_elements_and_sweeps_as_primary() {
    let mut cluster = prepare_group(3).await;
    for node in 0..3 {
        cluster.run_with(node, |config| config.store.log_retention_bytes = 4 << 20).await.unwrap();
    }
    let mut client = lead(&cluster, 0).await;
    cluster.kill(2).await;
    fill_all(&mut client, 0..400).await;
    let last_index = cluster.status(0).await["commit_index"].as_u64().unwrap();
    for _ in 0..6 {
        send_until_ok(http().put(cluster.url(0, "/v1/kv/filler")).body(vec![0; 1 << 20])).await;
    }
    client.expect(&[("DEL filler", ":1")]).await;
    eventually("the log is compacted", async || {
        cluster.status(0).await["first_index"].as_u64().unwrap() > last_index / 2
    })
    .await;

    cluster.run(2).await;
    fill_all(&mut client, 400..600).await;
    // This edit reaches the member through its log.
    cluster.converged().await;
    fill(&mut client, "ZADD", "zset", 600..601).await;
    let expected = contents(&mut client).await;
    verify(&cluster, 0).await;
    let status = cluster.status(2).await;
    assert_eq!(status["resyncs"]["snapshot"], 1);
    assert_eq!(status["min_release"], "0.4.0");
    let mut client = lead(&cluster, 2).await;
    assert_eq!(contents(&mut client).await, expected);
    client.expect(&[("FLUSHALL", "+OK")]).await;
    await_used_bytes_below(&mut client, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn largest_entry_is_replicated_and_replayed_and_larger_write_completes() {
    let (mut cluster, mut client) = start_group(3).await;
    let element = "x".repeat(1_040_000);
    let push = async |client: &mut RedisClient, count: usize| {
        let head = format!("*{}\r\n$5\r\nRPUSH\r\n$4\r\nlist\r\n", count + 2);
        let argument = format!("${}\r\n{element}\r\n", element.len());
        client.send_bytes((head + &argument.repeat(count)).as_bytes()).await;
        client.receive().await.unwrap()
    };
    assert_eq!(push(&mut client, 13).await, ":13");
    cluster.kill(2).await;
    assert_eq!(push(&mut client, 12).await, ":25");

    // This member reads the entry from the primary's WAL.
    cluster.run(2).await;
    cluster.converged().await;
    let mut client = lead(&cluster, 2).await;
    assert_eq!(client.call("LINDEX list 24").await.unwrap(), format!("$1040000 {element}"));
    let mut feed = http().get(cluster.url(2, "/v1/changes?from=0:0")).send().await.unwrap();
    let mut events = Vec::new();
    while !events.windows(12).any(|text| text == br#""key":"list""#) {
        events.extend(feed.chunk().await.unwrap().expect("the feed continues"));
    }
}
