//! The [suspension](crate::suspension) of a partition's retention.

use super::{Partition, PartitionReply, SegmentPolicy};
use crate::ids::Millis;
use crate::offset_index::keyed::Removal;
use crate::suspension::decode_retention;

impl Partition {
    /// Returns true if retention and expiry are suspended.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_retention_suspended(&self) -> bool {
        self.is_retention_suspended
    }

    /// Returns the number of messages that retention removes at `now`, unless it is suspended.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn into_expired_count(mut self, policy: SegmentPolicy, now: Millis) -> u64 {
        let retention = self.state.retention;
        if let Some(keyed) = &mut self.keyed {
            let batches = std::iter::repeat_with(|| keyed.take_due(now, retention));
            let removed = batches.take_while(|batch| !batch.is_empty()).flatten();
            return removed.filter(|(_, reason)| *reason == Removal::Retention).count() as u64;
        }
        let expired_end = self.expired_segments_end(policy, now);
        if let Some(bound) = self.log.as_mut().and_then(|log| log.retention_bound.as_mut()) {
            *bound = expired_end.max(*bound);
        }
        let before = self.messages();
        self.state.now = now;
        self.is_retention_suspended = false;
        self.trim();
        before.saturating_sub(self.messages())
    }

    /// Returns `None` if the entry is another command.
    pub(super) fn apply_suspension(&mut self, payload: &[u8]) -> Option<PartitionReply> {
        self.is_retention_suspended = decode_retention(payload, &mut self.state.now)?;
        // A reader cannot scan this entry, so no span may cover it.
        self.state.spans.close();
        self.trim();
        Some(PartitionReply::Done)
    }
}
