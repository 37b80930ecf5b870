//! Damage to each file of a stopped node's storage engine.

use std::fs;
use std::path::{Path, PathBuf};

use testkit::{copy_dir, eventually};

use crate::cluster_fixture::Cluster;
use crate::digests::{flush_tables, until_applied, until_compacted};
use crate::support::{http, replace_dir, send};

/// Each half of the keys is in a checkpoint of its own.
const KEYS: usize = 20;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Missing,
    Emptied,
    Halved,
    /// Every bit is inverted.
    Garbled,
    /// One bit in the middle is inverted.
    FlippedBit,
}

impl Damage {
    const ALL: [Self; 5] =
        [Self::Missing, Self::Emptied, Self::Halved, Self::Garbled, Self::FlippedBit];

    fn inflict(self, file: &Path) {
        let mut bytes = fs::read(file).unwrap();
        let middle = bytes.len() / 2;
        match self {
            Self::Missing => return fs::remove_file(file).unwrap(),
            Self::Emptied => bytes.clear(),
            Self::Halved => bytes.truncate(middle),
            Self::Garbled => {
                for byte in &mut bytes {
                    *byte = !*byte;
                }
            }
            // The lock file is empty.
            Self::FlippedBit if bytes.is_empty() => bytes.push(1),
            Self::FlippedBit => bytes[middle] ^= 1,
        }
        fs::write(file, bytes).unwrap();
    }
}

/// Lists the files below `dir`, relative to it.
fn files_in(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let name = PathBuf::from(entry.unwrap().file_name());
        if dir.join(&name).is_dir() {
            files.extend(files_in(&dir.join(&name)).iter().map(|inner| name.join(inner)));
        } else {
            files.push(name);
        }
    }
    files.sort();
    files
}

async fn write_keys(cluster: &Cluster, node: usize, keys: std::ops::Range<usize>) {
    for key in keys {
        let put = cluster.put(0, &format!("key-{key}?ack=all"), &format!("value-{key}")).await;
        assert_eq!(put.status, 200, "{put:?}");
    }
    until_applied(&cluster.url(node, "")).await;
}

/// Fills the tables of `node`, and stops it.
async fn fill(cluster: &mut Cluster, node: usize) {
    write_keys(cluster, node, 0..KEYS / 2).await;
    cluster.kill(node).await;
    flush_tables(&cluster.dir(node));
    cluster.run(node).await;
    cluster.ready(node).await;
    write_keys(cluster, node, KEYS / 2..KEYS).await;
    cluster.kill(node).await;
}

/// Waits until `node` itself serves every key. It may reject a read, but never serves a wrong one.
async fn assert_serves_all_keys(cluster: &Cluster, node: usize, case: &str) {
    let put = async || cluster.put(0, "probe?ack=all", case).await;
    let session = eventually(&format!("a write succeeds after {case}"), async || {
        let written = put().await;
        (written.status == 200).then(|| written.header("x-session").to_owned())
    })
    .await;
    let name = format!("replica-{}", node + 1);
    let page = eventually(&format!("the node serves its keys after {case}"), async || {
        let list = http().get(cluster.url(node, "/v1/kv?prefix=key-"));
        let page = send(list.header("x-session", &session)).await;
        (page.status == 200 && page.header("x-served-by") == name).then(|| page.json())
    })
    .await;
    let items = page["items"].as_array().unwrap();
    assert_eq!(items.len(), KEYS, "{case}: {page}");
    for item in items {
        let expected = item["key"].as_str().unwrap().replace("key", "value");
        assert_eq!(item["value"], expected, "{case}");
    }
}

/// Starts `node` once for each of `damages` to each engine file. The log keeps growing, so
/// each start also has entries to apply.
async fn damage_every_file(cluster: &mut Cluster, node: usize, damages: &[Damage]) {
    let state = cluster.dir(node).join("state");
    let intact = tempfile::tempdir().unwrap();
    copy_dir(&state, intact.path());
    let files = files_in(intact.path());
    for expected in ["CURRENT", "version", "lock", "0.jnl", "1/current", "1/tables"] {
        let exists =
            files.iter().flat_map(|file| file.ancestors()).any(|path| path.ends_with(expected));
        assert!(exists, "no {expected} in {files:?}");
    }
    for file in &files {
        for damage in damages {
            let case = format!("{damage:?} {}", file.display());
            replace_dir(intact.path(), &state);
            damage.inflict(&state.join(file));
            let started = cluster.run_with(node, |_| ()).await;
            started.unwrap_or_else(|error| panic!("{case}: {}", chassis::problem::chain(&error)));
            assert_serves_all_keys(cluster, node, &case).await;
            cluster.kill(node).await;
        }
    }
    cluster.run(node).await;
    assert_serves_all_keys(cluster, node, "a restart of the rebuilt node").await;
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_rebuilds_state_from_log_after_damage_to_any_engine_file() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    fill(&mut cluster, 0).await;
    damage_every_file(&mut cluster, 0, &Damage::ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_compacted_log_resyncs_after_damage_to_any_engine_file() {
    let mut cluster = Cluster::start(2, |config| config.store.log_retention_bytes = 0).await;
    until_compacted(&cluster.url(1, "")).await;
    // Each case copies the whole state.
    assert_eq!(cluster.put(0, "b", "").await.status, 200);
    fill(&mut cluster, 1).await;
    damage_every_file(&mut cluster, 1, &[Damage::Missing, Damage::Garbled]).await;
}
