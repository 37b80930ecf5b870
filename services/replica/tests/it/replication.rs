//! Three nodes: replication, acknowledgement levels, sessions, failures.

use reqwest::StatusCode;
use testkit::{Link, eventually};

use crate::cluster_fixture::Cluster;
use crate::support::{http, send, send_expiring, send_unacknowledged};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_on_any_node_is_readable_on_every_node() {
    let cluster = Cluster::start(3, |_| ()).await;
    for node in 0..3 {
        let put = cluster.put(node, &format!("from-{node}"), "here").await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
        assert!(put.header("x-acked-by").parse::<u32>().unwrap() >= 2, "{put:?}");
        assert_eq!(put.header("x-quartet-node"), "replica-1", "the primary must respond: {put:?}");
        for reader in 0..3 {
            let url = cluster.url(reader, &format!("/v1/kv/from-{node}"));
            let get = send(http().get(url).header("x-session", put.header("x-session"))).await;
            assert_eq!((get.status, get.text()), (StatusCode::OK, "here"), "{get:?}");
            assert_eq!(get.header("x-served-by"), format!("replica-{}", reader + 1));
            assert_eq!(get.header("x-role"), if reader == 0 { "primary" } else { "replica" });
            let lag: u64 = get.header("x-lag-ms").parse().unwrap();
            assert!(reader != 0 || lag == 0);
        }
        let strong = cluster.url(node, &format!("/v1/kv/from-{node}?consistency=strong"));
        let get = send(http().get(strong)).await;
        assert_eq!(get.status, StatusCode::OK, "a strong read needs no token: {get:?}");
    }
    cluster.converged().await;
    let status = cluster.status(0).await;
    assert_eq!(status["role"], "primary");
    assert_eq!(status["replicas"].as_array().unwrap().len(), 2);
    eventually("the replicas have acknowledged", async || {
        let status = cluster.status(0).await;
        status["replicas"].as_array().unwrap().iter().all(|replica| {
            replica["connected"] == true && replica["lag_entries"] == 0 && replica["lag_ms"] == 0
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_of_idle_primary_reports_no_lag() {
    let cluster = Cluster::start(2, |config| config.replication.heartbeat_ms = 10).await;
    let bounded = cluster.url(1, "/v1/kv/a?consistency=bounded&max_lag_ms=90");
    // The bound is shorter than the driver's tick, so only dedicated heartbeats can meet it.
    for _ in 0..5 {
        eventually("a bounded read succeeds", async || {
            send(http().get(&bounded)).await.status == 404
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_replica_catches_up_from_log() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    cluster.put(0, "before", "1").await;
    cluster.kill(1).await;
    for i in 0..50 {
        let put = cluster.put(0, &format!("away/{i}"), &"x".repeat(i)).await;
        assert_eq!(put.status, StatusCode::OK, "a quorum remains: {put:?}");
    }
    cluster.run(1).await;
    cluster.ready(1).await;
    cluster.converged().await;
    let status = cluster.status(1).await;
    assert_eq!((&status["resyncs"]["log"], &status["resyncs"]["snapshot"]), (&1.into(), &0.into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_primary_continues_in_new_epoch() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    let before = cluster.put(0, "a", "1").await;
    assert_eq!(before.status, StatusCode::OK, "{before:?}");
    // The quorum need not have included the replica that is read below.
    cluster.converged().await;
    cluster.kill(0).await;
    let get = cluster.get(1, "a").await;
    assert_eq!(get.text(), "1", "replicas serve reads without their primary");
    let put = cluster.put(1, "a", "2").await;
    assert!(matches!(put.code().as_str(), "no-leader" | "indeterminate"), "{put:?}");
    cluster.run(0).await;
    eventually("connected again", async || cluster.put(2, "a", "3").await.status == StatusCode::OK)
        .await;
    cluster.converged().await;
    let token = cluster.put(0, "b", "1").await.header("x-session").to_owned();
    assert!(token.starts_with("2:"), "{token}");
    let old = cluster.url(1, "/v1/kv/a");
    let get = send(http().get(old).header("x-session", before.header("x-session"))).await;
    assert_eq!(get.text(), "3", "a token from an earlier epoch stays valid");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreached_ack_level_is_indeterminate_and_never_downgraded() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    let url = cluster.url(0, "/v1/kv/a");
    let request = |ack: &str| http().put(format!("{url}?ack={ack}")).body(ack.to_owned());
    let put = async |ack: &str| send(request(ack)).await;
    for ack in ["async", "semi", "quorum", "all"] {
        let put = put(ack).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    }
    cluster.kill(2).await;
    assert_eq!(put("quorum").await.status, StatusCode::OK);
    assert_eq!(send_expiring(request("all")).await.code(), "indeterminate");
    // Replicas connect to the primary, so its relay carries all replication traffic.
    cluster.link(0, Link::Paused);
    for ack in ["semi", "quorum", "all"] {
        let facts = send_unacknowledged(request(ack), ack).await.json();
        assert_eq!(facts["acked"], 1, "{facts}");
    }
    assert_eq!(put("async").await.status, StatusCode::OK);
    let eventual = cluster.get(0, "a").await;
    assert_eq!(eventual.text(), "async", "eventual reads stay available");
    let strong = send_expiring(http().get(cluster.url(0, "/v1/kv/a?consistency=strong"))).await;
    assert_eq!(strong.code(), "unavailable", "a strong read must not see uncommitted writes");
    cluster.link(0, Link::Open);
    cluster.run(2).await;
    eventually("healed", async || put("all").await.status == StatusCode::OK).await;
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_replica_waits_for_session_token_and_rejects_bounded_read() {
    let cluster = Cluster::start(3, |_| ()).await;
    cluster.link(0, Link::Paused);
    let url = cluster.url(0, "/v1/kv/a?ack=async");
    let token = send(http().put(url).body("1")).await.header("x-session").to_owned();
    let read = || http().get(cluster.url(1, "/v1/kv/a")).header("x-session", &token);
    let behind = send_expiring(read()).await;
    assert_eq!(
        (behind.status, behind.code().as_str()),
        (StatusCode::SERVICE_UNAVAILABLE, "too-stale")
    );
    assert!(behind.json()["position"].is_string());
    eventually("a bounded read is rejected", async || {
        let bounded = cluster.url(1, "/v1/kv/a?consistency=bounded&max_lag_ms=300");
        send(http().get(bounded)).await.status == StatusCode::SERVICE_UNAVAILABLE
    })
    .await;
    cluster.link(0, Link::Open);
    assert_eq!(send(read()).await.text(), "1", "the token is reached once the link is open");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_behind_compacted_log_gets_snapshot() {
    let mut cluster = Cluster::start(2, |config| {
        config.store.log_retention_bytes = 0;
    })
    .await;
    cluster.put(0, "kept", "1").await;
    let with_ttl = cluster.url(0, "/v1/kv/ttl?ttl_seconds=3600");
    send(http().put(with_ttl).body("t")).await;
    cluster.kill(1).await;
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    for i in 0..20 {
        let url = cluster.url(0, &format!("/v1/kv/big/{i}?ack=async"));
        let put = send(http().put(url).body(vec![i; 900_000])).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    }
    cluster.run(1).await;
    cluster.ready(1).await;
    eventually("committed", async || cluster.put(0, "after", "2").await.status == StatusCode::OK)
        .await;
    cluster.converged().await;
    assert_eq!(cluster.get(1, "kept").await.text(), "1");
    // The primary compacts its log only after the engine has synced.
    eventually("the log is compacted", async || {
        cluster.status(0).await["first_index"].as_u64().unwrap() > 1
    })
    .await;
    cluster.kill(1).await;
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    cluster.run(1).await;
    cluster.ready(1).await;
    cluster.converged().await;
    let status = cluster.status(1).await;
    assert_eq!(status["resyncs"]["snapshot"], 1, "{status}");
    assert_eq!(cluster.get(1, "ttl").await.text(), "t");
    // The installed snapshot survives a restart, and the log continues after it.
    cluster.put(0, "later", "3").await;
    cluster.kill(1).await;
    cluster.run(1).await;
    cluster.ready(1).await;
    assert_eq!(cluster.get(1, "big/7").await.body, vec![7; 900_000]);
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_primary_does_not_erase_its_replicas() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    assert_eq!(cluster.put(0, "precious", "1").await.status, StatusCode::OK);
    // The quorum need not have included the replica that is read below.
    cluster.converged().await;
    cluster.kill(0).await;
    std::fs::remove_dir_all(cluster.dir(0)).unwrap();
    cluster.run(0).await;
    cluster.faulted(0, "different history").await;
    assert_eq!(cluster.get(1, "precious").await.text(), "1");
    assert_eq!(cluster.put(0, "new", "1").await.code(), "no-leader");
}
