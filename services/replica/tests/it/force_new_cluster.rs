//! `--force-new-cluster`.

use reqwest::StatusCode;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::support::{http, send};

/// Waits until `node` knows the ID of its cluster, which requires a committed entry.
async fn cluster_id(cluster: &Cluster, node: usize) -> String {
    eventually("the cluster ID is known", async || {
        cluster.status(node).await["cluster_id"].as_str().map(str::to_owned)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_with_available_majority_is_rejected() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    assert_eq!(cluster.put(0, "a?ack=all", "1").await.status, StatusCode::OK);
    cluster.converged().await;
    cluster.kill(1).await;
    let error = cluster.run_forced(1).await.unwrap_err().to_string();
    assert!(error.contains("a majority of the group is still available"), "{error}");
    cluster.run(1).await;
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_survivor_serves_fences_old_members_and_grows() {
    let (mut cluster, old) = Cluster::elected(3).await;
    let survivor = (old + 1) % 3;
    let other = (old + 2) % 3;
    let kept = cluster.put(old, "kept?ack=all", "1").await;
    let old_id = cluster_id(&cluster, old).await;
    // A member writes the cluster ID to its manifest shortly after it has joined.
    let manifest = cluster.dir(other).join("manifest.json");
    let is_recorded = || std::fs::read_to_string(&manifest).unwrap().contains(&old_id);
    eventually("the cluster ID is recorded", async || is_recorded()).await;
    cluster.kill(survivor).await;
    let lost = cluster.put(old, "lost", "1").await;
    assert_eq!(lost.status, StatusCode::OK);
    cluster.kill(old).await;
    cluster.kill(other).await;

    cluster.run_forced(survivor).await.unwrap();
    let new_id = cluster_id(&cluster, survivor).await;
    assert_ne!(new_id, old_id);
    assert_eq!(cluster.put(survivor, "lost", "2").await.status, StatusCode::OK);
    let url = cluster.url(survivor, "/v1/kv/kept");
    let read = send(http().get(&url).header("x-session", kept.header("x-session"))).await;
    assert_eq!((read.text(), read.header("etag")), ("1", kept.header("etag")));
    let read = send(http().get(&url).header("x-session", lost.header("x-session"))).await;
    assert_eq!(read.code(), "history-lost");
    let put = http().put(cluster.url(survivor, "/v1/kv/lost"));
    let put = send(put.header("if-match", lost.header("etag"))).await;
    assert_eq!(put.status, StatusCode::PRECONDITION_FAILED);

    cluster.kill(survivor).await;
    cluster.run_forced(survivor).await.unwrap();
    assert_eq!(cluster_id(&cluster, survivor).await, new_id, "the flag takes effect once");
    let error = cluster.run_forced(other).await.unwrap_err().to_string();
    assert!(error.contains("this node is fenced"), "{error}");

    cluster.run(old).await;
    let manifest = cluster.dir(old).join("manifest.json");
    eventually("fenced", async || {
        std::fs::read_to_string(&manifest).unwrap().contains("fenced_by")
    })
    .await;
    cluster.kill(old).await;
    cluster.kill(survivor).await;
    let error = cluster.run_with(old, |_| ()).await.unwrap_err().to_string();
    assert!(error.contains("this node is fenced"), "{error}");

    for node in [old, other] {
        std::fs::remove_dir_all(cluster.dir(node)).unwrap();
    }
    cluster.launch().await;
    assert_eq!(cluster.get(other, "lost?consistency=strong").await.text(), "2");
    eventually("the cluster ID is recorded", async || {
        cluster.status(other).await["cluster_id"] == new_id
    })
    .await;
}
