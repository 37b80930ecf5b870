//! A follower that lags behind its leader.

use std::time::Duration;

use bytes::Bytes;
use raft_node::{Config, ProposeError};
use simulator::Link;

use super::backfill::{Cluster, Expected, frequent_snapshots, left_behind, until_compacted};
use super::{TIMEOUT, until};

fn throttled(config: Config) -> Config {
    Config { copy_bytes_per_second: 16 << 10, ..frequent_snapshots(config) }
}

#[test]
fn proposal_of_lagging_follower_is_not_applied_and_its_copy_is_reported() {
    simulator::test(async |world| {
        let (mut cluster, groups, expected) = left_behind(&world, 80, 64 << 10).await;
        let follower = cluster.open(2, throttled).await;
        // The follower does not know its lag yet, so only the leader can reject the proposal.
        let outcome = follower.propose_unless_lagging(Bytes::from("rejected"), false).await;
        assert!(matches!(outcome, Err(ProposeError::NotLeader { .. })), "{outcome:?}");
        tokio::time::timeout(TIMEOUT, follower.lagged_for(Duration::ZERO)).await.unwrap();
        let node = cluster.slots[2].node;
        until("a peer sees the copy", async || {
            let copies = cluster.groups(1).copies_of(node, TIMEOUT).await;
            copies.is_some_and(|copies| copies.iter().any(|copy| copy.group == follower.id()))
        })
        .await;

        cluster.groups(2).set_copy_limit(u64::MAX);
        expected.check(&follower).await;
        expected.check(&groups[0]).await;
        until("the follower has caught up", async || {
            follower.lag().is_none() && cluster.groups(2).local_copies().is_empty()
        })
        .await;
        cluster.end().await;
    });
}

#[test]
fn follower_gets_result_of_its_proposal_although_leader_takes_several_snapshots() {
    simulator::test(async |world| {
        let (cluster, groups) = Cluster::of(&world, 0).await;
        let mut expected = Expected::default();
        expected.put(&groups[2], 10).await;
        let leader = &cluster.slots[0].machine;
        let follower = &cluster.slots[2].machine;
        world.set_link(leader, follower, Link::megabits(20));
        // These entries fill the replication window, so the leader cannot send the follower's entry yet.
        for _ in 0..12 {
            expected.put(&groups[0], 800_000).await;
        }
        let mut forwarded = Expected::default();
        let overtake = async {
            for _ in 0..100 {
                expected.put(&groups[0], 10).await;
            }
        };
        tokio::join!(forwarded.put(&groups[2], 10), overtake);

        // The follower now awaits no result, so the leader compacts as usual.
        let behind = groups[0].status().await.unwrap().commit;
        for _ in 0..60 {
            expected.put(&groups[0], 10).await;
        }
        until_compacted(&groups[..1], behind).await;
        cluster.end().await;
    });
}

/// Each entry takes longer than the retry timeout and the election timeout.
#[test]
fn follower_behind_slow_link_receives_each_entry_once() {
    simulator::test(async |world| {
        let (cluster, groups) = Cluster::with(&world, 0, |config| config).await;
        let leader = &cluster.slots[0].machine;
        let follower = &cluster.slots[2].machine;
        world.set_link(leader, follower, Link::megabits(5));
        let mut expected = Expected::default();
        for _ in 0..8 {
            expected.put(&groups[0], 800_000).await;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        expected.check(&groups[2]).await;
        let sent = world.bytes_sent(leader, follower);
        let written = expected.bytes();
        assert!(sent <= written + written / 100, "sent {sent} bytes for {written}");
        cluster.end().await;
    });
}

fn small_wal_queue(mut config: Config) -> Config {
    config.max_command_bytes = 8 << 10;
    config.wal.queue_bytes = 16 << 10;
    config
}

fn small_wal_queue_and_frequent_snapshots(config: Config) -> Config {
    small_wal_queue(frequent_snapshots(config))
}

#[test]
fn follower_with_small_wal_queue_catches_up_from_log_and_from_snapshot() {
    for configure in [small_wal_queue, small_wal_queue_and_frequent_snapshots] {
        simulator::test(async |world| {
            let (mut cluster, mut groups) = Cluster::with(&world, 0, configure).await;
            groups.pop();
            cluster.stop(2).await;
            let mut expected = Expected::default();
            for payload_bytes in [10, 1_000, 8_000].repeat(30) {
                expected.put(&groups[0], payload_bytes).await;
            }
            expected.check(&cluster.open(2, configure).await).await;
            cluster.end().await;
        });
    }
}
