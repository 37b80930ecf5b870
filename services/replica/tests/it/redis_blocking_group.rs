//! Blocking Redis commands in a group of three nodes: a failover, a stall and a drain.

use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::redis_blocking::{block, connect, wait_for_blocked};
use crate::redis_client::{RedisClient, prepare_cluster};

/// Starts a group whose primary is node 0, and whose links can isolate that node.
pub(crate) async fn start() -> Cluster {
    let mut cluster = prepare_cluster(3, "quorum").await;
    for other in [1, 2] {
        cluster.dedicate_link(0, other, Link::Open).await;
    }
    cluster.launch().await;
    cluster.promote(0).await;
    assert_eq!(cluster.put(0, "probe?ack=all", "1").await.status, 200);
    cluster
}

pub(crate) fn set_links_of_primary(cluster: &Cluster, link: Link) {
    cluster.link(0, link);
    cluster.set_dedicated_links(0, link);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_ends_waits_on_former_primary_and_successor_serves_workers() {
    let cluster = start().await;
    let mut on_replica = RedisClient::of_node(&cluster, 2).await;
    on_replica.expect(&[("BLPOP q 0", "-READONLY")]).await;
    // A change of role does not close the connection of a Sentinel client, but ends its wait too.
    let pipelines = ["BLPOP q 0", "SENTINEL masters\r\nBLPOP q 0"];
    let [mut worker, mut sentinel] = block(cluster.nodes[0].as_ref().unwrap(), pipelines).await;
    sentinel.receive().await.unwrap();

    cluster.promote(1).await;
    assert!(worker.receive().await.unwrap().starts_with("-READONLY"));
    assert_eq!(worker.receive().await, None);
    assert!(sentinel.receive().await.unwrap().starts_with("-READONLY"));

    let successor = cluster.nodes[1].as_ref().unwrap();
    let [mut worker] = block(successor, ["BLMOVE q active LEFT RIGHT 0"]).await;
    connect(successor).await.expect(&[("RPUSH q job", ":1")]).await;
    assert_eq!(worker.receive().await.unwrap(), "$3 job");
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_primary_delivers_no_job_and_keeps_no_worker_waiting() {
    let cluster = start().await;
    let primary = cluster.nodes[0].as_ref().unwrap();
    let mut producer = connect(primary).await;
    producer.expect(&[("RPUSH ready job", ":1")]).await;
    let [mut served, mut idle] = block(primary, ["BLPOP q 0", "BLPOP other 0"]).await;

    set_links_of_primary(&cluster, Link::Cut);
    producer.send_bytes(b"LMOVE ready q LEFT LEFT\r\n").await;
    // The idle worker learns of the stall although no other node can reach this one.
    let reply = idle.receive().await.unwrap();
    assert!(reply.starts_with("-MASTERDOWN") || reply.starts_with("-READONLY"), "{reply}");
    assert_eq!(idle.receive().await, None);

    cluster.promote(1).await;
    cluster.ready(1).await;
    let mut worker = RedisClient::of_node(&cluster, 1).await;
    worker.expect(&[("BLPOP ready q 0", "*2 $5 ready $3 job")]).await;
    set_links_of_primary(&cluster, Link::Open);
    // A candidate asks every member that it reaches for a promise.
    eventually("the former primary steps down", async || {
        cluster.promote(2).await;
        cluster.promote(1).await;
        cluster.status(0).await["role"] == "replica"
    })
    .await;
    let reply = served.receive().await.unwrap();
    assert!(reply.starts_with('-'), "the job was delivered twice: {reply}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_closes_idle_waiter_and_delivers_job_that_is_being_committed() {
    let mut cluster = start().await;
    let primary = cluster.nodes[0].take().unwrap();
    let mut producer = connect(&primary).await;
    let [mut served, mut idle] = block(&primary, ["BLPOP q 0", "BLPOP q 0"]).await;
    set_links_of_primary(&cluster, Link::Paused);
    producer.send_bytes(b"RPUSH q job\r\n").await;
    wait_for_blocked(&primary, 1).await;

    let workers = async {
        assert_eq!(idle.receive().await, None);
        set_links_of_primary(&cluster, Link::Open);
        assert_eq!(served.receive().await.unwrap(), "*2 $1 q $3 job");
        assert_eq!(producer.receive().await.unwrap(), ":1");
        drop((served, idle, producer));
    };
    tokio::join!(primary.stop(), workers);
}
