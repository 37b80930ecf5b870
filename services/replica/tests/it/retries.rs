//! Retries and duplicates that must not succeed without a stored result.

use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::support::{http, send, send_expiring};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_prefix_delete_succeeds_only_once_deletes_have_reached_ack_level() {
    for (ack, stopped) in [("semi", vec![1, 2]), ("all", vec![2])] {
        let mut cluster = Cluster::start(3, |_| ()).await;
        assert_eq!(cluster.put(0, "a/1?ack=all", "1").await.status, 200);
        for node in stopped {
            cluster.kill(node).await;
        }
        let url = cluster.url(0, &format!("/v1/kv?prefix=a/&ack={ack}"));
        eventually("the primary has deleted the key", async || {
            let attempt = send_expiring(http().delete(&url)).await;
            assert_ne!(attempt.status, 200, "{ack}: {attempt:?}");
            cluster.get(0, "a/1").await.status == 404
        })
        .await;
        let retry = send_expiring(http().delete(&url)).await;
        assert_ne!(retry.status, 200, "{ack}: {retry:?}");

        cluster.run(2).await;
        let retry = send(http().delete(&url)).await;
        assert_eq!(retry.json()["deleted"], 0, "{ack}: {retry:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_primary_confirms_neither_promotion_nor_empty_prefix() {
    let mut cluster = Cluster::prepare(3, |config| {
        config.replication.failover = replica::Failover::Manual;
    })
    .await;
    for other in [1, 2] {
        cluster.dedicate_link(0, other, Link::Open).await;
    }
    cluster.launch().await;
    cluster.promote(0).await;
    assert_eq!(cluster.put(0, "key?ack=all", "1").await.status, 200);
    cluster.link(0, Link::Cut);
    cluster.set_dedicated_links(0, Link::Cut);
    cluster.promote(1).await;
    assert_eq!(cluster.put(1, "a/1", "1").await.status, 200);

    let promoted = send_expiring(http().post(cluster.url(0, "/v1/replication/promote"))).await;
    assert!(promoted.status.is_server_error(), "{promoted:?}");
    let deleted = send_expiring(http().delete(cluster.url(0, "/v1/kv?prefix=a/&ack=async"))).await;
    assert!(deleted.status.is_server_error(), "{deleted:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotency_key_covers_every_line_of_condition_header() {
    let cluster = Cluster::start(1, |_| ()).await;
    let put = async |second_line: &str| {
        let request = http().put(cluster.url(0, "/v1/kv/key")).header("idempotency-key", "once");
        let request =
            request.header("if-none-match", "\"9:1\"").header("if-none-match", second_line);
        send(request.body("1")).await
    };
    assert_eq!(put("\"9:2\"").await.status, 200);
    assert_eq!(put("\"9:2\"").await.json()["replayed"], true);
    let other = put("\"9:3\"").await;
    assert!(other.status.is_client_error(), "{other:?}");
    assert!(other.text().contains("different request"), "{other:?}");
}
