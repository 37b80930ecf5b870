//! Nodes that follow a replica without being members.

use reqwest::StatusCode;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::sessions::{elected, promote};
use crate::support::{http, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_of_a_replica_serves_reads_and_counts_for_nothing() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    cluster.put(0, "before", "1").await;
    let follower = cluster.follow(1).await;
    let second = cluster.follow(follower).await;
    for node in [follower, second] {
        let put = cluster.put(node, &format!("from-{node}"), "x").await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
        assert_eq!(put.header("x-served-by"), "replica-1", "in one hop");
        let url = cluster.url(node, &format!("/v1/kv/from-{node}"));
        let read = send(http().get(&url).header("x-session", put.header("x-session"))).await;
        assert_eq!((read.text(), read.header("x-role")), ("x", "replica"), "{read:?}");
        eventually("fresh", async || {
            let fresh = format!("{url}?consistency=bounded&max_lag_ms=500");
            send(http().get(fresh)).await.status == StatusCode::OK
        })
        .await;
        let strong = send(http().get(format!("{url}?consistency=strong"))).await;
        assert_eq!(strong.header("x-served-by"), "replica-1");
    }
    cluster.converged().await;
    let followers = cluster.status(1).await["followers"].clone();
    assert_eq!(followers[0]["node"], "replica-4", "{followers}");
    assert_eq!(cluster.status(0).await["replicas"].as_array().unwrap().len(), 2);

    // Nobody waits for it, whatever the level.
    cluster.kill(second).await;
    cluster.kill(follower).await;
    let url = cluster.url(0, "/v1/kv/alone?ack=all");
    let all = send(http().put(url).body("2")).await;
    assert_eq!((all.status, all.header("x-acked-by")), (StatusCode::OK, "3"), "{all:?}");
    // And it does not make up for a member.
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
async fn a_follower_goes_on_when_the_node_it_follows_was_away() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    let follower = cluster.follow(1).await;
    cluster.put(0, "a", "1").await;
    cluster.converged().await;
    cluster.kill(1).await;
    let put = cluster.put(0, "a", "2").await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    assert_eq!(cluster.get(follower, "a").await.text(), "1", "it serves what it has");
    eventually("behind", async || {
        let lag = cluster.get(follower, "a").await.header("x-lag-ms").parse::<u64>().unwrap();
        lag > 300
    })
    .await;
    // All that its source had is gone; it comes back with the state of the primary.
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    cluster.run(1).await;
    cluster.ready(1).await;
    cluster.ready(follower).await;
    eventually("caught up", async || cluster.get(follower, "a").await.text() == "2").await;
    cluster.converged().await;
    let status = cluster.status(follower).await;
    assert_eq!(status["resyncs"]["snapshot"], 0, "{status}");
    assert_eq!(status["fault"], serde_json::Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_follows_through_a_change_of_the_primary() {
    let (mut cluster, old) = elected(3).await;
    let (next, source) = ((old + 1) % 3, (old + 2) % 3);
    let follower = cluster.follow(source).await;
    cluster.put(follower, "a", "1").await;
    promote(&cluster, next).await;
    let put = cluster.put(follower, "a", "2").await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    let url = cluster.url(follower, "/v1/kv/a");
    let read = send(http().get(&url).header("x-session", put.header("x-session"))).await;
    assert_eq!(read.text(), "2", "{read:?}");
    // Its source becomes the primary itself.
    promote(&cluster, source).await;
    let put = cluster.put(follower, "a", "3").await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    let read = send(http().get(&url).header("x-session", put.header("x-session"))).await;
    assert_eq!(read.text(), "3", "{read:?}");
    cluster.converged().await;
}
