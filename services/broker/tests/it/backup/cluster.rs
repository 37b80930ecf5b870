//! Backups of a cluster, and growing a restored broker back into a cluster.

use reqwest::Method;
use serde_json::{Value, json};
use simulator::World;

use super::{SNAPSHOT, payloads, restore, restore_into, restore_with, start_cluster_of_one};
use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::{Broker, problem};

/// Queues with one replica each, so that every broker hosts one of them.
const UNREPLICATED: [&str; 3] = ["a", "b", "c"];

async fn start_populated(world: &World) -> Cluster {
    let cluster = Cluster::start(world).await;
    for queue in UNREPLICATED {
        cluster.put(0, &format!("/v1/queues/{queue}"), json!({ "replicas": 1 })).await;
    }
    cluster.put(0, "/v1/queues/shared", json!({})).await;
    for queue in UNREPLICATED.into_iter().chain(["shared"]) {
        cluster.send_retrying(0, &format!("/v1/queues/{queue}/messages"), queue).await;
    }
    cluster
}

#[test]
fn backup_has_remote_groups_and_restored_broker_grows_to_three() {
    simulator::test(async |world| {
        let old = start_populated(&world).await;
        let response = old.request(1, Method::GET, SNAPSHOT).send_when_available().await;
        assert_eq!(response.headers()["x-backup-stale"], "false");
        let backup = response.bytes().await.unwrap();
        old.stop().await;

        let mut new = start_cluster_of_one(&world, &restore(&backup)).await;
        for queue in UNREPLICATED {
            assert_eq!(payloads(&new.get(0, &format!("/v1/queues/{queue}/peek")).await), [queue]);
        }
        new.join().await;
        new.join().await;
        let is_replicated =
            |queue: &Value| queue["placement"]["replicas"].as_array().unwrap().len() == 3;
        for node in 0..3 {
            new.until(node, "/v1/queues/shared", is_replicated).await;
        }
        new.nodes[0].kill().await;
        new.until(1, "/v1/queues/shared/peek", |page| payloads(page) == ["shared"]).await;
        new.stop().await;
    });
}

#[test]
fn lone_survivor_gives_only_stale_backup_that_names_missing_groups() {
    simulator::test(async |world| {
        let mut cluster = start_populated(&world).await;
        let survivor = cluster.leader_of(0, "shared").await;
        for node in &mut cluster.nodes {
            node.kill().await;
        }
        cluster.nodes[survivor].start().await;
        let get = |path: String| cluster.request(survivor, Method::GET, &path).send_once();
        let (current, stale) =
            tokio::join!(get(SNAPSHOT.to_owned()), get(format!("{SNAPSHOT}?stale=true")));
        let rejection = problem(current.unwrap(), 503).await;
        assert!(rejection["detail"].as_str().unwrap().contains("stale=true"), "{rejection}");
        let stale = stale.unwrap();
        assert_eq!(stale.headers()["x-backup-stale"], "true");
        assert_eq!(stale.headers()["x-backup-missing"], "2");

        let dir = tempfile::tempdir().unwrap();
        let backup = stale.bytes().await.unwrap();
        let error = restore_into(&backup, dir.path()).unwrap_err();
        assert!(error.contains("is empty") && error.contains("--allow-incomplete"), "{error}");
        let report = restore_with(&backup, dir.path(), &["--allow-incomplete"]).unwrap();
        cluster.stop().await;
        let restored = Broker::start_in(dir, broker::Config::default()).await;
        for queue in UNREPLICATED.into_iter().chain(["shared"]) {
            let is_missing = report.contains(&format!("queue `{queue}` is empty"));
            let page = restored.get(&format!("/v1/queues/{queue}/peek")).await;
            assert_eq!(payloads(&page), if is_missing { vec![] } else { vec![queue] }, "{report}");
        }
        assert_eq!(report.matches("is empty").count(), 2, "{report}");
        restored.stop().await;
    });
}
