//! Full disks and stalled disks.

use e2e::HangingDisk;
use sim::seeds;

use crate::cluster::Cluster;
use crate::member::Member;
use crate::network::Kind;
use crate::run::Run;

#[tokio::test(flavor = "multi_thread")]
async fn follower_with_full_disk_blocks_no_writes_and_catches_up() {
    run_with_full_disk("full-follower", |leader| (leader + 1) % 3).await;
}

/// A leader with a full disk would block all writes, although the other members have space.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_full_disk_steps_down() {
    run_with_full_disk("full-leader", |leader| leader).await;
}

/// Requires progress while one disk is full. `victim` maps the leader's index to that member's.
async fn run_with_full_disk(scenario: &'static str, victim: fn(usize) -> usize) {
    for seed in seeds(1) {
        let mut cluster = Cluster::prepared(Kind::Cuttable).await;
        if !cluster.give_disks() {
            return;
        }
        let run = Run::with(scenario, seed, cluster).await;
        let full = victim(run.cluster.leader().await);
        run.cluster.disk(full).fill();
        run.cluster.fill_log(full).await;
        run.progress(30).await;
        run.cluster.disk(full).clear();
        run.finish().await;
    }
}

/// Heartbeats do not touch the disk, so no follower would replace a leader with a stalled disk. The
/// leader has to step down itself.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_stalled_disk_steps_down() {
    for seed in seeds(1) {
        let cluster = Cluster::prepared(Kind::Cuttable).await;
        let mount = |member: &Member| HangingDisk::mount(&member.data_dir());
        let disks: Vec<HangingDisk> = cluster.members.iter().map_while(mount).collect();
        if disks.len() < cluster.members.len() {
            return;
        }
        let run = Run::with("hanging-disk", seed, cluster).await;
        // Rebound so that the disks are dropped first: nothing can be removed from a frozen disk.
        let disks = disks;
        let old = run.cluster.leader().await;
        let others = [(old + 1) % 3, (old + 2) % 3];
        assert!(disks[old].freeze(), "the disk can be frozen");
        run.cluster.successor_among(&others, old).await;
        run.progress(30).await;
        disks[old].thaw();
        run.finish().await;
    }
}
