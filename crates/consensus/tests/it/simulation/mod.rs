//! Seeded simulation of whole clusters under message loss, delay and duplication, partitions,
//! crashes, lost and slow disks, pauses, clock skew, compaction, membership changes and leadership
//! transfers.
//!
//! The seed determines a run. `QUARTET_SIM_SEED=17 cargo test -p consensus --test it
//! simulation` replays one, and `QUARTET_SIM_SEEDS=100000` runs that many.

mod clients;
mod faults;
mod healing;
mod long_copies;
pub(crate) mod plan;
pub(crate) mod world;

use plan::Plan;
use sim::Rng;
use world::{Counts, ELECTION_MS, World};

/// Duration of the fault phase, in election timeouts.
const FAULT_PHASE_TIMEOUTS: u64 = 100;

/// Runs one seed. Returns its counters and trace hash, or the first violation.
pub(crate) fn run(seed: u64) -> Result<(Counts, u64), String> {
    run_in(World::new(seed), seed)
}

fn run_in(mut world: World, seed: u64) -> Result<(Counts, u64), String> {
    let described = |world: &World, violation: String| {
        format!("seed {seed}, {} ms: {violation}\n{:?}", world.now, world.plan)
    };
    let end = FAULT_PHASE_TIMEOUTS * ELECTION_MS;
    world.run_until(end).map_err(|violation| described(&world, violation))?;
    world.heal().map_err(|violation| described(&world, violation))?;
    let mut counts = world.counts;
    let searched = world.clients.check().map_err(|violation| described(&world, violation))?;
    counts.gave_up = u64::from(searched.is_none());
    counts.elections = world.oracle.terms() as u64;
    counts.writes = world.clients.writes_done;
    counts.reads = world.clients.reads_done;
    Ok((counts, world.trace))
}

/// Runs a range of seeds and sums their counters.
fn run_seeds(seeds: std::ops::Range<u64>) -> Result<Counts, String> {
    let mut sum = Counts::default();
    for seed in seeds {
        let (counts, _) = run(seed)?;
        sum.add(&counts);
    }
    Ok(sum)
}

#[test]
fn invariants_hold_under_faults_and_cluster_recovers() {
    let seeds = sim::seeds(60);
    let is_full_run = seeds.start == 0 && seeds.end >= 60;
    let sum = run_seeds(seeds).unwrap_or_else(|violation| panic!("{violation}"));
    println!("{sum:?}");
    if is_full_run {
        sum.assert_coverage();
    }
}

/// A member whose disk is corrupt, including its vote and acknowledged entries, is rebuilt as a
/// learner without data loss.
#[test]
fn members_with_corrupt_disks_are_rebuilt_safely() {
    let mut sum = Counts::default();
    for seed in sim::seeds(60) {
        let mut rng = Rng::new(seed);
        let plan = Plan::draw(&mut rng).with_corruption();
        let (counts, _) = run_in(World::with_plan(plan, rng), seed)
            .unwrap_or_else(|violation| panic!("{violation}"));
        sum.add(&counts);
    }
    println!("{sum:?}");
    assert!(sum.renewals > 10, "only {} times: {sum:?}", sum.renewals);
}

#[test]
fn same_seed_yields_same_trace() {
    for seed in 0..5 {
        let (counts, trace) = run(seed).unwrap_or_else(|violation| panic!("{violation}"));
        let (again, same) = run(seed).unwrap_or_else(|violation| panic!("{violation}"));
        assert_eq!((counts.steps, trace), (again.steps, same), "seed {seed}");
    }
}

impl Counts {
    /// Asserts that the runs exercised every kind of event. Otherwise they would prove nothing.
    fn assert_coverage(&self) {
        for (event, count) in [
            ("crash", self.crashes),
            ("cut", self.cuts),
            ("membership change", self.changes),
            ("transfer", self.transfers),
            ("snapshot", self.snapshots),
            ("install", self.installs),
            ("lost disk", self.wipes),
            ("discarded log", self.leaves),
            ("load from disk", self.loads),
            ("election", self.elections),
            ("write", self.writes),
            ("read", self.reads),
        ] {
            assert!(count > 10, "only {count} events of kind `{event}`: {self:?}");
        }
        assert_eq!(self.gave_up, 0, "histories whose search gave up prove nothing: {self:?}");
    }
}
