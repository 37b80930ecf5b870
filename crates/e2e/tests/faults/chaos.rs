//! Random faults in random order against the coordinator. `scripts/chaos` runs the long form.

use sim::seeds;

use crate::cluster::Cluster;
use crate::nemesis::run_nemesis;
use crate::network::Kind;
use crate::run::Run;

#[tokio::test(flavor = "multi_thread")]
async fn few_random_faults_keep_history_valid() {
    for seed in seeds(1) {
        chaos(seed, 5).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute a seed: scripts/chaos"]
async fn many_faults_by_chance() {
    for seed in seeds(1) {
        chaos(seed, 20).await;
    }
}

async fn chaos(seed: u64, faults: usize) {
    // Odd seeds use proxies, which can delay traffic. Even seeds use namespaces, which drop
    // packets.
    let kind = if seed.is_multiple_of(2) { Kind::Cuttable } else { Kind::Slowable };
    let mut cluster = Cluster::prepared(kind).await;
    cluster.give_disks();
    cluster.give_clocks();
    let mut run = Run::with("chaos", seed, cluster).await;
    run_nemesis(&mut run, faults).await;
    run.finish().await;
}
