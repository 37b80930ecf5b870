//! A member that cannot persist or cannot reach its quorum.

use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::lease::{SHORT_TTL, lease_holder, number, prepare, primary, start};
use crate::support::{http, send, send_until_ok};

async fn until_fails(cluster: &Cluster, node: usize, check: &str) {
    let url = cluster.url(node, &format!("/readyz/{check}"));
    eventually("the check fails", async || send(http().get(&url)).await.status == 503).await;
}

async fn open_feed(cluster: &Cluster, node: usize) -> reqwest::Response {
    eventually("the feed opens", async || {
        let response = http().get(cluster.url(node, "/v1/changes")).send().await.unwrap();
        response.error_for_status().ok()
    })
    .await
}

/// Makes the disk probe fail until the returned file is removed.
fn break_disk(cluster: &Cluster, node: usize) -> std::path::PathBuf {
    let probe = cluster.dir(node).join("disk-probe");
    let link = cluster.dir(node).join("link");
    std::os::unix::fs::symlink("missing/file", &link).unwrap();
    std::fs::rename(link, &probe).unwrap();
    probe
}

async fn write(cluster: &Cluster, node: usize) {
    send_until_ok(http().put(cluster.url(node, "/v1/kv/key")).body("1")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_primary_with_broken_disk_is_replaced_and_rejoins() {
    let (cluster, etcd) = start(SHORT_TTL).await;
    let old = primary(&cluster, &etcd).await;
    let feed = open_feed(&cluster, old).await;
    let probe = break_disk(&cluster, old);

    until_fails(&cluster, old, "disk").await;
    assert!(feed.text().await.unwrap().contains("reconnect"));
    eventually("the lease has moved", async || {
        lease_holder(&etcd).is_some_and(|holder| number(&holder) != old)
    })
    .await;
    write(&cluster, (old + 1) % 3).await;

    std::fs::remove_file(probe).unwrap();
    cluster.ready(old).await;
    cluster.promote(old).await;
    write(&cluster, old).await;
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_with_full_disk_switches_over() {
    let (mut cluster, _etcd) = prepare(SHORT_TTL).await;
    cluster.run_with(0, |config| config.store.min_free_bytes = 1 << 60).await.unwrap();
    cluster.run(1).await;
    cluster.run(2).await;
    write(&cluster, 1).await;
    cluster.promote(0).await;
    write(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_without_quorum_release_lease_end_feeds_and_recover() {
    let (mut cluster, etcd) = prepare(SHORT_TTL).await;
    for node in 0..3 {
        cluster.run_with(node, |config| config.replication.ready_max_lag_ms = 4000).await.unwrap();
    }
    write(&cluster, 0).await;
    let mut feeds = Vec::new();
    for node in 0..3 {
        feeds.push(open_feed(&cluster, node).await);
    }
    for node in 0..3 {
        cluster.link(node, Link::Cut);
    }
    for (node, feed) in feeds.into_iter().enumerate() {
        until_fails(&cluster, node, "quorum").await;
        assert!(feed.text().await.unwrap().contains("reconnect"));
    }
    eventually("the lease is released", async || lease_holder(&etcd).is_none()).await;

    for node in 0..3 {
        cluster.link(node, Link::Open);
    }
    for node in 0..3 {
        cluster.ready(node).await;
        write(&cluster, node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_primary_without_quorum_is_unready_and_returning_member_has_caught_up() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    cluster.kill(1).await;
    until_fails(&cluster, 0, "quorum").await;
    assert_eq!(send(http().get(cluster.url(0, "/v1/changes"))).await.code(), "no-leader");
    for key in 0..4 {
        let put = cluster.put(0, &format!("{key}?ack=async"), &"x".repeat(300_000)).await;
        assert_eq!(put.status, 200, "{put:?}");
    }
    cluster.peer[0].set(Link::Throttled(1000));
    cluster.run(1).await;
    cluster.ready(1).await;
    assert_eq!(cluster.get(1, "3").await.status, 200);
    cluster.ready(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_node_ends_and_rejects_feeds_of_other_groups() {
    let [a, _b] = crate::slots::start(1, replica::Failover::Static).await;
    let open = || http().get(a.url(0, "/v1/changes?group=b")).send();
    let feed = open().await.unwrap().error_for_status().unwrap();
    let probe = break_disk(&a, 0);

    until_fails(&a, 0, "disk").await;
    feed.text().await.unwrap();
    assert_eq!(open().await.unwrap().status(), 503);

    std::fs::remove_file(probe).unwrap();
    a.ready(0).await;
    assert_eq!(open().await.unwrap().status(), 200);
}
