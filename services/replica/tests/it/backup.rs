//! `GET /v1/snapshot` on nodes that are caught up and on nodes that are not.

use std::time::Duration;

use reqwest::StatusCode;
use testkit::Link;

use crate::cluster_fixture::Cluster;
use crate::support::{BufferedResponse, http, send};

async fn snapshot(cluster: &Cluster, node: usize, query: &str) -> BufferedResponse {
    send(http().get(cluster.url(node, &format!("/v1/snapshot{query}")))).await
}

async fn assert_rejected(cluster: &Cluster, node: usize) {
    let request = http().get(cluster.url(node, "/v1/snapshot"));
    let rejected = send(request.header(api::headers::DEADLINE_MS, "500")).await;
    assert_eq!(rejected.code(), "too-stale");
    assert!(rejected.text().contains("stale=true"), "{}", rejected.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_follower_snapshot_contains_every_acknowledged_write() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    cluster.kill(2).await;
    cluster.dedicate_link(2, 0, Link::SlowResponses(Duration::from_millis(100))).await;
    cluster.run(2).await;
    cluster.ready(2).await;
    for key in ["a", "b", "c"] {
        assert_eq!(cluster.put(0, key, "1").await.status, StatusCode::OK);
        let snapshot = snapshot(&cluster, 2, "").await;
        assert!(snapshot.text().contains(&format!(r#""key":"{key}""#)), "{}", snapshot.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivor_without_quorum_gives_only_stale_snapshot_with_its_whole_log() {
    let (mut cluster, primary) = Cluster::elected(3).await;
    let follower = (primary + 1) % 3;
    let put = send(http().put(cluster.url(primary, "/v1/kv/a?ack=all")).body("1")).await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    cluster.kill(follower).await;
    cluster.kill((primary + 2) % 3).await;
    assert_rejected(&cluster, primary).await;

    cluster.kill(primary).await;
    cluster.run(follower).await;
    assert_rejected(&cluster, follower).await;
    for query in ["?stale=true", "?consistency=eventual"] {
        let stale = snapshot(&cluster, follower, query).await;
        assert!(stale.text().contains(r#""key":"a""#), "{}", stale.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_empty_disk_gives_no_snapshot() {
    let mut cluster = Cluster::prepare(3, |_| ()).await;
    cluster.run(1).await;
    assert_rejected(&cluster, 1).await;
    let stale = snapshot(&cluster, 1, "?stale=true").await;
    assert_eq!(stale.code(), "too-stale");
    assert!(stale.text().contains("has no data"), "{}", stale.text());
}
