//! Shortened and corrupt files: lost writes at startup, read repair and the scrub.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use testkit::{copy_dir, eventually};

use crate::cluster_fixture::Cluster;
use crate::digests::{TARGET_VALUE, flush_tables, write_blocks};
use crate::support::{http, send, send_until_ok};

/// Opens the file in `dir` that contains [`TARGET_VALUE`], and returns it with the value's offset.
fn locate(dir: &Path) -> (File, u64) {
    let found = std::fs::read_dir(dir).unwrap().find_map(|entry| {
        let file = OpenOptions::new().read(true).write(true).open(entry.ok()?.path()).ok()?;
        let mut start = vec![0; 256 * 1024];
        let len = file.read_at(&mut start, 0).ok()?;
        let mut windows = start[..len].windows(TARGET_VALUE.len());
        Some((file, windows.position(|window| window == TARGET_VALUE.as_bytes())? as u64))
    });
    found.expect("a file has the value")
}

fn corrupt(dir: &Path) {
    let (file, at) = locate(dir);
    file.write_all_at(b"?", at).unwrap();
}

async fn metric(cluster: &Cluster, node: usize, name: &str) -> f64 {
    let metrics = send(http().get(cluster.url(node, "/metrics"))).await;
    let value = metrics.text().lines().find_map(|line| line.strip_prefix(name));
    value.expect("the metric exists").trim().parse().unwrap()
}

async fn until_repaired(cluster: &Cluster, node: usize) {
    eventually("the damage is found and repaired", async || {
        metric(cluster, node, "storage_damage_found_total").await > 0.0
            && metric(cluster, node, "storage_damaged_files").await < 1.0
    })
    .await;
    cluster.ready(node).await;
}

/// The state is rolled back too, as by a power loss, so only the WAL can reveal the loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_shortened_log_does_not_help_to_promote_lagging_member() {
    let (mut cluster, intact) = Cluster::elected(3).await;
    let damaged = (intact + 1) % 3;
    let lagging = (intact + 2) % 3;
    let state = cluster.dir(damaged).join("state");
    let old_state = tempfile::tempdir().unwrap();
    cluster.kill(damaged).await;
    copy_dir(&state, old_state.path());
    cluster.run(damaged).await;
    cluster.ready(damaged).await;
    cluster.kill(lagging).await;
    assert_eq!(cluster.put(intact, "key", TARGET_VALUE).await.status, 200);
    cluster.kill(intact).await;
    cluster.kill(damaged).await;
    crate::support::replace_dir(old_state.path(), &state);
    let (segment, at) = locate(&cluster.dir(damaged).join("log"));
    segment.set_len(at).unwrap();

    cluster.run(lagging).await;
    // The second start finds a consistent WAL.
    for _ in 0..2 {
        cluster.run(damaged).await;
        for node in [damaged, lagging] {
            let promoted = send(http().post(cluster.url(node, "/v1/replication/promote"))).await;
            assert!(!promoted.status.is_success(), "{promoted:?}");
        }
        cluster.kill(damaged).await;
    }
    cluster.run(damaged).await;
    cluster.run(intact).await;
    cluster.ready(damaged).await;
    cluster.converged().await;
    cluster.kill(intact).await;
    cluster.promote(damaged).await;
    assert_eq!(cluster.get(damaged, "key?consistency=strong").await.text(), TARGET_VALUE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_feed_that_finds_corrupt_entry_gets_it_from_another_member() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    write_blocks(&cluster.url(0, "")).await;
    // A restart empties the WAL's cache.
    cluster.kill(0).await;
    cluster.run(0).await;
    send_until_ok(http().put(cluster.url(0, "/v1/kv/before")).body("1")).await;
    corrupt(&cluster.dir(0).join("log"));
    let url = cluster.url(0, "/v1/changes?from=0:0&prefix=damaged");
    eventually("the feed delivers the entry", async || {
        let mut feed = http().get(&url).send().await.unwrap();
        let mut text = String::new();
        while !text.contains(TARGET_VALUE) {
            text += &String::from_utf8_lossy(&feed.chunk().await.ok()??);
        }
        Some(())
    })
    .await;
    until_repaired(&cluster, 0).await;
    assert_eq!(cluster.put(0, "after", "1").await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_compacts_corrupt_entry_and_restarts() {
    let mut cluster = Cluster::prepare(1, |_| ()).await;
    cluster.run_scrubbing(0).await;
    write_blocks(&cluster.url(0, "")).await;
    cluster.kill(0).await;
    cluster.run_scrubbing(0).await;
    corrupt(&cluster.dir(0).join("log"));
    until_repaired(&cluster, 0).await;
    cluster.kill(0).await;
    cluster.run(0).await;
    assert_eq!(cluster.get(0, "damaged").await.text(), TARGET_VALUE);
    assert_eq!(send(http().get(cluster.url(0, "/v1/changes?from=0:0"))).await.code(), "compacted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_repairs_table_that_no_client_reads() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    write_blocks(&cluster.url(0, "")).await;
    cluster.converged().await;
    cluster.kill(1).await;
    let tables = flush_tables(&cluster.dir(1));
    cluster.run_scrubbing(1).await;
    eventually("a pass ends", async || metric(&cluster, 1, "scrub_passes_total").await > 0.0).await;
    assert!(metric(&cluster, 1, "storage_damage_found_total").await < 1.0);
    corrupt(&tables);
    until_repaired(&cluster, 1).await;
    let read = cluster.get(1, "damaged").await;
    assert_eq!((read.text(), read.header("x-served-by")), (TARGET_VALUE, "replica-2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_that_finds_corrupt_table_is_served_by_another_member() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    write_blocks(&cluster.url(0, "")).await;
    cluster.converged().await;
    cluster.kill(1).await;
    corrupt(&flush_tables(&cluster.dir(1)));
    // The repair cannot start.
    cluster.peer[0].set(testkit::Link::Cut);
    cluster.run(1).await;
    let page = send(http().get(cluster.url(1, "/v1/kv?consistency=eventual"))).await;
    assert_eq!(page.header("x-served-by"), "replica-1");
    assert!(page.text().contains(TARGET_VALUE));
    cluster.faulted(1, "quarantined").await;
    assert_eq!(cluster.get(1, "damaged").await.text(), TARGET_VALUE);
    assert_eq!(cluster.get(1, "missing").await.code(), "key-not-found");
    cluster.peer[0].set(testkit::Link::Open);
    until_repaired(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_without_keyspace_file_is_rebuilt_and_its_tables_are_not_deleted() {
    for keyspace in ["0", "1"] {
        let mut cluster = Cluster::start(1, |_| ()).await;
        write_blocks(&cluster.url(0, "")).await;
        cluster.kill(0).await;
        let tables = flush_tables(&cluster.dir(0));
        let (_, offset) = locate(&tables);
        let keyspaces = cluster.dir(0).join("state/state-1/keyspaces");
        std::fs::remove_file(keyspaces.join(keyspace).join("current")).unwrap();
        cluster.run(0).await;
        cluster.ready(0).await;
        assert_eq!(cluster.get(0, "damaged").await.text(), TARGET_VALUE);
        assert_eq!(locate(&tables).1, offset, "the damaged state keeps its tables");
    }
}
