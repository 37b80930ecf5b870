//! Epoch recovery: a member with a new or corrupt log learns which epoch it may have promised.
//!
//! It neither follows nor leads until all other members have replied. [`replication::promotion`]
//! explains why.

use replication::promotion::recover_epoch;
use tokio::sync::watch;

use super::{Promotion, PromotionError, Result};
use crate::peer::rpc::Members;

/// The members that have not replied yet. Once empty, it stays empty.
pub(super) type PendingMembers = watch::Sender<Vec<String>>;

/// Returns the members that a node must hear from at startup.
pub(super) fn pending(members: &Members, is_filling: bool) -> PendingMembers {
    let has_lost_promises = members.elects() && is_filling;
    let names = members.all().map(|member| members.name(member).to_owned());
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
        let statuses = self.poll_members().await;
        let epochs: Vec<_> = statuses.iter().map(|status| status.epoch).collect();
        if let Some(epoch) = recover_epoch(self.members.others(), &epochs) {
            // A rejection means that this node already knows the epoch, which is equally safe.
            let _ = self.promise(epoch).await?;
            self.pending.send_replace(Vec::new());
        }
        let is_missing = |member: &_| statuses.iter().all(|status| status.member != *member);
        let missing = self.members.all().filter(is_missing);
        self.pending.send_modify(|pending| {
            if !pending.is_empty() {
                *pending = missing.map(|member| self.members.name(member).to_owned()).collect();
            }
        });
        self.check_epoch_recovered()
    }
}
