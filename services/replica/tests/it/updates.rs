//! Increments and TTL changes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use chassis::clock::Clock;
use chassis::testing::token_entry;
use client::replica::{ReadOptions, Replica, WriteOptions};
use futures_util::future::join_all;
use replica::Failover;
use reqwest::RequestBuilder;
use serde_json::json;
use testkit::eventually;

use crate::cluster_fixture::{ADMIN_TOKEN, Cluster};
use crate::support::{http, send, send_expiring, start_standalone};
use crate::{expiry, slots};

fn increment(url: &str, key: &str, by: i64) -> RequestBuilder {
    http().post(format!("{url}/v1/increment/{key}")).json(&json!({ "by": by }))
}

#[tokio::test]
async fn increment_accepts_only_canonical_integers_within_range() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let key = format!("{}/v1/kv/n", node.url);
    let min = i64::MIN.to_string();
    let max = i64::MAX.to_string();
    let mut cases = vec![
        ("0", -1, Ok(-1)),
        ("41", 0, Ok(41)),
        (&*min, i64::MAX, Ok(-1)),
        ("0", i64::MIN, Ok(i64::MIN)),
        (&*max, 1, Err("overflow")),
        (&*min, -1, Err("overflow")),
    ];
    let invalid = ["", "-", "+1", "01", "-0", " 1", "1\n", "1.0", "1e3", "9223372036854775808"];
    cases.extend(invalid.map(|value| (value, 1, Err("not-integer"))));
    for (value, by, expected) in cases {
        let put = send(http().put(&key).body(value.to_owned())).await;
        let response = send(increment(&node.url, "n", by)).await;
        let stored = send(http().get(&key)).await;
        match expected {
            Ok(sum) => {
                assert_eq!(response.json()["value"], sum, "{value:?}");
                assert_eq!(stored.text(), sum.to_string());
                assert_eq!(stored.header("etag"), response.header("etag"));
            }
            Err(reason) => {
                assert_eq!(response.code(), "conflict", "{value:?}");
                assert_eq!(response.json()["reason"], reason, "{value:?}");
                assert_eq!(stored.header("etag"), put.header("etag"));
            }
        }
    }
    let default = send(http().post(format!("{}/v1/increment/new", node.url))).await;
    assert_eq!(default.json()["value"], 1);
    node.stop().await;
}

#[tokio::test]
async fn retry_returns_first_result_also_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = start_standalone(dir.path()).await;
    let once = async |url: &str, key, by, id: &str| {
        send(increment(url, key, by).header("idempotency-key", id)).await
    };
    let first = once(&node.url, "n", 5, "a").await;
    let next = send(increment(&node.url, "n", 1).header("if-match", first.header("etag"))).await;
    assert_eq!(next.json()["value"], 6);
    for (name, value) in [("if-match", first.header("etag")), ("if-none-match", "*")] {
        let stale = send(increment(&node.url, "n", 1).header(name, value)).await;
        assert_eq!(stale.code(), "precondition-failed");
    }
    send(http().put(format!("{}/v1/kv/text", node.url)).body("x")).await;
    assert_eq!(once(&node.url, "text", 1, "b").await.code(), "conflict");
    send(http().delete(format!("{}/v1/kv/text", node.url))).await;

    node.stop().await;
    node = start_standalone(dir.path()).await;
    let retry = once(&node.url, "n", 5, "a").await;
    assert_eq!((&retry.json()["value"], &retry.json()["replayed"]), (&json!(5), &json!(true)));
    assert_eq!(retry.header("etag"), first.header("etag"));
    assert_eq!(once(&node.url, "n", 6, "a").await.code(), "idempotency-mismatch");
    assert_eq!(once(&node.url, "text", 1, "b").await.code(), "conflict");
    assert_eq!(send(increment(&node.url, "n", 1)).await.json()["value"], 7);
    node.stop().await;
}

#[tokio::test]
async fn ttl_survives_increments_and_changes_without_value() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::manual(1_000_000);
    let node = expiry::node(dir.path(), &clock).await;
    let url = |route: &str, key: &str| format!("{}/v1/{route}/{key}", node.url);
    let ttl = |seconds: u64| json!({ "ttl_seconds": seconds });
    let count = async || send(http().post(url("increment", "n")).json(&ttl(10))).await.json();
    assert_eq!(count().await["value"], 1);
    clock.advance(Duration::from_millis(6_500));
    assert_eq!(count().await["value"], 2);
    assert_eq!(send(http().get(url("kv", "n"))).await.header("x-ttl-seconds"), "4");
    clock.advance(Duration::from_millis(3_500));
    assert_eq!(send(http().post(url("ttl", "n")).json(&ttl(5))).await.code(), "key-not-found");
    assert_eq!(count().await["value"], 1);

    let put = http().put(url("kv", "s?ttl_seconds=10")).header("content-type", "image/png");
    let put = send(put.body(vec![0xff])).await;
    let extended = send(http().post(url("ttl", "s")).json(&ttl(100))).await;
    assert_eq!(send(http().delete(url("ttl", "n"))).await.status, 200);
    let stale = send(http().delete(url("ttl", "s")).header("if-match", put.header("etag"))).await;
    assert_eq!(stale.code(), "precondition-failed");
    clock.advance(Duration::from_secs(99));
    let kept = send(http().get(url("kv", "s"))).await;
    assert_eq!((&kept.body[..], kept.header("content-type")), (&[0xff][..], "image/png"));
    assert_eq!((kept.header("etag"), kept.header("x-ttl-seconds")), (extended.header("etag"), "1"));
    clock.advance(Duration::from_secs(1));
    assert_eq!(send(http().get(url("kv", "s"))).await.code(), "key-not-found");
    let permanent = send(http().get(url("kv", "n"))).await;
    assert_eq!((permanent.text(), permanent.headers.get("x-ttl-seconds")), ("1", None));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn result_that_depends_on_uncommitted_write_is_withheld() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    let url = cluster.url(0, "");
    assert_eq!(cluster.put(1, "gone", "1").await.status, 200);
    assert_eq!(send(http().delete(cluster.url(1, "/v1/ttl/gone"))).await.status, 200);
    cluster.kill(1).await;
    send(http().put(format!("{url}/v1/kv/text?ack=async")).body("x")).await;
    send(http().delete(format!("{url}/v1/kv/gone?ack=async"))).await;
    assert_eq!(send(increment(&url, "n?ack=async", 1)).await.json()["value"], 1);
    let remove_ttl = || http().delete(format!("{url}/v1/ttl/gone"));
    for request in [increment(&url, "text", 1), remove_ttl(), increment(&url, "n", 0)] {
        assert_eq!(send_expiring(request).await.code(), "indeterminate");
    }
    assert_eq!(send(increment(&url, "text?ack=async", 1)).await.code(), "conflict");
    cluster.run(1).await;
    assert_eq!(send(increment(&url, "text", 1)).await.code(), "conflict");
    assert_eq!(send(remove_ttl()).await.code(), "key-not-found");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_and_their_idempotency_keys_move_with_slots() {
    let [a, b] = slots::start(1, Failover::Static).await;
    let count = async |cluster: &Cluster, i: i64, id: &str| {
        let request = increment(&cluster.url(0, ""), &format!("n/{i}"), i);
        send(request.header("idempotency-key", format!("{id}{i}"))).await.json()["value"].clone()
    };
    for i in 1..=8 {
        assert_eq!(count(&b, i, "first").await, i);
    }
    slots::move_slots(&a, json!({"rebalance": true})).await;
    for i in 1..=8 {
        assert_eq!(count(&b, i, "second").await, 2 * i);
    }
    slots::settled([&a, &b], [512, 512]).await;
    for i in 1..=8 {
        assert_eq!(count(&a, i, "first").await, i);
        assert_eq!(count(&a, i, "third").await, 3 * i);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_increments_count_exactly_once_through_failover() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let app = token_entry("app", "roles = ['read', 'write']\nprefixes = ['hits/']");
    std::fs::write(file.path(), app + &token_entry(ADMIN_TOKEN, "roles = ['admin']")).unwrap();
    let tokens_file = file.path().to_str().unwrap().to_owned();
    let mut cluster = Cluster::start(3, move |config| {
        config.replication.failover = Failover::Manual;
        config.auth.tokens_file.clone_from(&tokens_file);
    })
    .await;
    let authorization = Some("Bearer app".parse().unwrap());
    let config = client::http::Config { authorization, ..Default::default() };
    let urls = cluster.public.iter().map(|relay| relay.url.parse().unwrap());
    let store = Replica::new(client::http::Client::new(config, urls).unwrap()).session();
    let acknowledged = AtomicUsize::new(0);
    let is_done = AtomicBool::new(false);
    let count = async || {
        let mut values = Vec::new();
        while !is_done.load(SeqCst) {
            let idempotency_key = Some(client::idempotency_key());
            let options = WriteOptions { idempotency_key, ..WriteOptions::default() };
            let attempt = async || store.increment(b"hits/a/../b", 1, &options).await;
            values.push(eventually("the increment succeeds", attempt).await.value);
            acknowledged.fetch_add(1, SeqCst);
        }
        values
    };
    let progress = async || {
        let goal = acknowledged.load(SeqCst) + 40;
        eventually("increments succeed", async || acknowledged.load(SeqCst) >= goal).await;
    };
    let fail_over = async {
        let old = cluster.primary().await;
        progress().await;
        cluster.kill(old).await;
        let mut survivors = (0..3).filter(|node| *node != old).cycle();
        eventually("the more up-to-date survivor is promoted", async || {
            let url = cluster.url(survivors.next().unwrap(), "/v1/replication/promote");
            send(http().post(url).bearer_auth(ADMIN_TOKEN)).await.status == 200
        })
        .await;
        progress().await;
        is_done.store(true, SeqCst);
    };
    let (values, ()) = tokio::join!(join_all((0..8).map(|_| count())), fail_over);
    let mut values = values.concat();
    values.sort_unstable();
    assert_eq!(values, Vec::from_iter(1..=values.len() as i64));

    let options = ReadOptions::default();
    let read = async || store.get_many(&["hits/none", "hits/a/../b"], &options).await;
    let read = eventually("a survivor serves the session", read).await;
    let read: Vec<_> = read.into_iter().map(|found| found.map(|item| item.value)).collect();
    assert_eq!(read, [None, Some(values.len().to_string().into())]);
    cluster.converged().await;
}
