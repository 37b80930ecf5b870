//! Fast first election of a newly bootstrapped group.
//!
//! A new group has no leader whose failure must be detected first. One agreed member sends
//! pre-votes as soon as it starts, and retries with exponential backoff while the others are still
//! starting. The others give it a head start. Only the pre-vote, which disrupts no node, is
//! expedited: a failed election is retried after the normal timeout.

use super::{Raft, Role};
use crate::ids::{Index, Term};

/// Delay before the second pre-vote. It doubles with each retry.
const INITIAL_RETRY_DELAY_MS: u64 = 50;
/// The other members wait one to two times this long before they campaign.
const HEAD_START_DELAY_MS: u64 = 150;

impl Raft {
    /// Expedites the group's first election. This node campaigns immediately if it is the preferred
    /// member (`first`), otherwise after 150 to 300 ms.
    ///
    /// Call it before any other input. It has no effect on a non-voter, or once the group has had a
    /// leader.
    pub fn expedite_election(&mut self, first: bool) {
        let is_new = self.term() <= Term(1) && self.log.last() <= Index(1) && self.leader.is_none();
        if !is_new || !self.membership().is_voter(self.node()) {
            return;
        }
        self.bootstrap_delay_ms = Some(INITIAL_RETRY_DELAY_MS);
        let delay_ms =
            if first { 0 } else { HEAD_START_DELAY_MS + self.random_below(HEAD_START_DELAY_MS) };
        let at = self.now_ms + delay_ms;
        self.deadline_ms = Some(self.deadline_ms.map_or(at, |deadline_ms| deadline_ms.min(at)));
    }

    /// Replaces the election timeout that was just armed with the next backoff delay, while the
    /// first election is expedited.
    pub(super) fn back_off_first_election(&mut self) {
        let Some(delay_ms) = self.bootstrap_delay_ms else { return };
        let in_first_pre_vote = matches!(self.role, Role::Candidate(_)) && self.term() <= Term(1);
        if !in_first_pre_vote || self.config.election_ms <= delay_ms {
            self.bootstrap_delay_ms = None;
            return;
        }
        self.bootstrap_delay_ms = Some(2 * delay_ms);
        self.deadline_ms = Some(self.now_ms + delay_ms);
    }
}
