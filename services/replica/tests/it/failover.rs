//! Manual failover: switchovers, lost primaries and their discarded writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use replica::Failover;
use reqwest::StatusCode;
use serde_json::json;
use testkit::{Link, eventually};
use tokio_util::task::TaskTracker;

use crate::cluster_fixture::Cluster;
use crate::support::{BufferedResponse, http, send, send_until_ok};

async fn start(count: usize) -> Cluster {
    Cluster::start(count, |config| config.replication.failover = Failover::Manual).await
}

async fn try_promote(cluster: &Cluster, node: usize) -> BufferedResponse {
    send(http().post(cluster.url(node, "/v1/replication/promote"))).await
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn switchover_fails_no_request_and_loses_no_write() {
    let cluster = start(3).await;
    assert_eq!(cluster.put(0, "old", "x").await.status, StatusCode::OK);
    cluster.converged().await;
    let stop = Arc::new(AtomicBool::new(false));
    let tasks = TaskTracker::new();
    let writer = |node: usize| {
        let keys = cluster.url(node, "/v1/kv");
        let stop = Arc::clone(&stop);
        tasks.spawn(async move {
            let http = http();
            let mut count = 0;
            while !stop.load(Ordering::Relaxed) {
                let put = send(http.put(format!("{keys}/{node}/{count}")).body("x")).await;
                assert_eq!(put.status, StatusCode::OK, "{put:?}");
                count += 1;
            }
            count
        })
    };
    let reader = |node: usize| {
        // The bound is generous enough for a slow machine.
        let path = "/v1/kv/old?consistency=bounded&max_lag_ms=60000";
        let url = cluster.url(node, path);
        let stop = Arc::clone(&stop);
        tasks.spawn(async move {
            let http = http();
            while !stop.load(Ordering::Relaxed) {
                let get = send(http.get(&url)).await;
                assert_eq!((get.status, get.text()), (StatusCode::OK, "x"), "{get:?}");
            }
        })
    };
    let writers: Vec<_> = (0..3).map(writer).collect();
    let readers: Vec<_> = (0..3).map(reader).collect();
    for node in [1, 2, 0] {
        cluster.promote(node).await;
        assert_eq!(cluster.status(node).await["role"], "primary");
    }
    let demoted = send_until_ok(http().post(cluster.url(1, "/v1/replication/demote"))).await;
    assert_ne!(demoted.json()["node"], "replica-1");
    stop.store(true, Ordering::Relaxed);
    for reader in readers {
        reader.await.expect("no read failed");
    }
    for (node, writer) in writers.into_iter().enumerate() {
        let count = writer.await.expect("no write failed");
        for i in 0..count {
            let url = cluster.url(0, &format!("/v1/kv/{node}/{i}?consistency=strong"));
            let get = send(http().get(url)).await;
            assert_eq!(get.text(), "x", "{node}/{i}: {get:?}");
        }
    }
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreplicated_writes_of_former_primary_are_listed_as_discarded() {
    let mut cluster = start(3).await;
    let old = cluster.primary().await;
    let next = (old + 1) % 3;
    let other = (old + 2) % 3;
    let kept = cluster.put(old, "kept", "1").await;
    assert_eq!(kept.status, StatusCode::OK, "{kept:?}");
    cluster.converged().await;
    // Replicas connect to the primary, so cutting its links leaves it running alone.
    cluster.link(old, Link::Cut);
    let async_url = |key: &str| cluster.url(old, &format!("/v1/kv/{key}?ack=async"));
    let lost = send(http().put(async_url("lost")).body("2")).await;
    assert_eq!(lost.status, StatusCode::OK, "{lost:?}");
    let deleted = send(http().delete(async_url("kept"))).await;
    assert_eq!(deleted.status, StatusCode::OK, "{deleted:?}");
    cluster.promote(next).await;
    let put = cluster.put(other, "after", "3").await;
    assert_eq!(put.status, StatusCode::OK, "a write to a replica reaches the new primary: {put:?}");
    let strong = send(http().get(cluster.url(old, "/v1/kv/kept?consistency=strong"))).await;
    let rejected = strong.status == StatusCode::SERVICE_UNAVAILABLE;
    assert!(
        rejected || strong.text() == "1",
        "a strong read saw an unreplicated write: {strong:?}"
    );
    cluster.link(old, Link::Open);
    eventually("the former primary is a replica", async || {
        cluster.status(old).await["role"] == "replica"
    })
    .await;
    eventually("the node has caught up", async || cluster.get(old, "after").await.text() == "3")
        .await;
    assert_eq!(cluster.get(old, "kept").await.text(), "1");
    let session = cluster.url(other, "/v1/kv/kept");
    let get = send(http().get(session).header("x-session", lost.header("x-session"))).await;
    assert_eq!((get.status, get.code().as_str()), (StatusCode::CONFLICT, "history-lost"));
    let discarded = send(http().get(cluster.url(old, "/v1/replication/discarded"))).await.json();
    let changes = |item: usize| discarded["items"][item]["changes"].clone();
    assert_eq!((&changes(0)[0]["op"], &changes(0)[0]["value"]), (&json!("put"), &json!("2")));
    assert_eq!(changes(1), json!([{"op": "delete", "key": "kept"}]));
    assert_eq!(changes(2), json!(null));
    let mut cursor = Some(String::new());
    for item in discarded["items"].as_array().unwrap() {
        let path = format!("/v1/replication/discarded?limit=1&cursor={}", cursor.unwrap());
        let page = send(http().get(cluster.url(old, &path))).await.json();
        assert_eq!(page["items"], json!([item]));
        cursor = page["cursor"].as_str().map(str::to_owned);
    }
    assert_eq!(cursor, None);
    cluster.kill(next).await;
    cluster.run(next).await;
    eventually("a primary accepts writes again", async || {
        cluster.put(old, "last", "4").await.status == StatusCode::OK
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strong_reads_append_no_log_entries() {
    const READS: u64 = 100;
    let cluster = start(3).await;
    let leader = cluster.primary().await;
    assert_eq!(cluster.put(leader, "a", "1").await.status, StatusCode::OK);
    let last = async || cluster.status(leader).await["commit_index"].as_u64().unwrap();
    let before = last().await;
    for read in 0..READS {
        let url = cluster.url(read as usize % 3, "/v1/kv/a?consistency=strong");
        let read = send(http().get(url)).await;
        assert_eq!((read.status, read.text()), (StatusCode::OK, "1"), "{read:?}");
    }
    // The primary logs a digest periodically.
    assert!(last().await - before < READS / 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deposed_primary_does_not_evaluate_preconditions() {
    let cluster = start(3).await;
    let old = cluster.primary().await;
    let next = (old + 1) % 3;
    // Each level has a key of its own. The old primary may learn of its successor and forward a
    // write, which can then change the key's version even though it misses its deadline.
    let levels = ["async", "quorum"];
    for ack in levels {
        assert_eq!(cluster.put(old, ack, "1").await.status, StatusCode::OK);
    }
    cluster.converged().await;
    cluster.link(old, Link::Cut);
    cluster.promote(next).await;
    for ack in levels {
        let newest = cluster.put(next, ack, "2").await;
        assert_eq!(newest.status, StatusCode::OK, "{newest:?}");
        let put = http().put(cluster.url(old, &format!("/v1/kv/{ack}?ack={ack}"))).body("3");
        let put = put.header("if-match", newest.header("etag")).header("x-deadline-ms", "500");
        let put = send(put).await;
        // The precondition holds on the new primary.
        assert_ne!(put.status, StatusCode::PRECONDITION_FAILED, "{ack}: {put:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_promotion_names_member_with_newer_writes() {
    let mut cluster = start(3).await;
    cluster.promote(0).await;
    assert_eq!(cluster.put(0, "all", "1").await.status, StatusCode::OK);
    cluster.converged().await;
    cluster.kill(2).await;
    assert_eq!(cluster.put(0, "two", "2").await.status, StatusCode::OK);
    cluster.kill(0).await;
    cluster.run(2).await;
    let rejected = try_promote(&cluster, 2).await;
    assert!(rejected.text().contains("`replica-2` has newer writes"), "{rejected:?}");
    cluster.promote(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minority_cannot_promote() {
    let mut cluster = start(3).await;
    let old = cluster.primary().await;
    let next = (old + 1) % 3;
    let other = (old + 2) % 3;
    cluster.kill(old).await;
    cluster.kill(other).await;
    let rejected = try_promote(&cluster, next).await;
    assert_eq!(rejected.code(), "unavailable", "{rejected:?}");
    cluster.kill(next).await;
    cluster.run(next).await;
    let put = http().put(cluster.url(next, "/v1/kv/a")).header("x-deadline-ms", "300").body("1");
    let put = send(put).await;
    assert_eq!(put.code(), "no-leader", "{put:?}");
    assert!(
        put.text().contains("/v1/replication/promote"),
        "the error must name the remedy: {put:?}"
    );
    cluster.run(other).await;
    cluster.promote(next).await;
    cluster.run(old).await;
    cluster.ready(old).await;
    assert_eq!(cluster.status(old).await["role"], "replica", "the node was deposed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_group_rejects_promotion() {
    let cluster = Cluster::start(2, |_| ()).await;
    let rejected = try_promote(&cluster, 1).await;
    assert_eq!((rejected.status, rejected.code().as_str()), (StatusCode::CONFLICT, "conflict"));
    assert!(rejected.json()["detail"].as_str().unwrap().contains("failover"), "{rejected:?}");
    assert_eq!(cluster.status(0).await["role"], "primary");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demotion_target_must_be_another_member() {
    let cluster = start(2).await;
    let leader = cluster.primary().await;
    let demote = async |to: &str| {
        let request = http().post(cluster.url(1, "/v1/replication/demote"));
        send(request.json(&json!({"to": to}))).await
    };
    assert_eq!(demote("unknown").await.code(), "member-not-found");
    let same = demote(&format!("replica-{}", leader + 1)).await;
    assert_eq!((same.status, same.code().as_str()), (StatusCode::CONFLICT, "conflict"));
    assert!(same.text().contains("is already the primary"), "{same:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_primary_drops_lag_series_of_its_followers() {
    let cluster = start(3).await;
    let old = cluster.primary().await;
    let count = async |prefix: &str| {
        let metrics = send(http().get(cluster.url(old, "/metrics"))).await;
        metrics.text().lines().filter(|line| line.starts_with(prefix)).count()
    };
    eventually("the primary reports its followers", async || {
        count("replica_lag_entries{").await == 2
    })
    .await;
    cluster.promote((old + 1) % 3).await;
    eventually("the former primary reports only itself", async || {
        count("replica_lag_entries{").await == 0 && count("replica_lag_milliseconds{").await == 1
    })
    .await;
}
