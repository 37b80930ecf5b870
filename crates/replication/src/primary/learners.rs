//! Changes of a primary's replicas, and the learners, which count toward no quorum.

use super::{Primary, Progress};
use crate::mutants::internal::{self as mutants, InternalMutant};
use crate::{Index, MemberId};

#[derive(Debug)]
pub(super) struct Learner {
    pub(super) progress: Progress,
    /// The end of the log at the start of the current catch-up round.
    target: Option<Index>,
}

impl Learner {
    pub(super) const fn new(progress: Progress) -> Self {
        Self { progress, target: None }
    }
}

impl Primary {
    /// Replaces the other members, whenever the newest list in the log changes. Those that remain keep
    /// their connections. The caller must close those of the others, and accept no new ones from them.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn set_members(&mut self, voters: &[MemberId], learners: &[MemberId]) {
        let mut known = std::mem::take(&mut self.replicas);
        for (member, learner) in std::mem::take(&mut self.learners) {
            known.insert(member, learner.progress);
        }
        for member in voters {
            self.replicas.insert(*member, known.remove(member).unwrap_or_default());
        }
        for member in learners {
            let progress = known.remove(member).unwrap_or_default();
            if mutants::is(InternalMutant::LearnersCount) {
                self.replicas.insert(*member, progress);
            } else {
                self.learners.insert(*member, Learner::new(progress));
            }
        }
        // A smaller quorum may be complete already.
        self.advance_commit();
        self.complete_leadership_checks();
    }

    /// Iterates over the progress of the learners.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn learners(&self) -> impl Iterator<Item = (MemberId, Progress)> {
        self.learners.iter().map(|(member, learner)| (*member, learner.progress))
    }

    /// Starts the next catch-up round, and returns the learners that have all entries from before the
    /// last one. The interval between two calls thus bounds the wait of a write for a promoted learner.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn end_catch_up_round(&mut self) -> Vec<MemberId> {
        let mut caught_up = Vec::new();
        for (member, learner) in &mut self.learners {
            if let Some(target) = learner.target.replace(self.head.index())
                && learner.progress.connected
                && learner.progress.confirmed.is_some_and(|confirmed| confirmed.durable >= target)
            {
                caught_up.push(*member);
            }
        }
        caught_up
    }
}
