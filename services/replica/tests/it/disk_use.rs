//! Log retention and the size of the storage engine, across restarts and on an idle node.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use api::replica::Position;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::support::{http, send_until_ok};

const MIB: u64 = 1 << 20;

/// Writes 1 MiB that the engine cannot compress, and returns the index of the entry.
async fn put_large(cluster: &Cluster, key: &str) -> u64 {
    let mut value = vec![0_u8; MIB as usize];
    rand::fill(&mut value[..]);
    let put = send_until_ok(http().put(cluster.url(0, &format!("/v1/kv/{key}"))).body(value)).await;
    put.header("x-session").parse::<Position>().unwrap().index
}

async fn restart(cluster: &mut Cluster) {
    cluster.kill(0).await;
    cluster.run(0).await;
}

async fn first_index(cluster: &Cluster) -> u64 {
    cluster.status(0).await["first_index"].as_u64().unwrap()
}

fn allocated_bytes(dir: &Path) -> u64 {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        // The engine may remove a file at any time.
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += if metadata.is_dir() {
            allocated_bytes(&entry.path())
        } else {
            metadata.blocks() * 512
        };
    }
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn byte_limit_applies_to_entries_of_earlier_runs() {
    for has_growth_file in [true, false] {
        let mut cluster = Cluster::start(1, |_| ()).await;
        let mut puts = Vec::new();
        for _ in 0..3 {
            for _ in 0..3 {
                puts.push(put_large(&cluster, "key").await);
            }
            restart(&mut cluster).await;
        }
        cluster.kill(0).await;
        if !has_growth_file {
            std::fs::remove_file(cluster.dir(0).join("log-growth")).unwrap();
        }
        cluster.run_with(0, |config| config.store.log_retention_bytes = 4 * MIB).await.unwrap();
        eventually("the log is compacted", async || first_index(&cluster).await > puts[2]).await;
        assert!(first_index(&cluster).await <= puts[5], "the last 4 MiB must remain");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn age_limit_counts_time_before_restart() {
    let mut cluster = Cluster::start(1, |config| config.store.log_retention_seconds = 3600).await;
    cluster.put(0, "old", "1").await;
    cluster.put(0, "old", "2").await;
    cluster.converged().await;
    for shift_ms in [2_000_000, 4_000_000] {
        assert_eq!(first_index(&cluster).await, 1);
        cluster.kill(0).await;
        cluster.clocks[0].shift(shift_ms);
        cluster.run(0).await;
    }
    eventually("both puts are compacted", async || first_index(&cluster).await > 3).await;
    assert_eq!(cluster.get(0, "old").await.text(), "2");
}

#[tokio::test]
async fn idle_node_compacts_its_last_entries_by_age() {
    let mut cluster = Cluster::start(1, |config| config.store.log_retention_seconds = 2).await;
    cluster.put(0, "key", "1").await;
    eventually("the put is compacted", async || first_index(&cluster).await > 2).await;
    restart(&mut cluster).await;
    assert_eq!(cluster.get(0, "key").await.text(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_engine_returns_space_of_overwritten_values_after_restart() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    // Only the last value of a key reaches a checkpoint, and each stop writes one.
    for keys in [12, 3] {
        for key in 0..12 {
            if key < keys {
                put_large(&cluster, &format!("key/{key}")).await;
            } else {
                send_until_ok(http().put(cluster.url(0, &format!("/v1/kv/key/{key}"))).body("1"))
                    .await;
            }
        }
        cluster.converged().await;
        restart(&mut cluster).await;
    }
    let state = cluster.dir(0).join("state");
    assert!(allocated_bytes(&state) > 12 * MIB);
    eventually("the engine has shrunk", async || allocated_bytes(&state) <= 6 * MIB).await;
    restart(&mut cluster).await;
    assert_eq!(cluster.get(0, "key/0").await.body.len() as u64, MIB);
}
