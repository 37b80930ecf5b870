//! Catching up over a bad link, while everybody else goes on.

use reqwest::StatusCode;
use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::support::{http, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_replica_holds_up_no_writer_and_needs_one_snapshot() {
    let mut cluster = Cluster::start(3, |config| config.store.log_retention_bytes = 0).await;
    // A writer that is held up is answered 504.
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
    eventually("compacted", async || {
        put(&cluster, "more".into()).await;
        cluster.status(0).await["first_index"].as_u64().unwrap() > 1
    })
    .await;
    // Six megabytes take twelve seconds, of which most are spent in buffers on the way.
    cluster.detour(2, 0, Link::Throttled(500)).await;
    cluster.run(2).await;
    eventually("joined", async || {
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
    eventually("caught up", async || {
        let read = http().get(&url).header("x-session", last.header("x-session"));
        send(read).await.status == StatusCode::OK
    })
    .await;
    cluster.converged().await;
    let status = cluster.status(2).await;
    assert_eq!(status["resyncs"]["snapshot"], 1, "{status}");
}
