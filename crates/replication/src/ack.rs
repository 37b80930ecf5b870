//! Acknowledgement levels: computes which level each write has reached, and queues the writers that
//! wait.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::Index;
use crate::mutants::{self, Mutant};

/// The durability that a write must reach before it is acknowledged. The [crate] documentation
/// lists the guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AckLevel {
    /// Durable on the primary.
    Async,
    /// Durable on the primary and received by one replica.
    Semi,
    /// Durable on a majority that includes the primary.
    #[default]
    Quorum,
    /// Durable on every member.
    All,
}

impl AckLevel {
    /// All levels, weakest first.
    pub const ALL: [Self; 4] = [Self::Async, Self::Semi, Self::Quorum, Self::All];
}

/// Identifies a waiting request. The caller chooses it and keeps it unique among pending requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The indexes that one replica has acknowledged in the current epoch and connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Confirmed {
    /// The last entry received.
    pub received: Index,
    /// The last entry on disk.
    pub durable: Index,
}

/// The highest index that has reached each acknowledgement level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reached([Index; 4]);

impl Reached {
    /// Computes the levels from the primary's durable index `own` and the replicas' progress.
    pub fn new(own: Index, replicas: &[Confirmed]) -> Self {
        let received = replicas.iter().map(|replica| replica.received).max().unwrap_or(own);
        let mut durable: Vec<_> = replicas.iter().map(|replica| replica.durable).collect();
        durable.sort_unstable();
        // A majority of n members is n/2 + 1: the primary and n/2 replicas.
        let others = replicas.len().div_ceil(2);
        let quorum = if others == 0 { own } else { durable[durable.len() - others] };
        let all = durable.first().copied().unwrap_or(own);
        if mutants::is(Mutant::QuorumWithoutPrimary) {
            return Self([own, received.min(own), quorum, all.min(own)]);
        }
        Self([own, received.min(own), quorum.min(own), all.min(own)])
    }

    /// Returns the highest index that has reached `level`.
    #[must_use]
    pub const fn up_to(&self, level: AckLevel) -> Index {
        self.0[level as usize]
    }
}

/// Counts the members that have `index`: received for `semi`, durable for the other levels.
pub fn count(level: AckLevel, index: Index, own: Index, replicas: &[Confirmed]) -> u32 {
    let has = |replica: &&Confirmed| match level {
        AckLevel::Semi => index <= replica.received,
        AckLevel::Async | AckLevel::Quorum | AckLevel::All => index <= replica.durable,
    };
    u32::from(index <= own) + replicas.iter().filter(has).count() as u32
}

/// Waiting writers per level, sorted by index. New writers nearly always go at the end.
#[derive(Debug, Default)]
pub(crate) struct AckWaiters {
    levels: [VecDeque<(Index, Ticket)>; 4],
}

impl AckWaiters {
    pub(crate) fn add(&mut self, level: AckLevel, index: Index, ticket: Ticket) {
        let waiting = &mut self.levels[level as usize];
        let at = match waiting.back() {
            Some(last) if (index, ticket) < *last => {
                waiting.partition_point(|other| *other < (index, ticket))
            }
            _ => waiting.len(),
        };
        waiting.insert(at, (index, ticket));
    }

    pub(crate) fn len(&self) -> usize {
        self.levels.iter().map(VecDeque::len).sum()
    }

    /// Removes and returns the writers whose level is reached.
    pub(crate) fn take_reached(&mut self, reached: &Reached) -> Vec<(AckLevel, Index, Ticket)> {
        let mut done = Vec::new();
        for level in AckLevel::ALL {
            let waiting = &mut self.levels[level as usize];
            let ignores_level = mutants::is(Mutant::AnswersAlone);
            let reached_index = reached.up_to(if ignores_level { AckLevel::Async } else { level });
            let count = waiting.partition_point(|(index, _)| *index <= reached_index);
            done.extend(waiting.drain(..count).map(|(index, ticket)| (level, index, ticket)));
        }
        done
    }

    /// Removes and returns the writers that wait for an entry after `last`.
    pub(crate) fn take_after(&mut self, last: Index) -> Vec<Ticket> {
        let mut lost = Vec::new();
        for waiting in &mut self.levels {
            let after = waiting.partition_point(|(index, _)| *index <= last);
            lost.extend(waiting.drain(after..).map(|(_, ticket)| ticket));
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn confirmed(received: u64, durable: u64) -> Confirmed {
        Confirmed { received: Index(received), durable: Index(durable) }
    }

    #[test]
    fn single_member_reaches_every_level_with_own_disk() {
        let reached = Reached::new(Index(7), &[]);
        assert!(AckLevel::ALL.iter().all(|level| reached.up_to(*level) == Index(7)));
    }

    #[test]
    fn three_members_need_one_replica_for_quorum_and_both_for_all() {
        let reached = Reached::new(Index(9), &[confirmed(9, 5), confirmed(3, 2)]);
        let up_to = AckLevel::ALL.map(|level| reached.up_to(level).0);
        assert_eq!(up_to, [9, 9, 5, 2]);
    }

    #[test]
    fn two_members_need_both_for_quorum() {
        assert_eq!(Reached::new(Index(9), &[confirmed(9, 5)]).up_to(AckLevel::Quorum), Index(5));
    }

    #[test]
    fn entries_not_durable_on_primary_reach_no_level() {
        let reached = Reached::new(Index(4), &[confirmed(9, 9), confirmed(9, 9)]);
        assert!(AckLevel::ALL.iter().all(|level| reached.up_to(*level) == Index(4)));
    }

    proptest! {
        /// Each level is the highest index that enough members have.
        #[test]
        fn levels_match_their_definition(own in 0u64..20, others in prop::collection::vec((0u64..20, 0u64..20), 0..6)) {
            let replicas: Vec<_> =
                others.iter().map(|(a, b)| confirmed(*a.max(b), *a.min(b))).collect();
            let reached = Reached::new(Index(own), &replicas);
            let members = replicas.len() as u32 + 1;
            for index in 1..=20 {
                let index = Index(index);
                let own = Index(own);
                let durable = count(AckLevel::Quorum, index, own, &replicas);
                let received = count(AckLevel::Semi, index, own, &replicas);
                let on_primary = index <= own;
                let is = |level| index <= reached.up_to(level);
                prop_assert_eq!(is(AckLevel::Async), on_primary);
                prop_assert_eq!(is(AckLevel::Semi), on_primary && received >= 2.min(members));
                prop_assert_eq!(is(AckLevel::Quorum), on_primary && durable > members / 2);
                prop_assert_eq!(is(AckLevel::All), durable == members);
            }
        }
    }
}
