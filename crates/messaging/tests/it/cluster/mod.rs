//! Seeded simulation of a broker cluster: the catalog, queues, partitions, subscriptions and
//! replica moves, under crashes that lose unsynced writes, partitions, slow disks, pauses and clock
//! skew.
//!
//! Raft, the state machines and the placement rules are the real ones. The host that connects them
//! is reimplemented here in small steps, so that any event can interleave. `QUARTET_SIM_SEED=17
//! cargo test -p messaging --test it cluster` replays one seed, and `QUARTET_SIM_SEEDS=10000` runs
//! that many.
//!
//! Each injected [`Bug`] breaks one rule of the host, which the checks must detect. Bugs that need
//! many seeds are covered by an ignored test.

mod catalog;
mod checks;
mod clients;
mod desired_state;
mod disk;
mod faults;
mod host;
mod logs;
mod maintenance;
mod outcomes;
mod seeks;
mod state_machine;
mod world;

use clients::ClientStats;
use world::{Counts, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The log acknowledges writes before they are synced.
    AckBeforeSync,
    /// A client gets its response when the command is appended, not committed.
    EarlyResponse,
    /// Commands derived from leader-only state are forwarded to the next leader.
    Forwards,
    /// Messages are delivered before a quorum has confirmed the leader.
    NoBarrier,
    /// A new leader delivers messages before it has applied all earlier entries.
    LeadsBeforeApplied,
    /// A deposed leader keeps its leader-only state.
    NoFollow,
    /// Every leader delivers in the same epoch.
    OneEpoch,
    /// A snapshot is acknowledged before its retained entries are backfilled.
    TicketBeforeFilled,
    /// Installing a snapshot drops the retained entries without starting a backfill.
    ResetDropsKept,
    /// A message is settled before the dead-letter queue has stored it.
    SettlesFirst,
    /// A message that fails again after a seek is deduplicated against its earlier dead letter.
    DeadLettersOnce,
    /// A lost delivery report is not retried. This breaks no guarantee, and only causes more
    /// redeliveries after a leader change.
    ReportsOnce,
}

/// Runs one seed, and returns the first violation as an error.
fn run(seed: u64, bug: Bug) -> Result<(Counts, ClientStats), String> {
    let mut world = World::new(seed, bug);
    let outcome = world.run_to_end();
    outcome.map_err(|violation| {
        format!("seed {seed}, {} ms: {violation}\n{:?}\n{:?}", world.now, world.plan, world.counts)
    })?;
    Ok((world.counts, world.clients.done))
}

#[test]
fn guarantees_hold_under_faults() {
    let seeds = sim::costly_seeds(12);
    let is_full_run = seeds.start == 0 && seeds.end >= 12;
    let mut sum = Counts::default();
    let mut done = ClientStats::default();
    for seed in seeds {
        let (counts, stats) =
            run(seed, Bug::None).unwrap_or_else(|violation| panic!("{violation}"));
        sum.add(&counts);
        done.add(&stats);
    }
    println!("{sum:?}\n{done:?}");
    if is_full_run {
        sum.assert_coverage();
    }
}

/// With these seeds, a broker restarts with a catalog from before its removal from a group. It
/// re-creates its replica, and requests routed through that replica find no leader.
#[test]
fn replica_recreated_from_stale_catalog_blocks_no_request() {
    for seed in [52, 61] {
        // `ReportsOnce` reproduces the event order in which the bug appeared.
        run(seed, Bug::ReportsOnce).unwrap_or_else(|violation| panic!("{violation}"));
    }
}

/// With this seed, messages reach a queue before its leader has configured the capacity.
#[test]
fn unconfigured_queue_does_not_exceed_capacity() {
    run(142, Bug::ReportsOnce).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn same_seed_yields_same_result() {
    let one = run(1, Bug::None).unwrap();
    let other = run(1, Bug::None).unwrap();
    assert_eq!(format!("{one:?}"), format!("{other:?}"));
}

#[test]
fn injected_host_bugs_are_detected() {
    for bug in [Bug::AckBeforeSync, Bug::EarlyResponse, Bug::Forwards, Bug::DeadLettersOnce] {
        find(bug, 60);
    }
}

#[test]
#[ignore = "takes an hour"]
fn rare_injected_host_bugs_are_detected() {
    for bug in [
        Bug::ResetDropsKept,
        Bug::SettlesFirst,
        Bug::TicketBeforeFilled,
        Bug::OneEpoch,
        Bug::LeadsBeforeApplied,
        Bug::NoBarrier,
        Bug::NoFollow,
    ] {
        find(bug, 2_000);
    }
}

fn find(bug: Bug, seeds: u64) {
    let found = (0..seeds).find_map(|seed| Some((seed, run(seed, bug).err()?)));
    let Some((seed, violation)) = found else { panic!("{bug:?} survives {seeds} seeds") };
    println!("{bug:?} | seed {seed} | {}", violation.lines().next().unwrap_or_default());
}

impl Counts {
    /// Asserts that the runs exercised every kind of event. Otherwise they would prove nothing.
    fn assert_coverage(&self) {
        for (event, count) in [
            ("crash", self.crashes),
            ("lost write", self.lost_writes),
            ("cut", self.cuts),
            ("leader", self.leads),
            ("change of members", self.moves),
            ("install", self.installs),
            ("fetched body", self.refills),
            ("snapshot", self.snapshots),
            ("forwarded command", self.forwards),
            ("suppressed response of a deposed leader", self.deposed_responses),
            ("seek", self.seeks),
            ("relocation", self.relocations),
        ] {
            assert!(count > 0, "no event of kind `{event}`: {self:?}");
        }
    }
}
