//! Groups with `failover = "static"` that have no primary, several, or an outdated one.

use replica::{Config, Role};
use reqwest::StatusCode;
use testkit::{copy_dir, eventually};

use crate::cluster_fixture::Cluster;
use crate::support::{http, replace_dir, send, send_expiring, send_until_ok};

fn role(role: Role) -> impl Fn(&mut Config) {
    move |config| config.replication.role = role
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_primaries_reject_writes_until_one_is_left() {
    let mut cluster = Cluster::prepare(3, role(Role::Primary)).await;
    for node in 0..3 {
        cluster.run(node).await;
    }
    for node in 0..3 {
        cluster.faulted(node, "several primaries").await;
        assert_eq!(cluster.put(node, "a?ack=async", "1").await.code(), "no-leader");
    }
    for node in [0, 1] {
        cluster.kill(node).await;
        cluster.run_with(node, role(Role::Replica)).await.unwrap();
    }
    eventually("writable", async || cluster.put(0, "a?ack=all", "1").await.status == 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_primary_does_not_disturb_established_primary() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    assert_eq!(cluster.put(0, "a?ack=all", "1").await.status, StatusCode::OK);
    cluster.kill(1).await;
    cluster.run_with(1, role(Role::Primary)).await.unwrap();
    cluster.faulted(1, "several primaries").await;
    eventually("reported", async || {
        cluster.status(0).await["warnings"].to_string().contains("also has")
    })
    .await;
    assert_eq!(cluster.put(0, "a", "2").await.status, StatusCode::OK);
    cluster.kill(1).await;
    cluster.run(1).await;
    cluster.converged().await;
    assert_eq!(cluster.status(0).await["epoch"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_without_primary_reports_it() {
    let mut cluster = Cluster::prepare(2, role(Role::Replica)).await;
    cluster.run(0).await;
    cluster.run(1).await;
    cluster.faulted(0, "no primary is configured").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_on_old_copy_rejects_writes_and_rejoins_as_replica() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    let copy = cluster.dir(0).with_extension("copy");
    assert_eq!(cluster.put(0, "a", "old").await.status, StatusCode::OK);
    cluster.kill(0).await;
    copy_dir(&cluster.dir(0), &copy);
    cluster.run(0).await;
    eventually("written", async || cluster.put(0, "a", "new").await.status == StatusCode::OK).await;
    cluster.converged().await;
    cluster.kill(0).await;
    replace_dir(&copy, &cluster.dir(0));
    cluster.run(0).await;
    cluster.faulted(0, "that this node lacks").await;
    assert_eq!(cluster.get(0, "a?consistency=strong").await.code(), "no-leader");
    for (node, new_role) in [(0, Role::Replica), (1, Role::Primary)] {
        cluster.kill(node).await;
        cluster.run_with(node, role(new_role)).await.unwrap();
    }
    eventually("the node has caught up", async || cluster.get(0, "a").await.text() == "new").await;
}

/// Waits until `node` reports that it needs further members, and checks that it serves nothing.
async fn expect_waiting(cluster: &Cluster, node: usize) {
    eventually("the node names the missing members", async || {
        cluster.status(node).await["fault"].to_string().contains("is waiting for")
    })
    .await;
    let url = cluster.url(node, "/v1/kv/order");
    let put = http().put(format!("{url}?ack=async")).body("unconfirmed");
    assert_eq!(send_expiring(put).await.code(), "no-leader");
    assert_eq!(send_expiring(http().get(url)).await.code(), "no-leader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_while_holder_is_down_keeps_quorum_write() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    cluster.kill(2).await;
    assert_eq!(cluster.put(0, "order", "paid").await.status, StatusCode::OK);
    cluster.kill(1).await;
    cluster.kill(0).await;
    cluster.run_with(2, role(Role::Primary)).await.unwrap();
    expect_waiting(&cluster, 2).await;
    cluster.run(1).await;
    cluster.faulted(2, "member `replica-2` has writes").await;

    for (node, new_role) in [(2, Role::Replica), (1, Role::Primary)] {
        cluster.kill(node).await;
        cluster.run_with(node, role(new_role)).await.unwrap();
    }
    assert_eq!(send_until_ok(http().get(cluster.url(2, "/v1/kv/order"))).await.text(), "paid");
    assert_eq!(cluster.put(1, "order", "shipped").await.status, StatusCode::OK);
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_primary_is_ready_but_confirms_nothing_before_all_members_respond() {
    let mut cluster = Cluster::prepare(3, |_| ()).await;
    for node in [0, 1] {
        cluster.run(node).await;
        expect_waiting(&cluster, 0).await;
        cluster.ready(0).await;
    }
    let put = http().put(cluster.url(0, "/v1/kv/order")).body("paid");
    let (put, ()) = tokio::join!(send(put), cluster.run(2));
    assert_eq!(put.status, StatusCode::OK, "a write waits for the members: {put:?}");
}
