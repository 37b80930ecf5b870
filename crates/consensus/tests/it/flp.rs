//! The FLP impossibility result (Fischer, Lynch and Paterson, 1985), with clients and safety checks.
//!
//! An adversarial scheduler controls only the timing of messages: it loses none and crashes no
//! node. It delays each granted vote until the candidate has moved to a later term, so elections
//! keep starting and none completes. Raft loses liveness but not safety, and it elects a leader as
//! soon as the delays stop. The simulator checks the safety invariants after every step.

use consensus::{Message, Term};
use sim::network::{Delivery, Faults};
use sim::{Check, Rng};

use crate::simulation::plan::Plan;
use crate::simulation::world::{ELECTION_MS, Wire, World};

/// Duration of the adversarial phase, in election timeouts.
const ADVERSARY_TIMEOUTS: u64 = 200;
/// Simulated time that a cluster gets to commit without the adversary, in election timeouts.
const COMMIT_TIMEOUTS: u64 = 10;
/// Longest delay that the adversary may add, in election timeouts. An unbounded delay would be a
/// lost message in disguise.
const MAX_DELAY_TIMEOUTS: u64 = 10;

/// A granted vote that the adversary has not delivered yet.
struct DelayedVote {
    delivery: Delivery<Wire>,
    term: Term,
    since_ms: u64,
}

/// Scheduler that delays every granted vote until it is too late to count.
#[derive(Default)]
struct Adversary {
    pending: Vec<DelayedVote>,
    longest_delay_ms: u64,
}

impl Adversary {
    /// Runs the next event of the simulation, then delivers the votes that have become stale.
    fn step(&mut self, world: &mut World) -> Check {
        let next_message = world.network.next_at().unwrap_or(u64::MAX);
        if next_message < world.events.next_at().unwrap_or(u64::MAX) {
            let (at, delivery) = world.network.pop().expect("a message is in flight");
            world.now = world.now.max(at);
            self.intercept(world, delivery.expect("no link is cut"))?;
        } else {
            world.step()?;
        }
        self.release(world, |world, vote| term_of(world, vote.delivery.to) > vote.term)
    }

    /// Delays a granted vote and delivers any other message. Pre-votes pass, so that candidates
    /// go on to start real elections.
    fn intercept(&mut self, world: &mut World, delivery: Delivery<Wire>) -> Check {
        match &delivery.message {
            Wire::Raft(Message::VoteReply(reply)) if reply.granted && !reply.pre => {
                let term = reply.term;
                self.pending.push(DelayedVote { delivery, term, since_ms: world.now });
                Ok(())
            }
            _ => world.deliver(delivery),
        }
    }

    fn release(&mut self, world: &mut World, is_due: fn(&World, &DelayedVote) -> bool) -> Check {
        while let Some(index) = self.pending.iter().position(|vote| is_due(world, vote)) {
            let vote = self.pending.remove(index);
            self.longest_delay_ms = self.longest_delay_ms.max(world.now - vote.since_ms);
            world.deliver(vote.delivery)?;
        }
        Ok(())
    }
}

/// A cluster of 3 or 5 nodes with busy clients, a reliable network and no injected faults.
fn healthy_cluster(seed: u64) -> World {
    let mut rng = Rng::new(seed);
    let plan = Plan {
        initial_members: if seed.is_multiple_of(2) { 3 } else { 5 },
        faults: Faults { max_delay: 10, ..Faults::default() },
        weights: Vec::new(),
        disk_ms: 2,
        apply_ms: 0,
        client_gap_ms: 20,
        max_open: 4,
        skew: 0,
        ..Plan::draw(&mut rng)
    };
    World::with_plan(plan, rng)
}

fn term_of(world: &World, node: usize) -> Term {
    world.raft(node).map(|raft| raft.hard_state().term).unwrap_or_default()
}

fn highest_term(world: &World) -> u64 {
    (0..world.nodes.len()).map(|node| term_of(world, node).0).max().unwrap_or_default()
}

/// Runs without an adversary until a client write is acknowledged.
fn run_until_commit(world: &mut World) -> Check {
    let start_ms = world.now;
    while world.clients.writes_done == 0 {
        if world.now - start_ms > COMMIT_TIMEOUTS * ELECTION_MS {
            return Err(format!("no write was committed: {}", world.describe()));
        }
        world.step()?;
    }
    assert!(world.leader().is_some(), "a write was committed without a leader");
    Ok(())
}

/// Runs the control and the experiment for one seed.
fn experiment(seed: u64) -> Check {
    run_until_commit(&mut healthy_cluster(seed))?;

    let mut world = healthy_cluster(seed);
    let mut adversary = Adversary::default();
    let committed = world.oracle.committed();
    // The term must rise in every part of the run: a cluster that stops campaigning proves nothing.
    for window in 1..=ADVERSARY_TIMEOUTS / MAX_DELAY_TIMEOUTS {
        let term = highest_term(&world);
        while world.now < window * MAX_DELAY_TIMEOUTS * ELECTION_MS {
            adversary.step(&mut world)?;
            assert_eq!(world.leader(), None, "seed {seed}: a leader was elected");
        }
        assert!(highest_term(&world) > term, "seed {seed}: elections stopped in term {term}");
    }
    assert_eq!(world.oracle.committed(), committed, "seed {seed}: an entry was committed");
    assert_eq!(world.oracle.terms(), 0, "seed {seed}: the oracle saw a leader");

    adversary.release(&mut world, |_, _| true)?;
    run_until_commit(&mut world)?;

    let network = world.network.counts();
    let in_flight = world.network.len() as u64;
    assert_eq!(network.sent, network.delivered + in_flight, "seed {seed}: a message was lost");
    assert_eq!(world.counts.crashes, 0, "seed {seed}: a node crashed");
    assert!(adversary.longest_delay_ms <= MAX_DELAY_TIMEOUTS * ELECTION_MS, "seed {seed}");
    world.clients.check()?.ok_or("the linearizability check gave up")?;
    Ok(())
}

#[test]
fn delayed_votes_prevent_elections_until_delays_stop() {
    for seed in sim::seeds(8) {
        experiment(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}
