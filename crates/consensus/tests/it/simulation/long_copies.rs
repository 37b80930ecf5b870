//! Snapshot installations that outlast several snapshots of the leader, as a backfill does.

use sim::network::Faults;
use sim::{Check, Rng};

use super::plan::Plan;
use super::run_in;
use super::world::{Counts, ELECTION_MS, Event, GROUP, World};
use crate::cluster::Write;

/// Maximum number of entries that a leader keeps for a follower that is catching up.
const KEPT_ENTRIES: u64 = 100;
/// Maximum duration of an installation, which must end within the time limit of the recovery.
const MAX_COPY_MS: u64 = 20 * ELECTION_MS;

impl World {
    /// Returns the time for which the next write of `node` must wait, if it is an installation.
    pub(super) fn remaining_copy_ms(&mut self, node: usize) -> Option<u64> {
        let state = &mut self.nodes[node];
        let (_, writes) = state.store.disk.pending.front()?;
        let Some(Write::Install(snapshot)) = writes.first() else { return None };
        let lacking = snapshot.meta.index.0.saturating_sub(state.store.disk.last().0);
        let duration = (lacking * self.plan.copy_ms_per_entry).min(MAX_COPY_MS);
        let ends_at = *state.copy_ends_at.get_or_insert(self.now + duration);
        if self.now < ends_at {
            return Some(ends_at - self.now);
        }
        state.copy_ends_at = None;
        None
    }

    /// Returns the number of applied entries that `node` keeps for followers that are catching up.
    pub(super) fn entries_for_catch_up(&self, node: usize) -> u64 {
        let Some(raft) = self.raft(node).filter(|_| self.plan.copy_ms_per_entry > 0) else {
            return 0;
        };
        let applied = self.nodes[node].store.machine.applied;
        let lags = raft.catch_up_positions().map(|position| applied.0.saturating_sub(position.0));
        lags.filter(|lag| *lag <= KEPT_ENTRIES).max().unwrap_or(0)
    }

    /// Counts a snapshot of `node` if it is the leader and another node is installing an older one.
    pub(super) fn count_outlasted_snapshot(&mut self, node: usize) {
        let mut running = self.nodes.iter().filter(|other| other.multi.is_some());
        let is_copying = running.any(|other| other.copy_ends_at.is_some());
        if is_copying && self.leader() == Some(node) {
            self.counts.outlasted_snapshots += 1;
        }
    }

    /// Runs for `ms` while all nodes take a snapshot twice per election timeout.
    fn run_with_snapshots(&mut self, ms: u64) -> Check {
        let end = self.now + ms;
        while self.now < end {
            self.run_until(self.now + ELECTION_MS / 2)?;
            (0..self.nodes.len()).try_for_each(|node| self.compact(node))?;
        }
        Ok(())
    }
}

#[test]
fn invariants_hold_under_faults_while_copies_outlast_snapshots() {
    let seeds = sim::seeds(60);
    let is_full_run = seeds.start == 0 && seeds.end >= 60;
    let mut sum = Counts::default();
    for seed in seeds {
        let mut rng = Rng::new(seed);
        let plan = Plan::draw(&mut rng).with_long_copies();
        let (counts, _) = run_in(World::with_plan(plan, rng), seed)
            .unwrap_or_else(|violation| panic!("{violation}"));
        sum.add(&counts);
    }
    println!("{sum:?}");
    assert!(!is_full_run || sum.outlasted_snapshots > 30, "{sum:?}");
}

/// Clients write about one entry per 30 ms, and a copy takes 10 ms per entry.
fn returning_follower(seed: u64) -> Check {
    let mut rng = Rng::new(seed);
    let plan = Plan {
        initial_members: 3,
        faults: Faults { min_delay: 1, max_delay: 2, ..Faults::default() },
        disk_ms: 1,
        apply_ms: 1,
        client_gap_ms: 20,
        max_append_bytes: 1 << 20,
        max_in_flight_appends: 256,
        ..Plan::draw(&mut rng).with_long_copies()
    };
    let mut world = World::with_plan(plan, rng);
    world.faults_stopped = true;
    world.run_with_snapshots(10 * ELECTION_MS)?;
    let leader = world.leader().ok_or("the group has no leader")?;
    let follower = (leader + 1) % 3;
    world.nodes[follower].multi = None;
    world.nodes[follower].store.crash();
    world.run_with_snapshots(50 * ELECTION_MS)?;

    let before = world.counts;
    world.events.add(world.now, Event::Start { node: follower });
    world.run_with_snapshots(5 * ELECTION_MS)?;
    // The next leader has not kept its log for the follower.
    let successor = world.nodes[(leader + 2) % 3].store.id;
    world.with_leader(|world, leader| {
        let multi = world.nodes[leader].multi.as_mut().expect("the leader is running");
        let raft = multi.touch(GROUP).expect("the group is hosted");
        raft.transfer(successor).expect("the successor is up to date");
    })?;
    world.run_with_snapshots(40 * ELECTION_MS)?;

    let outlasted = world.counts.outlasted_snapshots - before.outlasted_snapshots;
    let lag = world.oracle.committed().0 - world.nodes[follower].store.machine.applied.0;
    let is_copying = world.nodes[follower].store.disk.is_installing();
    if outlasted < 10 || lag > 10 || is_copying {
        let state = world.describe();
        return Err(format!("outlasted {outlasted} snapshots, lags by {lag}: {state}"));
    }
    Ok(())
}

#[test]
fn follower_returns_to_log_replication_under_continuous_writes_and_snapshots() {
    for seed in sim::seeds(20) {
        returning_follower(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}
