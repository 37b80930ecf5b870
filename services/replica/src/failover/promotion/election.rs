//! Elections in a group without a primary: detects that state and selects the candidate.

use std::sync::Arc;
use std::time::{Duration, Instant};

use replication::{Epoch, Position};

use super::{MemberStatus, Promotion, PromotionError, Result};
use crate::driver::RoleChange;
use crate::peer::rpc::{MemberOp, MemberReply};
use crate::view::RoleState;

/// Interval at which a former primary checks that the group has a primary.
const RESUME_INTERVAL: Duration = Duration::from_millis(700);
/// Time to wait for further replies once a majority has replied.
pub(super) const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(100);

/// This node's chances in an election, according to a poll of the members.
#[derive(Debug)]
pub(crate) enum ElectionOutlook {
    /// A majority has a primary, or a candidate is about to become one.
    HasPrimary,
    /// There is no primary, and no member is more up to date than this node.
    Open,
    /// This member is more up to date.
    Behind(String),
    /// Too few members replied.
    Unknown(PromotionError),
}

impl Promotion {
    /// Determines whether this node should campaign, without waiting for paused members.
    pub(crate) async fn outlook(&self) -> ElectionOutlook {
        if self.campaign.has_precedence(self.clock.now()) {
            return ElectionOutlook::HasPrimary;
        }
        let epoch = self.view.borrow().epoch;
        let mut statuses = self.poll_with_grace(STRAGGLER_TIMEOUT).await;
        if self.needs_stragglers(&statuses) {
            statuses = self.poll_members().await;
        }
        // A candidate that was promised a newer epoch meanwhile is about to lead.
        if self.has_primary(&statuses) || self.view.borrow().epoch != epoch {
            return ElectionOutlook::HasPrimary;
        }
        match self.may_win(&statuses) {
            Ok(()) => self
                .recover_epoch()
                .await
                .map_or_else(ElectionOutlook::Unknown, |()| ElectionOutlook::Open),
            Err(PromotionError::Behind { member, .. }) => ElectionOutlook::Behind(member),
            Err(reason) => ElectionOutlook::Unknown(reason),
        }
    }

    /// Returns whether a majority has replied but is not sufficient: in a new group, or if a member
    /// that has not replied may be a candidate, which a campaign would depose.
    fn needs_stragglers(&self, statuses: &[MemberStatus]) -> bool {
        let others = self.members.others();
        let view = Arc::clone(&self.view.borrow());
        let logs = statuses.iter().map(|status| (status.epoch, status.last));
        (others.div_ceil(2)..others).contains(&statuses.len())
            && !self.has_primary(statuses)
            && (has_unstarted_epoch(logs.chain([(view.epoch, view.visible)]))
                || matches!(self.may_win(statuses), Err(PromotionError::NoMajority { .. })))
    }

    /// Returns whether the group has or is electing a primary, even one that this node cannot
    /// reach.
    fn has_primary(&self, statuses: &[MemberStatus]) -> bool {
        let followers = statuses.iter().filter(|status| status.follows).count();
        let majority = self.members.others().div_ceil(2) + 1;
        // Only a follower is evidence of a primary, which then counts towards the majority.
        let is_followed = followers > 0 && followers + 1 >= majority;
        is_followed || statuses.iter().any(|status| status.leads || status.runs)
    }

    /// Makes this node the primary of a group that has none.
    pub(crate) async fn run_election(&self, deadline: Instant) -> Result<Epoch> {
        let _guard = self.campaign_lock.lock().await;
        self.recover_epoch().await?;
        match self.leads() {
            Some(epoch) => Ok(epoch),
            None => self.run(Epoch::default(), deadline).await,
        }
    }

    /// Restores a primary if this node was the last one: after a restart, or after a failed
    /// promotion deposed it. `is_responsible` makes a node do so from startup.
    ///
    /// A more up-to-date member is promoted instead of this node. That can happen because entries
    /// reach replicas before they are durable on the primary.
    pub(crate) async fn resume(self, mut is_responsible: bool) {
        let mut missed = true;
        loop {
            let pause = RESUME_INTERVAL.mul_f64(rand::random_range(0.5..1.0));
            tokio::time::sleep(pause).await;
            let view = Arc::clone(&self.view.borrow());
            let missing = match &view.role_state {
                RoleState::Primary { replicas, .. } => {
                    is_responsible = true;
                    if replicas.iter().any(|(_, progress)| !progress.connected) {
                        self.step_down_if_superseded().await;
                    }
                    false
                }
                RoleState::Replica { connected: true, .. } => {
                    is_responsible = false;
                    false
                }
                RoleState::Replica { .. } => is_responsible,
            };
            // Wait one round, because the candidate that deposed this node is about to lead.
            if missing && missed {
                self.find_primary().await;
            }
            missed = missing;
        }
    }

    /// Steps down if a member knows a newer epoch. A successor has no reason to contact this node.
    pub(crate) async fn step_down_if_superseded(&self) {
        let mut replies = self.members.broadcast(MemberOp::Status);
        while let Some((_, reply)) = replies.recv().await {
            if let MemberReply::Status { epoch, .. } = reply {
                // A stopped driver has stepped down anyway.
                let _ = self.change(RoleChange::Observe(Epoch(epoch))).await;
            }
        }
    }

    /// Promotes the most up-to-date member, unless the group has a primary.
    pub(crate) async fn find_primary(&self) {
        const PROMOTION_TIMEOUT: Duration = Duration::from_secs(5);
        let outlook = self.outlook().await;
        let deadline = self.clock.now() + PROMOTION_TIMEOUT;
        let promoted = match outlook {
            // The follower task is about to connect.
            ElectionOutlook::HasPrimary => return,
            // Not `promote`, which would depose a candidate that won first.
            ElectionOutlook::Open => self.run_election(deadline).await.map(|_| ()),
            ElectionOutlook::Behind(member) => {
                self.switch_over(Some(&member), deadline).await.map(|_| ())
            }
            ElectionOutlook::Unknown(reason) => Err(reason),
        };
        if let Err(error) = promoted {
            tracing::info!(%error, "group has no primary and the election did not succeed");
        }
    }
}

/// Returns whether a member has promised an epoch of which no member has an entry yet. Each item is
/// a member's epoch and the end of its log.
fn has_unstarted_epoch(members: impl Iterator<Item = (Epoch, Position)> + Clone) -> bool {
    let promised = members.clone().map(|(epoch, _)| epoch).max();
    promised > members.map(|(_, last)| last.epoch).max()
}

#[cfg(test)]
mod tests {
    use replication::Index;

    use super::*;

    #[test]
    fn epoch_is_unstarted_from_first_promise_until_first_entry() {
        let is_unstarted = |members: [(u64, u64); 2]| {
            let member =
                |(epoch, last)| (Epoch(epoch), Position { epoch: Epoch(last), index: Index(7) });
            has_unstarted_epoch(members.into_iter().map(member))
        };
        assert!(!is_unstarted([(1, 1), (1, 1)]), "a failover must not wait for a paused primary");
        assert!(is_unstarted([(1, 1), (2, 1)]));
        assert!(is_unstarted([(2, 1), (2, 1)]));
        assert!(!is_unstarted([(2, 1), (2, 2)]));
    }
}
