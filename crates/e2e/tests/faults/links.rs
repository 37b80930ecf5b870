//! Network faults: full, partial and asymmetric partitions, and latency.

use std::time::Duration;

use sim::seeds;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::load::grpc_watch::LeaderWatch;
use crate::network::{Kind, Link, all, around, between};
use crate::run::Run;

/// Duration of a partition, longer than the election timeout.
const PARTITION: Duration = Duration::from_millis(1200);

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_leader_is_replaced_and_history_stays_valid() {
    for seed in seeds(1) {
        let run = Run::start("isolation", seed).await;
        let old = run.cluster.leader().await;
        let watch = LeaderWatch::idle(&run.cluster.endpoints()[old]).await;
        cut(&run, &around(old));
        let others = [(old + 1) % 3, (old + 2) % 3];
        run.cluster.successor_among(&others, old).await;
        run.progress(40).await;
        watch.assert_ends_without_leader().await;
        run.cluster.network.heal();
        run.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_partitions_do_not_stop_majority() {
    for seed in seeds(1) {
        let run = Run::start("partial", seed).await;
        let leader = run.cluster.leader().await;
        let one = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        let partitions: [&[Link]; 5] = [
            // The followers cannot reach each other.
            &between(one, other),
            // The leader reaches only one follower, but receives from both.
            &[Link { from: leader, to: one }],
            // The leader reaches no follower, but receives from both.
            &[Link { from: leader, to: one }, Link { from: leader, to: other }],
            // The leader receives from no follower.
            &[Link { from: one, to: leader }, Link { from: other, to: leader }],
            // Bridge: only one member is connected to both others.
            &between(leader, one),
        ];
        for partition in partitions {
            cut(&run, partition);
            sleep(PARTITION).await;
            run.progress(15).await;
            run.cluster.network.heal();
            run.progress(10).await;
        }
        // Ring: each member reaches one other, and no link works in both directions.
        let ring = [(leader, one), (one, other), (other, leader)];
        cut(&run, &ring.map(|(from, to)| Link { from, to }));
        sleep(PARTITION).await;
        run.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_delivery_after_full_partition_keeps_history_valid() {
    for seed in seeds(1) {
        let run = Run::with("held-back", seed, Cluster::prepared(Kind::Slowable).await).await;
        for _ in 0..2 {
            cut(&run, &all());
            sleep(PARTITION).await;
            run.cluster.network.heal();
            run.progress(25).await;
        }
        run.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn latency_and_jitter_keep_history_valid() {
    for seed in seeds(1) {
        let run = Run::with("slow", seed, Cluster::prepared(Kind::Slowable).await).await;
        for link in all() {
            run.cluster.network.slow(link, Duration::from_millis(20), Duration::from_millis(60));
        }
        run.progress(50).await;
        progress_with_slow_follower(&run).await;
        // An equally slow leader need not be replaced, since its heartbeats still arrive. Clients
        // then time out, so no progress is required.
        slow_down(&run, run.cluster.leader().await);
        sleep(2 * PARTITION).await;
        run.cluster.network.heal();
        run.progress(15).await;
        run.finish().await;
    }
}

/// Requires progress while one follower is so slow that its messages rarely arrive in time.
async fn progress_with_slow_follower(run: &Run) {
    loop {
        let follower = (run.cluster.leader().await + 1) % 3;
        slow_down(run, follower);
        // On a busy machine it may win an election, and a slow leader can stop all progress.
        let is_elected = async {
            while run.cluster.leader().await != follower {
                sleep(PARTITION).await;
            }
        };
        let has_progressed = tokio::select! {
            () = run.progress(40) => true,
            () = is_elected => false,
        };
        run.cluster.network.heal();
        if has_progressed {
            return;
        }
    }
}

fn slow_down(run: &Run, member: usize) {
    for link in around(member) {
        run.cluster.network.slow(link, Duration::from_millis(400), Duration::from_millis(600));
    }
}

fn cut(run: &Run, links: &[Link]) {
    links.iter().for_each(|link| run.cluster.network.cut(*link));
}
