//! Whether a primary still leads: asked of its replicas, without a write and without a clock.
//!
//! Another primary may have begun of which this one has not heard. Then a majority had promised
//! before not to follow this one any more. So if a majority, this node included, still follows when
//! it is asked, there was no other at the moment of the question, and this node has every write that
//! a quorum had acknowledged by then.
//!
//! Questions are numbered and put one after the other. Who comes while one is on its way shares the
//! next: an answer to a question from before says nothing of now.

use std::collections::VecDeque;

use crate::Ticket;
use crate::mutants::{self, Mutant};

/// The questions of one primary.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// The newest that was put.
    put: u64,
    /// A majority has answered up to here.
    answered: u64,
    waiting: VecDeque<(u64, Ticket)>,
}

impl Rounds {
    pub(crate) const fn put(&self) -> u64 {
        self.put
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Somebody wants to know from now on.
    pub(crate) fn ask(&mut self, ticket: Ticket) {
        let old = self.put != 0 && mutants::is(Mutant::OldAnswersCount);
        let round = if old { self.put } else { self.put + 1 };
        self.waiting.push_back((round, ticket));
    }

    /// Takes how far each replica has answered. Returns who knows now, and puts the next question if
    /// somebody waits for one.
    pub(crate) fn take_answered(&mut self, replicas: &mut [u64]) -> Vec<Ticket> {
        replicas.sort_unstable_by_key(|round| std::cmp::Reverse(*round));
        // This node is one of the majority, which leaves half of the members.
        let others = replicas.len().div_ceil(2);
        let others = others.saturating_sub(usize::from(mutants::is(Mutant::LeadsAlone)));
        let mut known = Vec::new();
        loop {
            let reached = others.checked_sub(1).map_or(self.put, |nth| replicas[nth]);
            self.answered = self.answered.max(reached);
            while let Some((_, ticket)) =
                self.waiting.pop_front_if(|(round, _)| *round <= self.answered)
            {
                known.push(ticket);
            }
            if self.waiting.is_empty() || self.answered < self.put {
                return known;
            }
            self.put += 1;
        }
    }

    /// Nobody will be told any more.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Ticket> {
        std::mem::take(&mut self.waiting).into_iter().map(|(_, ticket)| ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(rounds: &mut Rounds, replicas: &[u64]) -> Vec<u64> {
        let known = rounds.take_answered(&mut replicas.to_vec());
        known.into_iter().map(|ticket| ticket.0).collect()
    }

    #[test]
    fn alone_it_leads_at_once() {
        let mut rounds = Rounds::default();
        rounds.ask(Ticket(1));
        rounds.ask(Ticket(2));
        assert_eq!(known(&mut rounds, &[]), [1, 2]);
    }

    #[test]
    fn who_comes_while_a_question_is_on_its_way_waits_for_the_next() {
        let mut rounds = Rounds::default();
        rounds.ask(Ticket(1));
        assert_eq!(known(&mut rounds, &[0, 0]), []);
        assert_eq!(rounds.put(), 1);
        rounds.ask(Ticket(2));
        rounds.ask(Ticket(3));
        assert_eq!(known(&mut rounds, &[0, 0]), []);
        assert_eq!(rounds.put(), 1, "one at a time");
        assert_eq!(known(&mut rounds, &[0, 1]), [1], "of three, one other is enough");
        assert_eq!(rounds.put(), 2);
        assert_eq!(known(&mut rounds, &[1, 1]), []);
        assert_eq!(known(&mut rounds, &[2, 1]), [2, 3]);
        assert_eq!(rounds.put(), 2, "nobody asks");
    }

    #[test]
    fn an_answer_stays_one_when_its_replica_goes() {
        let mut rounds = Rounds::default();
        rounds.ask(Ticket(1));
        assert_eq!(known(&mut rounds, &[0, 0]), []);
        assert_eq!(known(&mut rounds, &[1, 0]), [1]);
        rounds.ask(Ticket(2));
        assert_eq!(known(&mut rounds, &[0, 0]), []);
        assert_eq!(rounds.put(), 2);
    }
}
