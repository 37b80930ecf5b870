//! A model of a transactional producer.
//!
//! It ignores the failure of a write, and commits anyway. The checks therefore notice if a participant
//! has wrongly ended a transaction that the coordinator still accepts.

use sim::Rng;

use super::Attempt;
use super::participant::ModelParticipant;
use crate::ErrorCode;
use crate::group::Marker;
use crate::transaction::{Change, Outcome, Participants, Producer, Reply};

const TIMEOUT_MS: u32 = 4_000;

/// The request that a producer retries until it gets a final response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Init,
    /// Adds the participant with this index.
    Add(usize),
    End(Marker),
    Stopped,
}

#[derive(Debug)]
pub(super) struct ModelProducer {
    pub(super) id: String,
    pub(super) producer: Option<Producer>,
    /// The number of the request whose response it accepts.
    pub(super) awaited: Option<u64>,
    /// True if it uses version 2 of the protocol, in which each transaction has its own epoch.
    pub(super) ends_epochs: bool,
    phase: Phase,
    /// The position of its transaction in the history.
    value: usize,
}

impl ModelProducer {
    pub(super) const fn new(id: String) -> Self {
        Self { id, producer: None, awaited: None, ends_epochs: false, phase: Phase::Init, value: 0 }
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    pub(super) const fn stop(&mut self) {
        self.phase = Phase::Stopped;
    }

    pub(super) fn request(&self, unused_producer_id: i64) -> Option<Change> {
        Some(match self.phase {
            Phase::Init => {
                Change::Init { timeout_ms: TIMEOUT_MS, current: self.producer, unused_producer_id }
            }
            Phase::Add(index) => {
                let mut participants = Participants::default();
                participants.groups.insert(index.to_string());
                Change::Add { producer: self.producer?, participants }
            }
            Phase::End(marker) if self.ends_epochs => {
                Change::EndEpoch { producer: self.producer?, marker, unused_producer_id }
            }
            Phase::End(marker) => Change::End { producer: self.producer?, marker },
            Phase::Stopped => return None,
        })
    }

    pub(super) fn receive(&mut self, outcome: Outcome, surroundings: Surroundings<'_>) {
        let Surroundings { rng, history, participants, step } = surroundings;
        self.awaited = None;
        match (self.phase, outcome) {
            (_, Err(ErrorCode::ConcurrentTransactions | ErrorCode::CoordinatorLoadInProgress)) => {}
            (Phase::Init, Ok(Reply::Initialized(producer))) => {
                self.producer = Some(producer);
                self.ends_epochs |= rng.chance(1, 2);
                self.begin(rng.index(participants.len()), history);
            }
            (Phase::Add(index), Ok(_)) => {
                let producer = self.producer.expect("the producer is initialized");
                participants[index].write(producer, self.value);
                let attempt = &mut history[self.value];
                attempt.participants.insert(index);
                let next = [
                    (Phase::Add(rng.index(participants.len())), 10),
                    (Phase::End(Marker::Commit), 8),
                    (Phase::End(Marker::Abort), 2),
                    (Phase::Init, 1),
                ];
                self.phase = rng.weighted(&next).expect("the weights are positive");
                if let Phase::End(marker) = self.phase {
                    attempt.requested = Some(marker);
                }
            }
            // The transaction may only have timed out.
            (Phase::Add(_), Err(_)) if self.ends_epochs => self.phase = Phase::End(Marker::Abort),
            (Phase::End(_), Ok(reply)) => {
                if let Reply::Initialized(next) = reply {
                    self.producer = Some(next);
                }
                history[self.value].acknowledged_at = Some(step);
                self.begin(rng.index(participants.len()), history);
            }
            _ => self.stop(),
        }
    }

    fn begin(&mut self, first_participant: usize, history: &mut Vec<Attempt>) {
        self.value = history.len();
        history.push(Attempt::default());
        self.phase = Phase::Add(first_participant);
    }
}

/// The parts of the world that a producer changes.
pub(super) struct Surroundings<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) history: &'a mut Vec<Attempt>,
    pub(super) participants: &'a mut [ModelParticipant],
    pub(super) step: usize,
}
