//! A randomized simulation of producers, a coordinator and participants under faults.
//!
//! Messages are lost, delayed, reordered and duplicated. The coordinator crashes with writes in flight,
//! and its deposed instances keep running. Producers crash, stall and return as zombies. Participants
//! forget the transactions that have ended. Backups capture the participants one after another.

mod participant;
mod producer;
mod world;

use std::collections::BTreeSet;

use sim::Rng;

use super::{Change, Reply, Request};
use crate::ErrorCode;
use crate::group::Marker;
use world::World;

const STEPS: usize = 4_000;

/// An injected bug, which the checks must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// Participants identify a transaction only by its epoch, as Kafka's do.
    NoNumbers,
    NoOrphanSweep,
    BackupWithoutHold,
    /// The replies of a deposed coordinator reach their callers.
    NoConfirmation,
    /// The network also delays the requests of producers whose transactions share an epoch.
    DelayWithoutEpochs,
}

/// One transaction as its producer has seen it. Its position in the history is the value that it writes.
#[derive(Clone, Debug, Default)]
struct Attempt {
    participants: BTreeSet<usize>,
    requested: Option<Marker>,
    /// The step at which the coordinator acknowledged the request.
    acknowledged_at: Option<usize>,
}

/// Checks a world without faults. It must have every commit that was acknowledged before `as_of`.
fn check(world: &World, history: &[Attempt], as_of: usize) -> Result<(), String> {
    if let Some(open) = world.participants.iter().find_map(|participant| participant.open().pop()) {
        return Err(format!("{open:?} is still open"));
    }
    for (value, attempt) in history.iter().enumerate() {
        let mut committed_in = BTreeSet::new();
        for (index, participant) in world.participants.iter().enumerate() {
            if participant.committed.contains(&value) {
                committed_in.insert(index);
            }
        }
        let may_commit = attempt.requested == Some(Marker::Commit);
        let must_commit = may_commit && attempt.acknowledged_at.is_some_and(|step| step < as_of);
        let is_valid = if committed_in.is_empty() {
            !must_commit
        } else {
            may_commit && committed_in == attempt.participants
        };
        if !is_valid {
            return Err(format!(
                "transaction {value} is committed in {committed_in:?}: {attempt:?}"
            ));
        }
    }
    Ok(())
}

/// The amount of work that the checks have covered.
#[derive(Default)]
struct Coverage {
    commits: usize,
    restores: usize,
}

fn simulate(seed: u64, bug: Option<Bug>, coverage: &mut Coverage) -> Result<(), String> {
    let mut world = World::new(Rng::new(seed), bug);
    for _ in 0..STEPS {
        world.step_with_faults();
    }
    world.settle();
    check(&world, &world.history, usize::MAX)?;
    coverage.commits += world.acknowledged_commits();

    for backup in &world.backups {
        let mut restored = world.restore(backup);
        restored.settle();
        check(&restored, &world.history, backup.started_at)?;
        for (id, producer) in world.producer_instances() {
            let change = Change::End { producer, marker: Marker::Commit };
            let outcome = restored.call(Request::Change { id, change });
            if !matches!(
                outcome,
                Err(ErrorCode::ProducerFenced | ErrorCode::InvalidProducerIdMapping)
            ) {
                return Err(format!("{producer:?} is not fenced after a restore: {outcome:?}"));
            }
        }
        coverage.restores += 1;
    }

    if !world.every_id_can_commit() {
        return Err("a new producer cannot commit".to_owned());
    }
    world.settle();
    match world.call(Request::Statistics) {
        Ok(Reply::Statistics(statistics)) if statistics.open_transactions == 0 => (),
        other => return Err(format!("the coordinator has not finished: {other:?}")),
    }
    check(&world, &world.history, usize::MAX)
}

#[test]
fn transactions_are_atomic_and_end_under_faults_and_restores() {
    let mut coverage = Coverage::default();
    let seeds = sim::seeds(60);
    for seed in seeds.clone() {
        if let Err(violation) = simulate(seed, None, &mut coverage) {
            panic!("seed {seed}: {violation}");
        }
    }
    let runs = seeds.count();
    assert!(coverage.commits >= 5 * runs, "only {} commits", coverage.commits);
    assert!(coverage.restores >= runs / 2, "only {} restores", coverage.restores);
}

#[test]
fn checks_find_injected_bugs() {
    for bug in [
        Bug::NoNumbers,
        Bug::NoOrphanSweep,
        Bug::BackupWithoutHold,
        Bug::NoConfirmation,
        Bug::DelayWithoutEpochs,
    ] {
        let fails = |seed| simulate(seed, Some(bug), &mut Coverage::default()).is_err();
        assert!((0..500).any(fails), "{bug:?}");
    }
}
