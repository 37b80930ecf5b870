//! Epoch recovery: a member with a new or corrupt log learns which epoch it may have promised.
//!
//! It neither follows nor leads until all other members have replied. [`replication::promotion`]
//! explains why. A learner has no vote that it could have lost, so the primary's word is enough.

use replication::Epoch;
use replication::promotion::recover_epoch;
use tokio::sync::watch;

use super::{Promotion, PromotionError, Result};
use crate::peer::rpc::{MemberOp, MemberReply, Members};

/// The members that have not replied yet. Once empty, it stays empty.
pub(super) type PendingMembers = watch::Sender<Vec<String>>;

/// Returns the members that a node must hear from at startup.
pub(super) fn pending(members: &Members, is_filling: bool) -> PendingMembers {
    let has_lost_promises = members.elects() && is_filling;
    let names = members.contacts().into_iter().map(|member| members.name(member));
    watch::Sender::new(if has_lost_promises { names.collect() } else { Vec::new() })
}

impl Promotion {
    /// Fails, naming the missing members, until the epoch is recovered.
    pub(crate) fn check_epoch_recovered(&self) -> Result<()> {
        match self.pending.borrow().as_slice() {
            [] => Ok(()),
            pending => Err(PromotionError::EpochNotRecovered { pending: pending.join("`, `") }),
        }
    }

    /// Renews any promise that this node may have lost.
    pub(crate) async fn recover_epoch(&self) -> Result<()> {
        if self.check_epoch_recovered().is_ok() {
            return Ok(());
        }
        let epoch = match self.epoch_as_learner().await {
            Some(epoch) => Some(epoch),
            None => self.poll_epochs().await,
        };
        if let Some(epoch) = epoch {
            // A rejection means that this node already knows the epoch, which is equally safe.
            let _ = self.promise(epoch).await?;
            self.pending.send_replace(Vec::new());
        }
        self.check_epoch_recovered()
    }

    /// Returns the highest epoch if all contacts have replied, and otherwise records the missing ones.
    async fn poll_epochs(&self) -> Option<Epoch> {
        let roster = self.members.roster();
        let mut missing: Vec<_> = roster.contacts().map(|contact| contact.id).collect();
        let others = missing.len();
        let mut replies = self.members.multicast(&missing, MemberOp::Status);
        let mut epochs = Vec::new();
        while let Some((member, reply)) = replies.recv().await {
            // A newer list may have further members to ask. The survey is about to learn it.
            if let MemberReply::Status { epoch, committed_list, .. } = reply
                && committed_list <= roster.committed().version
            {
                epochs.push(Epoch(epoch));
                missing.retain(|other| *other != member);
            }
        }
        self.pending.send_modify(|pending| {
            if !pending.is_empty() && !missing.is_empty() {
                *pending = missing.iter().map(|member| roster.name(*member).to_owned()).collect();
            }
        });
        recover_epoch(others, &epochs)
    }

    /// Returns the current epoch, if its primary confirms that this node is a learner.
    async fn epoch_as_learner(&self) -> Option<Epoch> {
        if !self.members.roster().is_learner(&self.members.node) {
            return None;
        }
        let mut replies = self.members.broadcast(MemberOp::ConfirmLearner);
        loop {
            if let (_, MemberReply::Learner { epoch }) = replies.recv().await? {
                return Some(Epoch(epoch));
            }
        }
    }

    /// Replies to [`MemberOp::ConfirmLearner`]. A successor could have promoted the learner, and so could
    /// a predecessor whose list can still win an election.
    pub(super) async fn confirm_learner(&self, name: &str) -> MemberReply {
        let deadline = self.clock.now() + MemberOp::ConfirmLearner.timeout();
        let confirmed = self.confirmed_epoch(deadline).await;
        let view = self.view.borrow();
        if let Ok(Some(epoch)) = confirmed
            && view.epochs.at(view.commit) == Some(epoch)
            && self.members.roster().is_learner(name)
        {
            return MemberReply::Learner { epoch: epoch.0 };
        }
        MemberReply::Failed {
            detail: format!("this node is not the primary of a learner `{name}`"),
        }
    }
}
