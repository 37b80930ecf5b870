//! `GET /v1/node/safe-to-stop`.

use replica::Failover;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::support::{BufferedResponse, http, send};

async fn check(cluster: &Cluster, node: usize, query: &str) -> BufferedResponse {
    send(http().get(cluster.url(node, &format!("/v1/node/safe-to-stop{query}")))).await
}

async fn until_safe(cluster: &Cluster, node: usize) {
    eventually("the node is safe to stop", async || check(cluster, node, "").await.status == 200)
        .await;
}

#[tokio::test]
async fn member_is_safe_to_stop_only_beside_working_majority() {
    let mut cluster =
        Cluster::start(3, |config| config.replication.failover = Failover::Manual).await;
    until_safe(&cluster, 1).await;
    assert!(check(&cluster, 0, "").await.text().contains("quartet replica demote"));
    cluster.kill(2).await;
    let response = check(&cluster, 1, "?ignore_non_redundant=true").await;
    assert!(response.status == 409 && response.text().contains("does not respond"), "{response:?}");
    eventually("the primary reports the missing member", async || {
        let metrics = send(http().get(cluster.url(0, "/metrics"))).await;
        ["has_primary 1", "members_out_of_sync 1"].iter().all(|line| metrics.text().contains(line))
    })
    .await;
    cluster.run(2).await;
    until_safe(&cluster, 1).await;
}

#[tokio::test]
async fn static_primary_is_safe_to_stop_only_if_downtime_is_accepted() {
    let cluster = Cluster::start(3, |_| ()).await;
    assert!(check(&cluster, 0, "").await.text().contains("static primary"));
    assert_eq!(check(&cluster, 0, "?ignore_non_redundant=true").await.json()["safe"], true);
}
