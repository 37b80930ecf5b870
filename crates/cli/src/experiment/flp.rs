//! The FLP impossibility result (Fischer, Lynch and Paterson, 1985) as an experiment.
//!
//! The Raft core of the coordinator and the broker runs on simulated time. An adversarial scheduler
//! controls only the timing of messages: it loses none and crashes no node. It delays each granted
//! vote until the candidate has moved to a later term, so elections keep starting and none
//! completes. Raft loses liveness but not safety, and it elects a leader once the delays stop.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{bail, ensure};
use consensus::{Config, Effect, Membership, Message, NodeId, Raft, Restored, Term};
use erased::InsertEach as _;

use crate::output::say;

const ELECTION_MS: u64 = 200;
const LATENCY_MS: u64 = 5;
/// Duration of the adversarial phase.
const ADVERSARY_MS: u64 = 200 * ELECTION_MS;
/// Longest time that a vote may be delayed, and that the cluster may take to recover. An unbounded
/// delay would be a lost message in disguise.
const MAX_WAIT_MS: u64 = 10 * ELECTION_MS;
/// The timeline leaves out the later terms of the adversarial phase, which repeat the pattern.
const LAST_PRINTED_TERM: Term = Term(3);

pub(super) fn run() -> anyhow::Result<()> {
    for event in simulate(3, 0)? {
        super::print_event(Duration::from_millis(event.at_ms), event.text);
    }
    say!("Message delays alone can keep Raft from deciding for as long as they last.");
    Ok(())
}

/// One line of the timeline.
#[derive(Debug)]
struct Event {
    /// The simulated time.
    at_ms: u64,
    text: String,
}

/// Runs the experiment with `size` nodes, and returns its timeline.
fn simulate(size: u64, seed: u64) -> anyhow::Result<Vec<Event>> {
    let mut cluster = Simulation::new(size, seed);
    let bootstrap = cluster.nodes[0].commit();
    cluster.record(format!("{size} nodes start; the scheduler delays every vote"));
    while cluster.now_ms < ADVERSARY_MS {
        // A cluster that stops campaigning would prove nothing.
        let term = cluster.highest_term();
        for _ in 0..MAX_WAIT_MS {
            cluster.step()?;
            ensure!(!cluster.nodes.iter().any(Raft::is_leader), "a leader was elected");
        }
        ensure!(cluster.highest_term() > term, "elections stopped in term {term}");
    }
    ensure!(cluster.nodes.iter().all(|node| node.commit() == bootstrap), "an entry was committed");
    let term = cluster.highest_term();
    cluster.record(format!("term {term}: no leader yet, although no message was lost"));

    cluster.is_adversarial = false;
    cluster.record("the scheduler stops delaying votes".to_owned());
    while !cluster.nodes.iter().any(|node| node.commit() > bootstrap) {
        ensure!(cluster.now_ms < ADVERSARY_MS + MAX_WAIT_MS, "the cluster did not recover");
        cluster.step()?;
    }
    cluster.record("the leader commits its first entry".to_owned());
    Ok(cluster.events)
}

struct Envelope {
    from: NodeId,
    to: NodeId,
    message: Message,
    sent_ms: u64,
}

impl Envelope {
    /// Pre-votes do not count, so that candidates go on to start real elections.
    const fn is_granted_vote(&self) -> bool {
        matches!(&self.message, Message::VoteReply(reply) if reply.granted && !reply.pre)
    }
}

/// A Raft group with instant disks and a reliable network. Node `n` has the index `n - 1`.
struct Simulation {
    now_ms: u64,
    nodes: Vec<Raft>,
    in_flight: VecDeque<Envelope>,
    is_adversarial: bool,
    events: Vec<Event>,
}

impl Simulation {
    fn new(size: u64, seed: u64) -> Self {
        let members = Membership::of((1..=size).map(|id| (NodeId(id), Default::default())));
        let start = |id| {
            let config = Config { election_ms: ELECTION_MS, ..Config::new(NodeId(id)) };
            Raft::new(config, Restored::bootstrapped(members.clone()), 0, seed * size + id)
        };
        let nodes = (1..=size).map(start).insert_each();
        Self { now_ms: 0, nodes, in_flight: VecDeque::new(), is_adversarial: true, events: vec![] }
    }

    /// Advances the time by one millisecond.
    fn step(&mut self) -> anyhow::Result<()> {
        self.now_ms += 1;
        for node in &mut self.nodes {
            node.tick(self.now_ms);
        }
        for envelope in std::mem::take(&mut self.in_flight) {
            let age_ms = self.now_ms - envelope.sent_ms;
            ensure!(age_ms <= MAX_WAIT_MS, "a vote was delayed for {age_ms} ms");
            let is_stale = self.node(envelope.to).term() > envelope.message.term();
            let is_delayed = self.is_adversarial && envelope.is_granted_vote() && !is_stale;
            if age_ms < LATENCY_MS || is_delayed {
                self.in_flight.push_back(envelope);
            } else {
                self.deliver(envelope);
            }
        }
        (1..=self.nodes.len() as u64).try_for_each(|id| self.flush(NodeId(id)))
    }

    fn deliver(&mut self, envelope: Envelope) {
        let from = envelope.from.0;
        let to = envelope.to.0;
        let term = envelope.message.term();
        if envelope.is_granted_vote() {
            let note = if self.node(envelope.to).term() > term { ", too late" } else { "" };
            self.record_in(term, format!("node {to} receives the vote of node {from}{note}"));
        }
        self.node(envelope.to).receive(envelope.from, envelope.message);
    }

    /// Executes the effects of a node until it has none left.
    fn flush(&mut self, id: NodeId) -> anyhow::Result<()> {
        loop {
            let mut effects = Vec::new();
            self.node(id).flush(&mut effects);
            if effects.is_empty() {
                return Ok(());
            }
            for effect in effects {
                match effect {
                    Effect::Persist(write) => self.node(id).handle_persisted(write.ticket),
                    Effect::Send { to, message } => {
                        self.send(Envelope { from: id, to, message, sent_ms: self.now_ms });
                    }
                    Effect::Leader { term, leader } if leader == Some(id) => {
                        self.record_in(term, format!("node {} is the leader", id.0));
                    }
                    Effect::Poison { reason } => bail!("node {} has stopped: {reason}", id.0),
                    _ => {}
                }
            }
        }
    }

    fn send(&mut self, envelope: Envelope) {
        if envelope.is_granted_vote() {
            let event = format!("node {} votes for node {}", envelope.from.0, envelope.to.0);
            self.record_in(envelope.message.term(), event);
        }
        self.in_flight.push_back(envelope);
    }

    fn node(&mut self, id: NodeId) -> &mut Raft {
        &mut self.nodes[id.0 as usize - 1]
    }

    fn highest_term(&self) -> Term {
        self.nodes.iter().map(Raft::term).max().unwrap_or_default()
    }

    fn record_in(&mut self, term: Term, event: String) {
        if term <= LAST_PRINTED_TERM || !self.is_adversarial {
            self.record(format!("term {term}: {event}"));
        }
    }

    fn record(&mut self, text: String) {
        self.events.push(Event { at_ms: self.now_ms, text });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_votes_prevent_elections_until_delays_stop() {
        for (size, seed) in [3, 5].into_iter().cycle().zip(0..8) {
            let events =
                simulate(size, seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let elected = events.iter().filter(|event| event.text.ends_with("is the leader"));
            let times_ms: Vec<u64> = elected.map(|event| event.at_ms).collect();
            assert!(matches!(times_ms[..], [at_ms] if at_ms > ADVERSARY_MS), "{events:#?}");
        }
    }
}
