//! Time-dependent behavior: key expiry and the idempotency window.

use std::time::Duration;

use chassis::clock::Clock;
use chassis::testing::Running;
use replica::Config;
use reqwest::StatusCode;
use serde_json::json;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::support::{BufferedResponse, config, http, send};

/// Starts a standalone node with a clock that the test controls.
pub(crate) async fn node(dir: &std::path::Path, clock: &Clock) -> Running<Config> {
    let mut config = config(dir);
    // Deadlines start from this clock but expire in real time, so they must cover the whole test.
    config.replication.wait_timeout_ms = 600_000;
    chassis::testing::try_start(config, clock.clone(), replica::start)
        .await
        .expect("the node starts")
}

async fn index(node: &Running<Config>) -> u64 {
    let status = send(http().get(format!("{}/v1/replication", node.url))).await.json();
    status["durable_index"].as_u64().expect("an index")
}

#[tokio::test]
async fn expired_key_is_hidden_and_then_deleted_through_log() {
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
    // Reads only hide an expired key. A log entry from the primary deletes it, identically on every
    // node.
    let digest = async || {
        let digest = send(http().get(format!("{}/v1/digest", node.url))).await.json();
        digest["digest"].as_str().unwrap().to_owned()
    };
    eventually("the expired keys are deleted", async || digest().await == "0".repeat(32)).await;
    let again = send(http().put(&url).header("if-none-match", "*").body("w")).await;
    assert_eq!(again.status, StatusCode::OK, "{again:?}");
    node.stop().await;
}

#[tokio::test]
async fn retry_with_same_idempotency_key_returns_first_result() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::manual(1_000_000);
    let put = async |node: &Running<Config>, key: &str, value: &str| -> BufferedResponse {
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
    assert_eq!(
        again.header("x-session"),
        first.header("x-session"),
        "the result survives a restart"
    );
    clock.advance(Duration::from_secs(3600));
    let later = put(&running, "a", "2").await;
    assert_eq!(later.status, StatusCode::OK, "the window has expired: {later:?}");
    running.stop().await;
}

#[tokio::test]
async fn retry_of_failed_precondition_returns_same_failure() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::manual(1_000_000);
    let create = async |node: &Running<Config>, key: &str| -> BufferedResponse {
        let put = http().put(format!("{}/v1/kv/{key}", node.url)).header("if-none-match", "*");
        send(put.header("idempotency-key", "k-1").body("2")).await
    };
    let conflict = |rejected: &BufferedResponse| {
        assert_eq!(rejected.code(), "precondition-failed", "{rejected:?}");
        (rejected.json()["key"].clone(), rejected.json()["version"].clone())
    };
    let running = node(dir.path(), &clock).await;
    let url = format!("{}/v1/kv/a", running.url);
    let existing = send(http().put(&url).body("1")).await;
    let rejected = conflict(&create(&running, "a").await);
    assert_eq!(rejected, ("a".into(), existing.header("x-session").into()));
    assert_eq!(send(http().delete(&url)).await.status, StatusCode::OK);
    assert_eq!(conflict(&create(&running, "a").await), rejected);
    assert_eq!(create(&running, "b").await.code(), "idempotency-mismatch");
    running.abort().await;

    let running = node(dir.path(), &clock).await;
    assert_eq!(conflict(&create(&running, "a").await), rejected, "the result survives a restart");
    clock.advance(Duration::from_secs(3600));
    let later = create(&running, "a").await;
    assert_eq!(later.status, StatusCode::OK, "the window has expired: {later:?}");
    running.stop().await;
}

#[tokio::test]
async fn keys_expiring_together_are_deleted_in_consecutive_batches() {
    // At a few hundred deletions per second, this many batches would exceed the timeout of
    // `eventually`.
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
    eventually("the expired keys are deleted", async || {
        let digest = send(http().get(format!("{}/v1/digest", node.url))).await.json();
        digest["digest"] == "0".repeat(32)
    })
    .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ttl_is_unaffected_by_clock_skew_between_nodes() {
    let (mut cluster, primary) = Cluster::elected(3).await;
    let others = [(primary + 1) % 3, (primary + 2) % 3];
    let hour = 3_600_000;
    cluster.clocks[others[0]].shift(2 * hour);
    cluster.clocks[others[1]].shift(-2 * hour);
    // Restart the nodes, so that their clocks are already skewed at startup.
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
        eventually("the key is replicated", async || {
            cluster.get(node, "long").await.status == StatusCode::OK
        })
        .await;
        eventually("the key has expired", async || {
            cluster.get(node, "short").await.status == StatusCode::NOT_FOUND
        })
        .await;
    }
    // An expired key stays expired after clocks are set back and after any change of primary.
    for clock in &cluster.clocks {
        clock.shift(-3 * hour);
    }
    for next in [others[1], others[0]] {
        cluster.promote(next).await;
        for node in 0..3 {
            assert_eq!(cluster.get(node, "short").await.code(), "key-not-found");
            assert_eq!(cluster.get(node, "long").await.text(), "v");
        }
    }
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_set_back_revives_no_expired_key() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::shifted();
    let node = node(dir.path(), &clock).await;
    let url = format!("{}/v1/kv/brief", node.url);
    send(http().put(format!("{url}?ttl_seconds=1")).body("v")).await;
    eventually("the key has expired", async || {
        send(http().get(&url)).await.status == StatusCode::NOT_FOUND
    })
    .await;
    clock.shift(-3_600_000);
    // The entry that deletes the key is logged up to one second later.
    for _ in 0..10 {
        assert_eq!(send(http().get(&url)).await.code(), "key-not-found");
    }
    let put = send(http().put(format!("{url}?ttl_seconds=600")).body("w")).await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    clock.shift(3_600_000);
    assert_eq!(send(http().get(&url)).await.text(), "w", "the key must not expire early");
    node.stop().await;
}

#[tokio::test]
async fn ttl_survives_clock_correction_and_restart_with_wrong_clock() {
    const HOUR_MS: i64 = 3_600_000;
    for wrong_ms in [-2 * HOUR_MS, 2 * HOUR_MS] {
        let dir = tempfile::tempdir().unwrap();
        let clock = Clock::shifted();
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

#[tokio::test]
async fn keys_with_one_expiry_time_are_deleted_once_in_full_batches() {
    const BATCHES: usize = 4;
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::manual(1_000_000);
    let node = node(dir.path(), &clock).await;
    for batch in 0..BATCHES {
        let put = |key| json!({"op": "put", "key": format!("{key}/{batch}"), "value": "", "ttl_seconds": 10});
        let operations: Vec<_> = (0..api::replica::MAX_BATCH_OPERATIONS).map(put).collect();
        let request = http().post(format!("{}/v1/batch", node.url));
        let response = send(request.json(&json!({"operations": operations}))).await;
        assert_eq!(response.status, StatusCode::OK, "{response:?}");
    }
    let written = send(http().get(format!("{}/v1/replication", node.url))).await.json();
    let url = format!("{}/v1/changes?from={}", node.url, written["last"].as_str().unwrap());
    clock.advance(Duration::from_secs(10));
    let mut expired = std::collections::BTreeSet::new();
    for (_, event) in crate::streams::events(&url, None, BATCHES).await {
        let changes = event["changes"].as_array().unwrap();
        expired.extend(changes.iter().map(|change| change["key"].to_string()));
    }
    assert_eq!(expired.len(), BATCHES * api::replica::MAX_BATCH_OPERATIONS);
    node.stop().await;
}

#[tokio::test]
async fn reboot_with_clock_far_ahead_expires_no_key_early() {
    let dir = tempfile::tempdir().unwrap();
    // A manual clock has no uptime, so each start looks like a reboot.
    let clock = Clock::manual(1_800_000_000_000);
    let running = node(dir.path(), &clock).await;
    let put = http().put(format!("{}/v1/kv/session?ttl_seconds=600", running.url));
    assert_eq!(send(put.body("v")).await.status, StatusCode::OK);
    running.stop().await;

    clock.advance(Duration::from_hours(48));
    let running = node(dir.path(), &clock).await;
    let url = format!("{}/v1/kv/session", running.url);
    assert_eq!(send(http().get(&url)).await.text(), "v");
    clock.advance(Duration::from_secs(600));
    assert_eq!(send(http().get(&url)).await.code(), "key-not-found");
}
