//! Leadership confirmation for linearizable reads, like Raft's ReadIndex. It needs no log write and
//! no clock.
//!
//! A newer primary can exist only if a majority has promised to stop following this one. So if a
//! majority, including this node, still follows it when a check arrives, there was no newer primary
//! when the check started, and this node has every write that a quorum had acknowledged by then.
//!
//! Rounds are numbered, and one is in flight at a time. Requests that arrive meanwhile share the
//! next round, because an earlier round proves nothing about them.

use std::collections::VecDeque;

use crate::Ticket;
use crate::mutants::{self, Mutant};

#[derive(Debug, Default)]
pub(crate) struct Rounds {
    started: u64,
    /// The newest round that a majority has confirmed.
    confirmed: u64,
    waiting: VecDeque<WaitingRequest>,
}

#[derive(Debug)]
struct WaitingRequest {
    /// The round that a majority must confirm for this request.
    round: u64,
    ticket: Ticket,
}

impl Rounds {
    pub(crate) const fn started(&self) -> u64 {
        self.started
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Queues a request for the next round.
    pub(crate) fn enqueue(&mut self, ticket: Ticket) {
        let mut round = self.started + 1;
        if mutants::is(Mutant::OldAnswersCount) {
            round = self.started.max(1);
        }
        self.waiting.push_back(WaitingRequest { round, ticket });
    }

    /// Takes each replica's newest confirmed round, and returns the requests that a majority has
    /// now confirmed. Starts the next round if requests wait for it.
    pub(crate) fn take_confirmed(&mut self, replicas: &mut [u64]) -> Vec<Ticket> {
        replicas.sort_unstable_by_key(|round| std::cmp::Reverse(*round));
        // This node is part of the majority, so half of the members remain.
        let needed = replicas.len().div_ceil(2);
        let needed = needed.saturating_sub(usize::from(mutants::is(Mutant::LeadsAlone)));
        let mut ready = Vec::new();
        loop {
            // The replicas are sorted, so the first `needed` of them have all reached this round.
            let reached = if needed == 0 { self.started } else { replicas[needed - 1] };
            self.confirmed = self.confirmed.max(reached);
            while let Some(request) =
                self.waiting.pop_front_if(|request| request.round <= self.confirmed)
            {
                ready.push(request.ticket);
            }
            if self.waiting.is_empty() || self.confirmed < self.started {
                return ready;
            }
            self.started += 1;
        }
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Ticket> {
        std::mem::take(&mut self.waiting).into_iter().map(|request| request.ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(rounds: &mut Rounds, replicas: &[u64]) -> Vec<u64> {
        let ready = rounds.take_confirmed(&mut replicas.to_vec());
        ready.into_iter().map(|ticket| ticket.0).collect()
    }

    #[test]
    fn single_member_confirms_immediately() {
        let mut rounds = Rounds::default();
        rounds.enqueue(Ticket(1));
        rounds.enqueue(Ticket(2));
        assert_eq!(ready(&mut rounds, &[]), [1, 2]);
    }

    #[test]
    fn request_during_round_waits_for_next_round() {
        let mut rounds = Rounds::default();
        rounds.enqueue(Ticket(1));
        assert_eq!(ready(&mut rounds, &[0, 0]), []);
        assert_eq!(rounds.started(), 1);
        rounds.enqueue(Ticket(2));
        rounds.enqueue(Ticket(3));
        assert_eq!(ready(&mut rounds, &[0, 0]), []);
        assert_eq!(rounds.started(), 1, "one at a time");
        assert_eq!(ready(&mut rounds, &[0, 1]), [1], "one replica completes a majority of three");
        assert_eq!(rounds.started(), 2);
        assert_eq!(ready(&mut rounds, &[1, 1]), []);
        assert_eq!(ready(&mut rounds, &[2, 1]), [2, 3]);
        assert_eq!(rounds.started(), 2, "no request is waiting");
    }

    #[test]
    fn confirmed_round_survives_replica_disconnect() {
        let mut rounds = Rounds::default();
        rounds.enqueue(Ticket(1));
        assert_eq!(ready(&mut rounds, &[0, 0]), []);
        assert_eq!(ready(&mut rounds, &[1, 0]), [1]);
        rounds.enqueue(Ticket(2));
        assert_eq!(ready(&mut rounds, &[0, 0]), []);
        assert_eq!(rounds.started(), 2);
    }
}
