//! Seeded simulation of one queue with producers, slow or failing consumers, crashes and leader
//! changes.
//!
//! Each injected [`Bug`] is a possible mistake in the queue's host, which the checks must detect.

use messaging::ack::AckId;
use messaging::config::{Policy, QueueConfig};
use messaging::dispatch::{Release, Verdict};
use messaging::ids::MessageId;
use messaging::queue::{Outgoing, QueueCommand, QueueReply, Receipt, SettleReason};
use messaging::subscription::SettleReply;
use sim::Rng;

use crate::checks::{History, ObservedDelivery};
use crate::host::QueueHost;

const CAPACITY: u64 = 25;
const GROUPS: u64 = 3;
const MAX_DELIVERIES: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// A send is acknowledged before it is logged.
    LostSend,
    /// An ack is acknowledged before it is logged.
    LostAck,
    /// A stale ack settles a message that has since been redelivered.
    StaleAck,
    /// Delivery progress is marked as reported but never logged.
    LostProgress,
    /// Message groups are dropped from sends.
    NoGroups,
    /// The queue is configured with too large a capacity.
    Overshoot,
    /// A release without an attempt counts as a failure.
    ReleaseCountsAsFailure,
    /// A deposed leader keeps its leader-only state, and uses it when it is re-elected.
    NoFollow,
}

struct Run {
    rng: Rng,
    host: QueueHost,
    history: History,
    in_flight: Vec<(Receipt, AckId)>,
    next_body: u64,
    /// Controls the rate of leader changes. Without them, failure counts accumulate.
    turbulence: u64,
    bug: Bug,
}

impl Run {
    fn new(seed: u64, bug: Bug) -> Self {
        let mut host = QueueHost::new();
        let policy = Policy {
            ack_timeout_ms: 200,
            max_deliveries: Some(MAX_DELIVERIES),
            ..Policy::default()
        };
        let more = if bug == Bug::Overshoot { 1 } else { 0 };
        let config =
            QueueConfig { max_messages: CAPACITY + more, policy, ..QueueConfig::default() };
        host.propose(&QueueCommand::Configure { version: 1, config });
        let mut rng = Rng::new(seed);
        let turbulence = if rng.chance(1, 2) { 20 } else { 24 };
        let history = History::default();
        let in_flight = Vec::new();
        Self { rng, host, history, in_flight, next_body: 1, turbulence, bug }
    }

    fn step(&mut self) -> Result<(), String> {
        self.host.now += self.rng.range(0..40);
        match self.rng.range(0..self.turbulence) {
            0..6 => self.send()?,
            6..12 => self.receive()?,
            12..16 => self.ack()?,
            16 => self.release_one(),
            17 => {
                self.maintain()?;
                for payload in self.host.plan_relocations() {
                    self.host.append(payload);
                }
            }
            18 => self.host.take_snapshot(),
            19 => self.crash(),
            _ => self.host.depose(self.bug != Bug::NoFollow)?,
        }
        if self.host.queue.len() > CAPACITY {
            return Err(format!("{} messages are beyond the capacity", self.host.queue.len()));
        }
        Ok(())
    }

    fn send(&mut self) -> Result<(), String> {
        let count = self.rng.range(1..4);
        let bodies: Vec<u64> = (self.next_body..self.next_body + count).collect();
        self.next_body += count;
        let group = self.rng.chance(2, 3).then(|| self.rng.range(0..GROUPS));
        let outgoing = Outgoing {
            priority: u8::try_from(self.rng.range(0..10)).unwrap(),
            group: group.filter(|_| self.bug != Bug::NoGroups),
            ..Outgoing::default()
        };
        if let QueueReply::Sent(replies) = self.host.send(&bodies, &outgoing) {
            for (body, reply) in bodies.iter().zip(replies) {
                self.history.sent(*body, reply.id.0, group)?;
            }
            if self.bug == Bug::LostSend && self.rng.chance(1, 4) {
                self.host.log.pop();
                self.crash();
            }
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<(), String> {
        let max = self.rng.index(4) + 1;
        let mut others = Vec::new();
        for receipt in self.host.receive(max) {
            let observed = ObservedDelivery {
                body: self.host.body(&receipt),
                id: receipt.taken.id,
                delivery: receipt.taken.delivery,
                group: receipt.stored.group,
            };
            // Use the producer's group, even if the queue has dropped it.
            let group = self.group_of(observed.id).or(observed.group);
            self.history.delivered(ObservedDelivery { group, ..observed }, &others)?;
            others.push(observed.id);
            let id = self.host.ack_id(&receipt);
            self.in_flight.push((receipt, id));
        }
        Ok(())
    }

    fn ack(&mut self) -> Result<(), String> {
        if self.in_flight.is_empty() {
            return Ok(());
        }
        let at = self.rng.index(self.in_flight.len());
        // Some consumers send an ack twice.
        let (_, id) = if self.rng.chance(1, 5) {
            self.in_flight[at].clone()
        } else {
            self.in_flight.remove(at)
        };
        let reply = if self.bug == Bug::StaleAck {
            self.host.settle(id.message, u32::MAX, SettleReason::Acked)
        } else {
            self.host.ack(&id)
        };
        if reply == SettleReply::Settled {
            // A superseded delivery must not settle the message.
            let newer = self.in_flight.iter().any(|(_, other)| {
                other.message == id.message
                    && (other.epoch, other.delivery) > (id.epoch, id.delivery)
            });
            if newer {
                return Err(format!("a stale ack settled message {}", id.message));
            }
            self.history.settled(id.message)?;
            if self.bug == Bug::LostAck && self.rng.chance(1, 4) {
                self.host.log.pop();
                self.crash();
            }
        }
        Ok(())
    }

    fn release_one(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        let (_, id) = self.in_flight.remove(self.rng.index(self.in_flight.len()));
        if self.host.verdict(&id) != Verdict::Held {
            return;
        }
        let tried = self.rng.chance(1, 3);
        if !tried {
            self.history.untried(id.message);
        }
        let release = if tried || self.bug == Bug::ReleaseCountsAsFailure {
            Release::Failed { delay_ms: None, reason: None }
        } else {
            Release::Free { delay_ms: self.rng.range(0..50) }
        };
        self.host.queue.release(MessageId(id.message), release);
    }

    fn maintain(&mut self) -> Result<(), String> {
        self.host.queue.advance(self.host.now);
        let progress = self.host.queue.take_progress(usize::MAX);
        for (id, progress) in &progress {
            self.history.reported(*id, progress.attempts);
        }
        if !progress.is_empty() && self.bug != Bug::LostProgress {
            self.host.propose(&QueueCommand::Delivered { progress });
        }
        for (doomed, _) in self.host.queue.doomed(usize::MAX) {
            let reply = self.host.settle(doomed.id, doomed.attempts, SettleReason::Discarded);
            if reply == SettleReply::Settled {
                self.history.discarded(doomed.id, MAX_DELIVERIES)?;
                self.history.settled(doomed.id)?;
            }
        }
        Ok(())
    }

    /// Loses the unreported deliveries. Consumers keep their ack IDs.
    fn crash(&mut self) {
        self.host.restart();
    }

    /// Stops all faults, and receives and acks until the queue is empty.
    fn drain(&mut self) -> Result<(), String> {
        for _ in 0..400 {
            self.host.now += 250;
            self.maintain()?;
            self.receive()?;
            for (_, id) in std::mem::take(&mut self.in_flight) {
                if self.host.ack(&id) == SettleReply::Settled {
                    self.history.settled(id.message)?;
                }
            }
        }
        if !self.host.queue.is_empty() {
            return Err(format!("{} messages are stuck", self.host.queue.len()));
        }
        self.history.drained()
    }

    fn group_of(&self, id: u64) -> Option<u64> {
        (0..GROUPS).find(|group| self.history.is_in(*group, id))
    }
}

fn run(seed: u64, bug: Bug) -> Result<(), String> {
    let mut run = Run::new(seed, bug);
    for step in 0..300 {
        run.step().map_err(|violation| format!("seed {seed}, step {step}: {violation}"))?;
    }
    run.drain().map_err(|violation| format!("seed {seed}, draining: {violation}"))
}

#[test]
pub(crate) fn delivery_guarantees_hold_across_crashes() {
    for seed in sim::costly_seeds(200) {
        run(seed, Bug::None).unwrap_or_else(|violation| panic!("{violation}"));
    }
}

#[test]
fn injected_host_bugs_are_detected() {
    for bug in [
        Bug::LostSend,
        Bug::LostAck,
        Bug::StaleAck,
        Bug::LostProgress,
        Bug::NoGroups,
        Bug::Overshoot,
        Bug::ReleaseCountsAsFailure,
        Bug::NoFollow,
    ] {
        let found = (0..100).find(|seed| run(*seed, bug).is_err());
        assert!(found.is_some(), "{bug:?} was not found in 100 seeds");
    }
}
