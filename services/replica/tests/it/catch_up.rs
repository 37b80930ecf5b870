//! Catch-up over a throttled link while writes continue.

use reqwest::StatusCode;
use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::support::{http, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_replica_blocks_no_writer_and_needs_one_snapshot() {
    let mut cluster = Cluster::start(3, |config| config.store.log_retention_bytes = 0).await;
    // A blocked write would return 504.
    let put = async |cluster: &Cluster, key: String| {
        let url = cluster.url(0, &format!("/v1/kv/{key}"));
        let put = send(http().put(url).body(vec![7; 100_000])).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    };
    for i in 0..60 {
        put(&cluster, format!("old/{i}")).await;
    }
    cluster.kill(2).await;
    std::fs::remove_dir_all(cluster.dir(2)).unwrap();
    eventually("the log is compacted", async || {
        put(&cluster, "more".into()).await;
        cluster.status(0).await["first_index"].as_u64().unwrap() > 1
    })
    .await;
    // The transfer of 6 MB takes 12 seconds, most of which the data spends in socket buffers.
    cluster.dedicate_link(2, 0, Link::Throttled(500)).await;
    cluster.run(2).await;
    eventually("the snapshot transfer has started", async || {
        put(&cluster, "meanwhile".into()).await;
        cluster.status(2).await["resyncs"]["snapshot"] != 0
    })
    .await;
    for i in 0..20 {
        put(&cluster, format!("new/{i}")).await;
    }
    cluster.ready(2).await;
    let last = cluster.put(0, "last", "1").await;
    let url = cluster.url(2, "/v1/kv/last");
    eventually("the node has caught up", async || {
        let read = http().get(&url).header("x-session", last.header("x-session"));
        send(read).await.status == StatusCode::OK
    })
    .await;
    cluster.converged().await;
    let status = cluster.status(2).await;
    assert_eq!(status["resyncs"]["snapshot"], 1, "{status}");
}
