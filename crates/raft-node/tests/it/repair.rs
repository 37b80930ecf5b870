//! Damage that a read or a transfer finds is repaired while the group runs.

use std::fs;
use std::os::unix::fs::FileExt as _;

use raft_node::{Config, Group, ReadError};
use storage::Scrub as _;
use tokio::task::JoinSet;

use super::backfill::{Cluster, Expected, PayloadIndex, frequent_snapshots, left_behind};
use super::until;

fn uncached(mut config: Config) -> Config {
    config.wal.cache_bytes = 0;
    config
}

/// Returns three members that read 10 entries from their disks.
async fn filled() -> (Cluster, Vec<Group<PayloadIndex>>, Expected) {
    let (cluster, groups) = Cluster::with(0, uncached).await;
    let mut expected = Expected::default();
    for _ in 0..10 {
        expected.put(&groups[0], 5000).await;
    }
    for group in &groups {
        expected.check(group).await;
    }
    (cluster, groups, expected)
}

/// Starts the repairs of the first `count` members.
fn repair(cluster: &Cluster, count: usize) -> JoinSet<()> {
    (0..count).map(|at| cluster.groups(at).clone().repair()).collect()
}

fn corrupt_entry(cluster: &Cluster, at: usize, number: usize) {
    let path = cluster.slots[at].dir.path().join(format!("wal/{:016x}.wal", 1));
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut bytes = vec![0; 1 << 20];
    let text = format!("body {number} ");
    file.read_exact_at(&mut bytes, 0).unwrap();
    let offset = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
    file.write_all_at(b"?", offset as u64).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_succeed_when_every_member_has_another_corrupt_entry() {
    let (cluster, groups, mut expected) = filled().await;
    let mut repairs = repair(&cluster, 3);
    for at in 0..3 {
        corrupt_entry(&cluster, at, at);
    }
    for (at, group) in groups.iter().enumerate() {
        expected.check(group).await;
        cluster.groups(at).scrub(&mut |_| true).unwrap();
        assert_eq!(cluster.groups(at).damage_found(), 1);
        assert!(cluster.groups(at).damaged_files().is_empty());
    }
    expected.put(&groups[0], 10).await;
    repairs.shutdown().await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_without_intact_copy_stops_only_idle_member_that_reads_it() {
    let (cluster, groups, mut expected) = filled().await;
    let mut repairs = repair(&cluster, 3);
    for at in 0..3 {
        corrupt_entry(&cluster, at, 4);
    }
    let read = groups[2].read(consensus::Index(1), usize::MAX).await;
    assert!(matches!(read, Err(ReadError::Corrupt { .. })));
    groups[2].ended().await;
    expected.put(&groups[0], 10).await;
    assert!((0..3).all(|at| cluster.groups(at).damaged_files().len() == 1));
    repairs.shutdown().await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_snapshot_of_idle_leader_is_rewritten_for_lagging_member() {
    let (mut cluster, _groups, expected) = left_behind(10, 10).await;
    let mut repairs = repair(&cluster, 2);
    for slot in &cluster.slots[..2] {
        let path = slot.dir.path().join(format!("snapshots/{:016x}.snapshot", 9));
        fs::File::options().write(true).open(path).unwrap().write_all_at(b"????", 60).unwrap();
    }
    expected.check(&cluster.open(2, frequent_snapshots).await).await;
    until("the scrub finds no damage on the follower", async || {
        cluster.groups(1).scrub(&mut |_| true).unwrap();
        cluster.groups(1).damaged_files().is_empty()
    })
    .await;
    repairs.shutdown().await;
    cluster.end().await;
}
