//! Non-member followers, which replicate from a replica.

use reqwest::StatusCode;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::support::{http, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_serves_reads_and_counts_toward_no_ack_level() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    cluster.put(0, "before", "1").await;
    let follower = cluster.follow(1).await;
    let second = cluster.follow(follower).await;
    for node in [follower, second] {
        let put = cluster.put(node, &format!("from-{node}"), "x").await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
        assert_eq!(put.header("x-served-by"), "replica-1", "the write is forwarded in one hop");
        let url = cluster.url(node, &format!("/v1/kv/from-{node}"));
        let read = send(http().get(&url).header("x-session", put.header("x-session"))).await;
        assert_eq!((read.text(), read.header("x-role")), ("x", "replica"), "{read:?}");
        eventually("a bounded read succeeds", async || {
            let fresh = format!("{url}?consistency=bounded&max_lag_ms=500");
            send(http().get(fresh)).await.status == StatusCode::OK
        })
        .await;
        let strong = send(http().get(format!("{url}?consistency=strong"))).await;
        assert_eq!(strong.text(), "x");
    }
    cluster.converged().await;
    let followers = cluster.status(1).await["followers"].clone();
    assert_eq!(followers[0]["node"], "replica-4", "{followers}");
    assert_eq!(cluster.status(0).await["replicas"].as_array().unwrap().len(), 2);

    // No ack level waits for a follower.
    cluster.kill(second).await;
    cluster.kill(follower).await;
    let url = cluster.url(0, "/v1/kv/alone?ack=all");
    let all = send(http().put(url).body("2")).await;
    assert_eq!((all.status, all.header("x-acked-by")), (StatusCode::OK, "3"), "{all:?}");
    // A follower cannot substitute for a member.
    cluster.run(follower).await;
    cluster.run(second).await;
    cluster.ready(second).await;
    cluster.kill(2).await;
    let url = cluster.url(0, "/v1/kv/alone?ack=all");
    let all = send(http().put(url).header("x-deadline-ms", "500").body("3")).await;
    assert_eq!(all.code(), "indeterminate", "{all:?}");
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_resumes_after_its_source_returns() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    let follower = cluster.follow(1).await;
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    cluster.kill(1).await;
    let put = cluster.put(0, "a", "2").await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    assert_eq!(cluster.get(follower, "a").await.text(), "1", "the follower serves its stale state");
    eventually("the follower reports lag", async || {
        let lag = cluster.get(follower, "a").await.header("x-lag-ms").parse::<u64>().unwrap();
        lag > 300
    })
    .await;
    // The source loses its data and is rebuilt from the primary.
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    cluster.run(1).await;
    cluster.ready(1).await;
    cluster.ready(follower).await;
    eventually("the node has caught up", async || cluster.get(follower, "a").await.text() == "2")
        .await;
    cluster.converged().await;
    let status = cluster.status(follower).await;
    assert_eq!(status["resyncs"]["snapshot"], 0, "{status}");
    assert_eq!(status["fault"], serde_json::Value::Null);
}

#[tokio::test]
async fn follower_keeps_replicating_across_switchovers() {
    let (mut cluster, old) = Cluster::elected(3).await;
    let next = (old + 1) % 3;
    let source = (old + 2) % 3;
    let follower = cluster.follow(source).await;
    cluster.put(follower, "a", "1").await;
    cluster.promote(next).await;
    let put = cluster.put(follower, "a", "2").await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    let url = cluster.url(follower, "/v1/kv/a");
    let read = send(http().get(&url).header("x-session", put.header("x-session"))).await;
    assert_eq!(read.text(), "2", "{read:?}");
    // The follower's source becomes the primary.
    cluster.promote(source).await;
    let put = cluster.put(follower, "a", "3").await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    let read = send(http().get(&url).header("x-session", put.header("x-session"))).await;
    assert_eq!(read.text(), "3", "{read:?}");
    cluster.converged().await;
}
