//! The log of idle groups is compacted, and the log that a restart replays is limited per node.

use std::time::Duration;

use consensus::{GroupId, Index};
use raft_node::{Config, Group, Groups};

use super::backfill::{Cluster, Expected, GROUP, PayloadIndex};
use super::fixture::snapshot_path;
use super::{Host, until};

const PAYLOAD_BYTES: usize = 10_000;
/// [`put_and_release`] writes its payloads before this index, and ends at it or later.
const LAST_RELEASE: Index = Index(20);

fn short_interval(config: Config) -> Config {
    Config { snapshot_interval: Duration::from_secs(1), ..config }
}

/// Stores 10 payloads and releases all but the first.
async fn put_and_release(group: &Group<PayloadIndex>) -> Expected {
    let mut expected = Expected::default();
    for _ in 0..10 {
        expected.put(group, PAYLOAD_BYTES).await;
    }
    for _ in 0..9 {
        expected.take_newest(group).await;
    }
    expected
}

async fn until_one_payload_is_left(groups: &Groups) {
    let is_compacted = || {
        let log = groups.wal().group(GROUP).unwrap();
        let retained = log.retained.iter().flat_map(|range| range.start().0..=range.end().0);
        let retained_payloads = retained.filter(|index| *index <= LAST_RELEASE.0).count();
        log.first > LAST_RELEASE && retained_payloads == 1
    };
    until("the released entries are compacted", async || is_compacted()).await;
}

#[test]
fn idle_group_is_compacted_on_all_members_while_one_is_down() {
    simulator::test(async |world| {
        let (mut cluster, mut groups) = Cluster::with(&world, 0, short_interval).await;
        groups.truncate(2);
        cluster.stop(2).await;
        let mut expected = put_and_release(&groups[0]).await;
        until_one_payload_is_left(cluster.groups(0)).await;
        until_one_payload_is_left(cluster.groups(1)).await;

        let returned = cluster.open(2, short_interval).await;
        expected.check(&returned).await;
        expected.put(&groups[0], 10).await;
        for group in [&groups[0], &groups[1], &returned] {
            expected.check(group).await;
        }
        cluster.end().await;
    });
}

#[test]
fn restarted_member_compacts_up_to_its_snapshot_without_new_one() {
    simulator::test(async |world| {
        let (mut cluster, mut groups) =
            Cluster::with(&world, 0, |config| Config { snapshot_entries: 25, ..config }).await;
        let mut expected = put_and_release(&groups[0]).await;
        let disk = cluster.slots[1].machine.disk();
        let snapshot = || disk.contents(&snapshot_path(GROUP));
        while groups[0].status().await.unwrap().last < Index(25) {
            expected.put(&groups[0], 10).await;
        }
        until("the follower has a snapshot", async || snapshot().is_some()).await;
        assert_eq!(cluster.groups(1).wal().group(GROUP).unwrap().first, Index(1));
        groups.truncate(1);
        cluster.stop(1).await;
        let written = snapshot().unwrap();

        let restarted = cluster.open(1, short_interval).await;
        until_one_payload_is_left(cluster.groups(1)).await;
        assert_eq!(snapshot().unwrap(), written);
        expected.put(&groups[0], 10).await;
        expected.check(&restarted).await;
        cluster.end().await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn many_groups_below_threshold_share_one_replay_budget() {
    const GROUPS: u64 = 60;
    const THRESHOLD: u64 = 6 * PAYLOAD_BYTES as u64;
    let dir = tempfile::tempdir().unwrap();
    let host = Host::open(Config { snapshot_bytes: THRESHOLD, ..super::config(&dir) });
    let mut groups = Vec::new();
    for group in 1..=GROUPS {
        let group = host.groups.start(GroupId(group), PayloadIndex::default()).await.unwrap();
        let mut expected = Expected::default();
        for _ in 0..5 {
            expected.put(&group, PAYLOAD_BYTES).await;
        }
        groups.push((group, expected));
    }
    let entries_to_replay = || -> u64 {
        let logs = (1..=GROUPS).map(|group| host.groups.wal().group(GroupId(group)).unwrap());
        logs.map(|log| log.last.0 + 1 - log.first.0).sum()
    };
    // The budget is 12 thresholds. Each group also has two entries without a payload.
    until("the log is within the budget", async || entries_to_replay() <= 13 * 7).await;
    assert!(entries_to_replay() >= 6 * 7, "groups within the budget are not snapshotted");
    for (group, expected) in groups {
        expected.check(&group).await;
    }
    host.close().await;
}
