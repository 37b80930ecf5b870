//! A primary and its replicas under lost connections, crashes, slow and lost disks, clocks that are set wrong and
//! run apart, compaction, and a change of primary: by operators, or by the members under partitions and pauses.
//!
//! Every run is a function of its seed. `QUARTET_SIM_SEED=17 cargo test -p replication --test
//! simulation` replays one.

mod clocks;
mod cluster;
mod elections;
mod invariants;
#[cfg(feature = "mutants")]
mod mutants;
mod node;
mod reads;
mod rules;
mod slots;

use cluster::{Bug, Choice, Cluster};
use invariants::Invariants;

const STEPS: usize = 3000;

/// What a run has shown.
struct Seen {
    /// How often members made somebody the primary.
    won: u32,
    strong_reads: u32,
}

/// One run. Returns the first violation.
fn run(nodes: usize, choice: Choice, seed: u64, bug: Option<Bug>) -> Result<Seen, String> {
    let mut cluster = Cluster::new(nodes, choice, seed, bug);
    let mut invariants = Invariants::default();
    for step in 0..STEPS {
        cluster.step();
        invariants.check(&cluster).map_err(|violation| format!("step {step}: {violation}"))?;
    }
    cluster.heal();
    invariants.check(&cluster)?;
    invariants.check_healed(&cluster)?;
    Ok(Seen { won: cluster.ballots.won, strong_reads: cluster.strong_reads })
}

#[test]
fn histories_never_fork_and_what_a_quorum_has_stays() {
    for seed in sim::seeds(40) {
        for nodes in [1, 2, 3, 5] {
            run(nodes, Choice::Operator, seed, None)
                .unwrap_or_else(|violation| panic!("seed {seed}, {nodes} nodes, {violation}"));
        }
    }
}

#[test]
fn members_choose_a_primary_that_has_what_a_quorum_acknowledged() {
    let (mut won, mut strong_reads) = (0, 0);
    for seed in sim::seeds(60) {
        for nodes in [1, 2, 3, 5] {
            let seen = run(nodes, Choice::Members, seed, None)
                .unwrap_or_else(|violation| panic!("seed {seed}, {nodes} nodes, {violation}"));
            won += seen.won;
            strong_reads += seen.strong_reads;
        }
    }
    assert!(won > 0 && strong_reads > 0, "there has to be something for this to say anything");
}

/// The checks above are worth what they catch.
#[test]
fn planted_bugs_are_caught() {
    for bug in Bug::ALL {
        for choice in [Choice::Operator, Choice::Members] {
            let caught = (0..200).find_map(|seed| run(3, choice, seed, Some(bug)).err());
            assert!(caught.is_some(), "{bug:?} survives 200 seeds of {choice:?}");
        }
    }
}

#[test]
fn a_seed_replays_to_the_same_end() {
    let end = |seed| {
        let mut cluster = Cluster::new(3, Choice::Members, seed, None);
        (0..STEPS).for_each(|_| cluster.step());
        cluster.fingerprint()
    };
    for seed in 0..5 {
        assert_eq!(end(seed), end(seed));
    }
}
