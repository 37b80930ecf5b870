//! Seeded simulation of a primary and its replicas under lost connections, crashes, slow and lost
//! disks, clock offset and drift, and compaction. Failovers are either appointments, or elections under
//! partitions, pauses and changes of the members.
//!
//! The seed determines a run. `QUARTET_SIM_SEED=17 cargo test -p replication --test simulation`
//! replays one.

mod appointments;
mod clocks;
mod cluster;
mod elections;
mod invariants;
mod members;
#[cfg(feature = "mutants")]
mod mutants;
mod node;
mod outages;
mod reads;
mod rules;
mod slots;

use cluster::{Bug, Cluster, Failover};
use invariants::Invariants;

const STEPS: usize = 3000;

/// Counters that show what a run exercised.
struct RunStats {
    /// Elections won.
    won: u32,
    strong_reads: u32,
}

/// Runs one seed, and returns the first violation as an error.
fn run(nodes: usize, failover: Failover, seed: u64, bug: Option<Bug>) -> Result<RunStats, String> {
    run_cluster(&mut Cluster::new(nodes, failover, seed, bug))
}

fn run_cluster(cluster: &mut Cluster) -> Result<RunStats, String> {
    let mut invariants = Invariants::default();
    for step in 0..STEPS {
        cluster.step();
        invariants.check(cluster).map_err(|violation| format!("step {step}: {violation}"))?;
    }
    cluster.heal();
    invariants.check(cluster)?;
    invariants.check_healed(cluster)?;
    Ok(RunStats { won: cluster.elections.won, strong_reads: cluster.strong_reads })
}

#[test]
fn manual_failover_never_forks_history_or_loses_quorum_writes() {
    for seed in sim::costly_seeds(40) {
        for nodes in [1, 2, 3, 5] {
            run(nodes, Failover::Operator, seed, None)
                .unwrap_or_else(|violation| panic!("seed {seed}, {nodes} nodes, {violation}"));
        }
    }
}

/// Runs one promotion of a lagging member, without any other fault.
fn run_promotion_without_holders(
    nodes: usize,
    failover: Failover,
    seed: u64,
) -> Result<(), String> {
    let mut cluster = Cluster::new(nodes, failover, seed, None);
    cluster.run_without_faults(40);
    cluster.promote_while_holders_are_down();
    cluster.heal();
    let mut invariants = Invariants::default();
    invariants.check(&cluster)?;
    invariants.check_healed(&cluster)
}

#[test]
fn promotion_while_holders_are_down_loses_no_quorum_write() {
    for seed in sim::costly_seeds(20) {
        for failover in [Failover::Operator, Failover::Members] {
            for nodes in [3, 5] {
                run_promotion_without_holders(nodes, failover, seed).unwrap_or_else(|violation| {
                    panic!("seed {seed}, {nodes} nodes, {failover:?}, {violation}")
                });
            }
        }
    }
}

#[test]
fn elected_primary_has_all_quorum_acknowledged_writes() {
    let mut won = 0;
    let mut strong_reads = 0;
    for seed in sim::costly_seeds(60) {
        for nodes in [1, 2, 3, 5] {
            let stats = run(nodes, Failover::Members, seed, None)
                .unwrap_or_else(|violation| panic!("seed {seed}, {nodes} nodes, {violation}"));
            won += stats.won;
            strong_reads += stats.strong_reads;
        }
    }
    assert!(won > 0 && strong_reads > 0, "the runs must include elections and strong reads");
}

#[test]
fn member_changes_during_failovers_lose_no_quorum_write() {
    const NODES: usize = 5;
    for seed in sim::costly_seeds(60) {
        for voters in [1, 3] {
            let mut cluster = Cluster::with_voters(NODES, voters, Failover::Members, seed, None);
            run_cluster(&mut cluster)
                .unwrap_or_else(|violation| panic!("seed {seed}, {voters} voters, {violation}"));
            assert_eq!(cluster.add_all_nodes(), NODES, "seed {seed}, {voters} voters");
        }
    }
}

/// Proves that the invariant checks can fail.
#[test]
fn injected_host_bugs_are_detected() {
    for bug in Bug::ALL {
        for failover in [Failover::Operator, Failover::Members] {
            let caught = (0..200).find_map(|seed| run(3, failover, seed, Some(bug)).err());
            assert!(caught.is_some(), "{bug:?} survives 200 seeds of {failover:?}");
        }
    }
}

#[test]
fn same_seed_yields_same_final_state() {
    let end = |seed| {
        let mut cluster = Cluster::new(3, Failover::Members, seed, None);
        for _ in 0..STEPS {
            cluster.step();
        }
        cluster.fingerprint()
    };
    for seed in 0..5 {
        assert_eq!(end(seed), end(seed));
    }
}
