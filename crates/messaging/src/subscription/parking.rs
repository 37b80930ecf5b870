//! Parking: the leader takes messages out of the dispatcher while it forwards them.
//!
//! A parked message has no deadline, does not block its key, and does not count toward
//! [`MAX_OUTSTANDING`](super::MAX_OUTSTANDING). The messages of one destination can therefore wait while
//! those of the others pass. Parking is local to the leader, and the next leader scans them again.

use super::leader::SubscriptionLeader;
use super::{MAX_RANGES, Pulled, Settle, SettleReason};
use crate::dispatch::{NotLeading, PerGroup, Release};
use crate::ids::Millis;

/// Maximum number of parked messages per partition. Each can separate two settled ranges.
const MAX_PARKED: usize = MAX_RANGES;
/// Minimum delay before a message that a destination has rejected is forwarded again.
const MIN_RETRY_DELAY_MS: u64 = 500;

impl SubscriptionLeader<'_> {
    /// Like [`Self::pull`], but parks the messages.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn park_next(&mut self, now: Millis, max: usize) -> Result<Pulled, NotLeading> {
        let free = MAX_PARKED.saturating_sub(self.subscription.local.parked.len());
        let pulled = self.pull(now, max.min(free), PerGroup::Many, None)?;
        let local = &mut self.subscription.local;
        for taken in &pulled.taken {
            local.parked.insert(taken.id, local.dispatcher.progress(taken.id, pulled.epoch));
            local.dispatcher.forget(taken.id);
        }
        Ok(Pulled { next_due: local.dispatcher.next_due(), ..pulled })
    }

    /// Counts a failed delivery of a parked message. The message returns to the dispatcher, and so do
    /// the later ones of its ordering key. Returns all of them.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn fail_parked(&mut self, id: u64, reason: String) -> Vec<u64> {
        let policy = self.subscription.config.policy;
        let local = &mut self.subscription.local;
        let mut returned = vec![id];
        let Some(failed) = local.parked.remove(&id) else { return returned };
        let backoff_ms = policy.backoff.after(id, failed.failed.saturating_add(1));
        let delay_ms = Some(backoff_ms.max(MIN_RETRY_DELAY_MS));
        local.restore(id, &failed);
        local.dispatcher.release(id, Release::Failed { delay_ms, reason: Some(reason) }, &policy);
        if failed.group.is_some() {
            let successors = local.parked.extract_if(id.., |_, later| later.group == failed.group);
            for (successor, progress) in Vec::from_iter(successors) {
                local.restore(successor, &progress);
                local.dispatcher.release(successor, Release::Free { delay_ms: 0 }, &policy);
                returned.push(successor);
            }
        }
        returned
    }

    /// Makes all parked messages deliverable again.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn unpark_all(&mut self) {
        if !self.subscription.local.parked.is_empty() {
            self.subscription.rebuild();
        }
    }

    /// Returns true if a message exists and is not settled.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_pending(&self, id: u64) -> bool {
        self.subscription.is_pending(id, self.offsets)
    }

    /// Returns the command that settles messages at their latest deliveries, whether or not they are
    /// parked.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn settlement(&self, why: SettleReason, ids: &[u64]) -> Settle {
        let local = &self.subscription.local;
        let latest_delivery = |id: u64| {
            let parked = local.parked.get(&id).map_or(0, |progress| progress.attempts);
            parked.max(local.dispatcher.attempts(id)).max(self.subscription.attempts(id))
        };
        let items = ids.iter().map(|id| (*id, latest_delivery(*id))).collect();
        Settle { generation: self.subscription.generation, why, items }
    }
}
