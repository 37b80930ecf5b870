//! Data directories that contradict the configuration, are incomplete, or do not belong in the group.

use std::path::Path;

use chassis::clock::Clock;
use replica::{Config, Role};
use reqwest::StatusCode;
use testkit::{copy_dir, eventually};
use tokio::runtime::Runtime;

use crate::cluster_fixture::Cluster;
use crate::support::{config, http, replace_dir, send, start_standalone};

async fn start_error(config: Config) -> String {
    match chassis::testing::try_start(config, Clock::system(), replica::start).await {
        Ok(_) => panic!("the node started"),
        Err(error) => error.to_string(),
    }
}

async fn written_pair() -> Cluster {
    let mut cluster = Cluster::start(2, |_| ()).await;
    assert_eq!(cluster.put(0, "a", "1").await.status, StatusCode::OK);
    cluster.converged().await;
    // A new node records the identity of its group in the background.
    for node in 0..2 {
        let manifest = || storage::data_dir::Manifest::load(&cluster.dir(node)).unwrap().unwrap();
        eventually("the cluster ID is recorded", async || manifest().cluster.is_some()).await;
    }
    cluster.kill(1).await;
    cluster.kill(0).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_with_contradicting_configuration_is_rejected() {
    let mut cluster = written_pair().await;
    let mut other_group = cluster.config(0);
    other_group.replication.group = "orders".to_owned();
    let mut replica_alone = cluster.config(1);
    replica_alone.replication.members.remove(0);
    replica_alone.replication.role = Role::Primary;
    for (config, expected) in [
        (config(&cluster.dir(0)), "no replication.members are configured"),
        (config(&cluster.dir(1)), "belongs to node replica-2"),
        (other_group, "belongs to replication group `main`"),
        (replica_alone, "was not the primary"),
    ] {
        let error = start_error(config).await;
        assert!(error.contains(expected), "{error}");
    }
    cluster.launch().await;
    assert_eq!(cluster.get(0, "a?consistency=strong").await.text(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_without_manifest_is_adopted_unless_contents_contradict() {
    let mut cluster = written_pair().await;
    let manifests = [0, 1].map(|node| cluster.dir(node).join("manifest.json"));
    for path in &manifests {
        std::fs::remove_file(path).unwrap();
    }
    let error = start_error(config(&cluster.dir(1))).await;
    assert!(error.contains("last used by a replica"), "{error}");
    let mut other_group = cluster.config(0);
    other_group.replication.group = "orders".to_owned();
    let error = start_error(other_group).await;
    assert!(error.contains("not written by replication group `orders`"), "{error}");
    cluster.launch().await;
    assert_eq!(cluster.get(0, "a?consistency=strong").await.text(), "1");
    assert!(manifests.iter().all(|path| path.exists()));
}

#[tokio::test]
async fn directory_with_missing_part_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let aside = dir.path().join("aside");
    let node = start_standalone(&data).await;
    send(http().put(format!("{}/v1/kv/a", node.url)).body("1")).await;
    node.stop().await;
    for part in ["log", "state", "state/state-1"] {
        std::fs::rename(data.join(part), &aside).unwrap();
        let error = start_error(config(&data)).await;
        assert!(error.contains(&format!("`{part}` is missing")), "{error}");
        std::fs::rename(&aside, data.join(part)).unwrap();
    }
    for lock in ["log/LOCK", "state/state-1/lock"] {
        std::fs::remove_file(data.join(lock)).unwrap();
    }
    let node = start_standalone(&data).await;
    assert_eq!(send(http().get(format!("{}/v1/kv/a", node.url))).await.text(), "1");
}

/// Only the primary and the rolled-back member had the write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copy_of_directory_does_not_help_elect_outdated_member() {
    let (mut cluster, old) = Cluster::elected(3).await;
    let copied = (old + 1) % 3;
    let lagging = (old + 2) % 3;
    let copy = cluster.dir(copied).with_extension("copy");
    assert_eq!(cluster.put(old, "a?ack=all", "1").await.status, StatusCode::OK);
    cluster.kill(lagging).await;
    cluster.kill(copied).await;
    copy_dir(&cluster.dir(copied), &copy);
    if copy.metadata().unwrap().created().is_err() {
        testkit::skip("the file system records no creation times, so a copy is not detectable");
        return;
    }
    cluster.run(copied).await;
    assert_eq!(cluster.put(old, "precious", "1").await.status, StatusCode::OK);
    cluster.kill(old).await;
    cluster.kill(copied).await;
    replace_dir(&copy, &cluster.dir(copied));
    cluster.run(copied).await;
    cluster.run(lagging).await;
    for node in [copied, lagging] {
        let rejected = send(http().post(cluster.url(node, "/v1/replication/promote"))).await;
        assert!(!rejected.status.is_success(), "{rejected:?}");
    }
    cluster.run(old).await;
    eventually("readable", async || {
        cluster.get(copied, "precious?consistency=strong").await.status == StatusCode::OK
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_directory_with_higher_epoch_affects_only_its_node() {
    let (mut cluster, primary) = Cluster::elected(3).await;
    let foreign = (primary + 1) % 3;
    let healthy = (primary + 2) % 3;
    assert_eq!(cluster.put(primary, "a?ack=all", "1").await.status, StatusCode::OK);
    let before = cluster.status(primary).await;
    cluster.kill(foreign).await;
    std::fs::remove_dir_all(cluster.dir(foreign)).unwrap();
    for _ in 0..=before["epoch"].as_u64().unwrap() {
        let standalone = |config: &mut Config| config.replication = Default::default();
        cluster.run_with(foreign, standalone).await.unwrap();
        cluster.put(foreign, "other", "1").await;
        cluster.kill(foreign).await;
    }
    cluster.run(foreign).await;
    cluster.faulted(foreign, "different histories").await;
    let after = cluster.status(primary).await;
    assert_eq!((&after["role"], &after["epoch"]), (&before["role"], &before["epoch"]));
    assert_ne!(cluster.status(foreign).await["cluster_id"], before["cluster_id"]);
    let replicas = after["replicas"].as_array().unwrap();
    let listed =
        replicas.iter().find(|replica| replica["node"] == format!("replica-{}", foreign + 1));
    assert_ne!(listed.unwrap()["lag_entries"], 0, "{after}");
    cluster.promote(healthy).await;
    assert_eq!(cluster.get(healthy, "a?consistency=strong").await.text(), "1");
    assert_eq!(cluster.status(healthy).await["cluster_id"], before["cluster_id"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_process_with_member_name_is_rejected() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    let mut duplicate = cluster.config(1);
    duplicate.base.data_dir = cluster.dir(1).with_extension("duplicate");
    let duplicate = chassis::testing::start(duplicate, replica::start).await;
    let status =
        async || send(http().get(format!("{}/v1/replication", duplicate.url))).await.json();
    eventually("rejected", async || {
        status().await["fault"].as_str().is_some_and(|fault| fault.contains("duplicate node name"))
    })
    .await;
    assert_eq!(cluster.put(0, "a", "1").await.status, StatusCode::OK);
    assert_eq!(status().await["durable_index"], 0);
    assert_eq!(cluster.status(1).await["resyncs"]["log"], 1, "the real member stayed connected");
    cluster.kill(1).await;
    let put = http().put(cluster.url(0, "/v1/kv/a")).header("x-deadline-ms", "1000");
    assert_eq!(send(put.body("2")).await.code(), "indeterminate", "the duplicate is no substitute");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_url_that_reaches_other_node_is_named() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    cluster.kill(2).await;
    let wrong = cluster.peer[1].url.clone();
    cluster.run_with(2, |config| config.replication.members[0].peer_url = wrong).await.unwrap();
    cluster.faulted(2, "of member `replica-1` reaches node `replica-2`").await;
}

/// Returns the number of this process's open files below `dir`.
fn open_files(dir: &Path) -> usize {
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let files = descriptors.filter_map(|descriptor| std::fs::read_link(descriptor.path()).ok());
    files.filter(|file| file.starts_with(dir)).count()
}

#[test]
fn dropping_the_runtime_of_a_running_node_closes_its_files() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().canonicalize().unwrap();
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        let node = start_standalone(&dir).await;
        let response = send(http().put(format!("{}/v1/kv/a", node.url)).body("1")).await;
        assert_eq!(response.status, StatusCode::OK);
        assert!(open_files(&dir) > 0);
    });
    drop(runtime);
    let closed = eventually("the files are closed", async || open_files(&dir) == 0);
    Runtime::new().unwrap().block_on(closed);
}
