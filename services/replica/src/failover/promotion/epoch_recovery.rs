//! A member whose disk is new or was damaged asks the others what it may have promised.
//!
//! Until all of them have answered it neither follows nor leads: [`replication::promotion::recall`] says why.

use replication::promotion::recall;
use tokio::sync::watch;

use super::{Promotion, PromotionError};
use crate::peer::rpc::Members;

/// The members whose answer is missing. Once there are none, it stays so.
pub(super) type Unheard = watch::Sender<Vec<String>>;

/// Whom a node has to hear when it starts.
pub(super) fn unheard(members: &Members, is_filling: bool) -> Unheard {
    let has_forgotten = members.elects() && is_filling;
    let names = members.all().map(|member| members.name(member).to_owned());
    watch::Sender::new(if has_forgotten { names.collect() } else { Vec::new() })
}

impl Promotion {
    /// Whether this node knows what it has promised. The error says whom it waits for.
    pub(crate) fn remembers(&self) -> Result<(), PromotionError> {
        match self.unheard.borrow().as_slice() {
            [] => Ok(()),
            unheard => Err(PromotionError::Forgotten { unheard: unheard.join("`, `") }),
        }
    }

    /// Promises again whatever this node may have promised before, unless it remembers.
    pub(crate) async fn recall(&self) -> Result<(), PromotionError> {
        if self.remembers().is_ok() {
            return Ok(());
        }
        let standings = self.look().await;
        let epochs: Vec<_> = standings.iter().map(|standing| standing.epoch).collect();
        if let Some(epoch) = recall(self.members.others(), &epochs) {
            // Refused if it knows of this epoch already, which is as good.
            let _ = self.promise(epoch).await?;
            self.unheard.send_replace(Vec::new());
        }
        let is_silent = |member: &_| standings.iter().all(|standing| standing.member != *member);
        let silent = self.members.all().filter(is_silent);
        self.unheard.send_modify(|unheard| {
            if !unheard.is_empty() {
                *unheard = silent.map(|member| self.members.name(member).to_owned()).collect();
            }
        });
        self.remembers()
    }
}
