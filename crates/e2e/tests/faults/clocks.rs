//! Clock skew: jumps of the members' wall clocks.

use sim::seeds;

use crate::cluster::Cluster;
use crate::network::Kind;
use crate::run::Run;

/// One day in seconds.
const DAY: i64 = 86_400;

#[tokio::test(flavor = "multi_thread")]
async fn leases_and_locks_are_unaffected_by_clock_jumps() {
    for seed in seeds(1) {
        let mut cluster = Cluster::prepared(Kind::Cuttable).await;
        if !cluster.give_clocks() {
            return;
        }
        let mut run = Run::with("clocks", seed, cluster).await;
        for jump in [DAY, -DAY, 3] {
            let leader = run.cluster.leader().await;
            for number in [leader, (leader + 1) % 3] {
                run.cluster.move_clock(number, jump);
                run.progress(30).await;
                // Restart the member, so that it also starts with the skewed clock.
                run.cluster.members[number].kill().await;
                run.cluster.spawn(number);
                run.cluster.members[number].ready().await;
                run.progress(30).await;
            }
        }
        run.finish().await;
    }
}

/// A skewed clock must not keep the lease of a dead holder alive.
#[tokio::test(flavor = "multi_thread")]
async fn abandoned_lock_expires_despite_clock_skew() {
    for seed in seeds(1) {
        let mut cluster = Cluster::prepared(Kind::Cuttable).await;
        if !cluster.give_clocks() {
            return;
        }
        let mut run = Run::with("clocks-free", seed, cluster).await;
        let follower = (run.cluster.leader().await + 1) % 3;
        run.cluster.move_clock(follower, DAY);
        run.cluster.members[follower].kill().await;
        run.cluster.spawn(follower);
        run.cluster.members[follower].ready().await;
        for endpoint in run.cluster.endpoints() {
            crate::load::locks::take_and_forget(&endpoint, "forgotten").await;
        }
        run.finish().await;
    }
}
