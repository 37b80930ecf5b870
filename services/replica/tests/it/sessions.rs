//! Client state across a change of primary: session tokens, idempotency keys and page cursors.

use replica::Failover;
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::Link;
use tokio_util::task::TaskTracker;

use crate::cluster_fixture::Cluster;
use crate::slots;
use crate::support::{BufferedResponse, http, send};

fn position(text: &Value) -> api::replica::Position {
    text.as_str().expect("a position").parse().expect("a position")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_of_lost_write_returns_last_common_position() {
    let (cluster, old) = Cluster::elected(3).await;
    let next = (old + 1) % 3;
    let other = (old + 2) % 3;
    let kept = cluster.put(old, "a", "kept").await;
    cluster.converged().await;
    cluster.link(old, Link::Cut);
    let async_url = cluster.url(old, "/v1/kv/a?ack=async");
    let lost = send(http().put(&async_url).body("lost")).await;
    assert_eq!(lost.status, StatusCode::OK, "{lost:?}");
    let read = cluster.get(old, "a").await;
    assert_eq!(
        (read.text(), read.header("x-committed")),
        ("lost", "false"),
        "the read is marked as uncommitted"
    );
    cluster.promote(next).await;
    let after = cluster.put(next, "b", "1").await;
    assert_eq!(after.status, StatusCode::OK, "{after:?}");
    for reader in [next, other] {
        let url = cluster.url(reader, "/v1/kv/a");
        let with = async |token: &BufferedResponse| {
            send(http().get(&url).header("x-session", token.header("x-session"))).await
        };
        let rejected = with(&lost).await;
        assert_eq!(
            (rejected.status, rejected.code().as_str()),
            (StatusCode::CONFLICT, "history-lost")
        );
        let common = position(&rejected.json()["last_common"]);
        let at = |response: &BufferedResponse| position(&json!(response.header("x-session")));
        assert!(at(&kept) <= common && common < at(&lost), "{common} of {kept:?} and {lost:?}");
        let token = common.to_string();
        let read = send(http().get(&url).header("x-session", token)).await;
        assert_eq!(read.text(), "kept", "the common position is readable");
        assert_eq!(with(&kept).await.text(), "kept");
        assert_eq!(with(&after).await.status, StatusCode::OK);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_of_lost_write_is_rejected_after_its_slot_has_moved() {
    let [a, b] = slots::start(3, Failover::Manual).await;
    let old = a.primary().await;
    let next = (old + 1) % 3;
    let kept = a.put(old, "key", "kept").await;
    a.converged().await;
    a.link(old, Link::Cut);
    let lost = send(http().put(a.url(old, "/v1/kv/key?ack=async")).body("lost")).await;
    assert_eq!(lost.status, StatusCode::OK, "{lost:?}");
    a.promote(next).await;
    assert_eq!(a.put(next, "other", "1").await.status, StatusCode::OK);
    a.link(old, Link::Open);
    a.converged().await;
    slots::move_slots(&a, json!({"slots": "0-1023", "to": "b"})).await;
    slots::settled([&a, &b], [0, 1024]).await;

    let nodes = [&a, &b].into_iter().flat_map(|group| (0..3).map(|node| group.url(node, "")));
    for node in nodes {
        let get = |path| http().get(format!("{node}{path}"));
        let batch = http().post(format!("{node}/v1/batch/get")).json(&json!({"keys": ["key"]}));
        let strong = get("/v1/kv/key?consistency=strong");
        for read in [get("/v1/kv/key"), strong, get("/v1/elements/key"), get("/v1/kv"), batch] {
            let rejected = send(read.header("x-session", lost.header("x-session"))).await;
            assert_eq!(rejected.code(), "history-lost", "{rejected:?}");
        }
        let read = send(get("/v1/kv/key").header("x-session", kept.header("x-session"))).await;
        assert_eq!(read.text(), "kept", "{read:?}");
        let eventual = get("/v1/kv/key?consistency=eventual");
        let read = send(eventual.header("x-session", lost.header("x-session"))).await;
        assert_eq!(read.status, StatusCode::OK, "{read:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_is_deduplicated_by_next_primary_and_after_restart() {
    let (mut cluster, old) = Cluster::elected(3).await;
    let next = (old + 1) % 3;
    let batch = json!({"operations": [{"op": "put", "key": "n", "value": "1"}]});
    let write = async |cluster: &Cluster, node: usize| {
        let batch = http().post(cluster.url(node, "/v1/batch")).json(&batch);
        send(batch.header("idempotency-key", "once")).await
    };
    let first = write(&cluster, old).await;
    assert_eq!(first.status, StatusCode::OK, "{first:?}");
    // The quorum need not have included the successor.
    cluster.converged().await;
    cluster.kill(old).await;
    cluster.promote(next).await;
    let check = |again: &BufferedResponse| {
        assert_eq!(again.header("x-session"), first.header("x-session"), "{again:?}");
        assert_eq!(again.json()["replayed"], true);
    };
    check(&write(&cluster, next).await);
    cluster.run(old).await;
    for node in 0..3 {
        cluster.kill(node).await;
    }
    for node in 0..3 {
        cluster.run(node).await;
    }
    check(&write(&cluster, old).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn pagination_skips_and_repeats_no_key_under_concurrent_writes() {
    let cluster = Cluster::start(2, |_| ()).await;
    let stable_key = |i: usize| format!("p/{i:03}");
    for i in 0..60 {
        cluster.put(0, &stable_key(i), "stays").await;
    }
    cluster.converged().await;
    let stop = tokio_util::sync::CancellationToken::new();
    let url = cluster.url(0, "/v1/kv");
    let stopped = stop.clone();
    let writer = TaskTracker::new().spawn(async move {
        let http = http();
        for i in (0..60).cycle() {
            // Transient keys sort between the stable ones, both before and after the reader's
            // cursor.
            let key = format!("{url}/p/{i:03}x");
            send(http.put(&key).body("goes")).await;
            send(http.put(format!("{url}/p/{i:03}")).body("stays")).await;
            send(http.delete(&key)).await;
            if stopped.is_cancelled() {
                return;
            }
        }
    });
    for _ in 0..3 {
        let mut listed = Vec::new();
        let mut start = String::new();
        let mut session = String::new();
        loop {
            let path = format!("/v1/kv?prefix=p/&limit=7{start}");
            let mut page = http().get(cluster.url(1, &path));
            if !session.is_empty() {
                page = page.header("x-session", &session);
            }
            let page = send(page).await;
            assert_eq!(page.status, StatusCode::OK, "{page:?}");
            session = page.header("x-session").to_owned();
            let items = page.json()["items"].clone();
            let stable = items.as_array().unwrap().iter().filter(|item| item["value"] == "stays");
            listed.extend(stable.map(|item| item["key"].as_str().unwrap().to_owned()));
            let Some(next) = page.json()["next"].as_str().map(str::to_owned) else { break };
            start = format!("&start={next}");
        }
        assert_eq!(listed, (0..60).map(stable_key).collect::<Vec<_>>());
    }
    stop.cancel();
    writer.await.unwrap();
}
