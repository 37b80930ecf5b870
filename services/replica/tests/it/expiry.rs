//! What depends on time: expiry, and the window of idempotency keys.

use std::time::Duration;

use chassis::clock::Clock;
use chassis::testing::Running;
use replica::Config;
use reqwest::StatusCode;
use serde_json::json;
use testkit::eventually;

use crate::sessions::{elected, promote};
use crate::support::{Answer, config, http, send};

/// A node whose clock the test moves.
async fn node(dir: &std::path::Path, clock: &Clock) -> Running<Config> {
    chassis::testing::try_start(config(dir), clock.clone(), replica::start)
        .await
        .expect("it starts")
}

async fn index(node: &Running<Config>) -> u64 {
    let status = send(http().get(format!("{}/v1/replication", node.url))).await.json();
    status["durable_index"].as_u64().expect("an index")
}

#[tokio::test]
async fn a_key_goes_when_its_time_is_over_and_the_log_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::manual(1_000_000);
    let node = node(dir.path(), &clock).await;
    let url = format!("{}/v1/kv/brief", node.url);
    let put = send(http().put(format!("{url}?ttl_seconds=10")).body("v")).await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    clock.advance(Duration::from_millis(9_999));
    assert_eq!(send(http().get(&url)).await.text(), "v");
    clock.advance(Duration::from_millis(1));
    assert_eq!(send(http().get(&url)).await.code(), "key-not-found");
    // Readers only look away; the primary's entry removes it, the same on every node.
    let digest = async || {
        let digest = send(http().get(format!("{}/v1/digest", node.url))).await.json();
        digest["digest"].as_str().unwrap().to_owned()
    };
    eventually("removed", async || digest().await == "0".repeat(32)).await;
    let again = send(http().put(&url).header("if-none-match", "*").body("w")).await;
    assert_eq!(again.status, StatusCode::OK, "{again:?}");
    node.stop().await;
}

#[tokio::test]
async fn a_repeat_with_the_same_key_answers_the_first_result() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::manual(1_000_000);
    let put = async |node: &Running<Config>, key: &str, value: &str| -> Answer {
        let url = format!("{}/v1/kv/{key}", node.url);
        send(http().put(url).header("idempotency-key", "k-1").body(value.to_owned())).await
    };
    let running = node(dir.path(), &clock).await;
    let first = put(&running, "a", "1").await;
    assert_eq!(first.status, StatusCode::OK, "{first:?}");
    let after = index(&running).await;
    let again = put(&running, "a", "1").await;
    assert_eq!(again.header("x-session"), first.header("x-session"));
    assert_eq!(again.json()["replayed"], true);
    assert_eq!(index(&running).await, after, "one entry in the log");
    assert_eq!(put(&running, "a", "2").await.code(), "idempotency-mismatch");
    assert_eq!(put(&running, "b", "1").await.code(), "idempotency-mismatch");
    running.abort().await;

    let running = node(dir.path(), &clock).await;
    let again = put(&running, "a", "1").await;
    assert_eq!(again.header("x-session"), first.header("x-session"), "it survives a restart");
    clock.advance(Duration::from_secs(3600));
    let later = put(&running, "a", "2").await;
    assert_eq!(later.status, StatusCode::OK, "the window is over: {later:?}");
    running.stop().await;
}

#[tokio::test]
async fn what_was_refused_is_refused_again_to_a_repeat() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::manual(1_000_000);
    let create = async |node: &Running<Config>, key: &str| -> Answer {
        let put = http().put(format!("{}/v1/kv/{key}", node.url)).header("if-none-match", "*");
        send(put.header("idempotency-key", "k-1").body("2")).await
    };
    let what = |refused: &Answer| {
        assert_eq!(refused.code(), "precondition-failed", "{refused:?}");
        (refused.json()["key"].clone(), refused.json()["version"].clone())
    };
    let running = node(dir.path(), &clock).await;
    let url = format!("{}/v1/kv/a", running.url);
    let there = send(http().put(&url).body("1")).await;
    let refused = what(&create(&running, "a").await);
    assert_eq!(refused, ("a".into(), there.header("x-session").into()));
    assert_eq!(send(http().delete(&url)).await.status, StatusCode::OK);
    assert_eq!(what(&create(&running, "a").await), refused);
    assert_eq!(create(&running, "b").await.code(), "idempotency-mismatch");
    running.abort().await;

    let running = node(dir.path(), &clock).await;
    assert_eq!(what(&create(&running, "a").await), refused, "it survives a restart");
    clock.advance(Duration::from_secs(3600));
    let later = create(&running, "a").await;
    assert_eq!(later.status, StatusCode::OK, "the window is over: {later:?}");
    running.stop().await;
}

#[tokio::test]
async fn keys_whose_time_is_over_together_go_one_batch_after_the_other() {
    // Some hundreds a second would take longer than `until` waits.
    const BATCHES: usize = 12;
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::manual(1_000_000);
    let node = node(dir.path(), &clock).await;
    for batch in 0..BATCHES {
        let put =
            |i| json!({"op": "put", "key": format!("{batch}/{i}"), "value": "", "ttl_seconds": 1});
        let operations: Vec<_> = (0..1024).map(put).collect();
        let batch = http().post(format!("{}/v1/batch", node.url));
        let put = send(batch.json(&json!({"operations": operations}))).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    }
    clock.advance(Duration::from_secs(1));
    eventually("removed", async || {
        let digest = send(http().get(format!("{}/v1/digest", node.url))).await.json();
        digest["digest"] == "0".repeat(32)
    })
    .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_lives_as_long_on_nodes_whose_clocks_are_wrong() {
    let (cluster, primary) = elected(3).await;
    let others = [(primary + 1) % 3, (primary + 2) % 3];
    let hour = 3_600_000;
    cluster.clocks[others[0]].shift(2 * hour);
    cluster.clocks[others[1]].shift(-2 * hour);
    // Also a clock that was wrong when the node started.
    let mut cluster = cluster;
    for node in others {
        cluster.kill(node).await;
        cluster.run(node).await;
        cluster.ready(node).await;
    }
    let put = async |key: &str, ttl: u64| {
        let url = cluster.url(primary, &format!("/v1/kv/{key}?ttl_seconds={ttl}&ack=all"));
        let put = send(http().put(url).body("v")).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    };
    put("long", 3600).await;
    put("short", 1).await;
    for node in 0..3 {
        eventually("there", async || cluster.get(node, "long").await.status == StatusCode::OK)
            .await;
        eventually("gone", async || {
            cluster.get(node, "short").await.status == StatusCode::NOT_FOUND
        })
        .await;
    }
    // Whatever is set back, and whoever leads: it does not return.
    cluster.clocks.iter().for_each(|clock| clock.shift(-3 * hour));
    for next in [others[1], others[0]] {
        promote(&cluster, next).await;
        for node in 0..3 {
            assert_eq!(cluster.get(node, "short").await.code(), "key-not-found");
            assert_eq!(cluster.get(node, "long").await.text(), "v");
        }
    }
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_set_back_brings_no_key_back() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::shifted();
    let node = node(dir.path(), &clock).await;
    let url = format!("{}/v1/kv/brief", node.url);
    send(http().put(format!("{url}?ttl_seconds=1")).body("v")).await;
    eventually("gone", async || send(http().get(&url)).await.status == StatusCode::NOT_FOUND).await;
    clock.shift(-3_600_000);
    // The entry that removes it comes up to a second later.
    for _ in 0..10 {
        assert_eq!(send(http().get(&url)).await.code(), "key-not-found");
    }
    send(http().put(format!("{url}?ttl_seconds=2")).body("w")).await;
    clock.shift(3_600_000);
    assert_eq!(send(http().get(&url)).await.text(), "w", "nor does it go early");
    node.stop().await;
}

#[tokio::test]
async fn ttl_survives_clock_correction_and_restart_with_wrong_clock() {
    const HOUR_MS: i64 = 3_600_000;
    for wrong_ms in [-2 * HOUR_MS, 2 * HOUR_MS] {
        let (dir, clock) = (tempfile::tempdir().unwrap(), Clock::shifted());
        let put = async |node: &Running<Config>, key: &str| {
            let url = format!("{}/v1/kv/{key}?ttl_seconds=3600", node.url);
            assert_eq!(send(http().put(url).body("v")).await.status, StatusCode::OK);
        };
        clock.shift(wrong_ms);
        let mut running = node(dir.path(), &clock).await;
        put(&running, "before").await;
        clock.shift(0);
        put(&running, "after").await;
        for at_start_ms in [0, wrong_ms, -wrong_ms] {
            running.stop().await;
            clock.shift(at_start_ms);
            running = node(dir.path(), &clock).await;
            let page = send(http().get(format!("{}/v1/kv", running.url))).await.json();
            let items = page["items"].as_array().unwrap();
            assert_eq!(items.len(), 2, "{page}");
            for item in items {
                let left_ms = item["expires_at_ms"].as_u64().unwrap() - clock.unix_ms();
                assert_eq!((left_ms + 600_000) / 1_200_000, 3, "about an hour is left: {page}");
            }
        }
        running.stop().await;
    }
}
