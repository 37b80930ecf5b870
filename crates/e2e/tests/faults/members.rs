//! Leadership transfers and member replacement under load.

use sim::seeds;
use testkit::eventually;

use crate::run::Run;

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfers_and_member_replacements_keep_history_valid() {
    for seed in seeds(1) {
        let mut run = Run::start("members", seed).await;
        for _ in 0..2 {
            // A transfer times out if its target is slow, and an election may follow it.
            eventually("leadership is transferred through a follower", || async {
                let leader = run.cluster.leader().await;
                let [to, via] = [(leader + 1) % 3, (leader + 2) % 3];
                run.cluster.transfer(to, via).await && run.cluster.leader_among(&[to]).await == to
            })
            .await;
            run.progress(15).await;
        }
        // Replace the leader while it is running.
        let leader = run.cluster.leader().await;
        run.cluster.replace(leader).await;
        run.cluster.settle().await;
        run.progress(15).await;
        // Replace a dead follower.
        let follower = (run.cluster.leader().await + 1) % 3;
        run.cluster.members[follower].kill().await;
        run.cluster.replace(follower).await;
        run.cluster.settle().await;
        run.finish().await;
    }
}
