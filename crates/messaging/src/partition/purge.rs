//! Purge: removes the oldest messages of a partition on request.

use super::{Offsets, Partition, PartitionReply, Published, State};
use crate::extension::Purge;
use crate::offset_index::spans::PurgedPrefix;

impl Partition {
    /// Applies a [`Purge`]. Each subscription counts the removed messages that it had not settled as
    /// skipped, and then treats them as settled.
    pub(super) fn purge(&mut self, purge: Purge) -> PartitionReply {
        let before = purge.before.min(self.next());
        let later_messages = self.messages_from(before);
        let messages = self.messages();
        if before > self.earliest() {
            self.remove_before(PurgedPrefix {
                end: before,
                bytes: purge.span_bytes,
                end_ms: purge.at_ms,
            });
        }
        self.raise_log_start(before);
        let first = self.earliest();
        // A keyed partition removes a limited number of messages per entry.
        let remaining = if self.keyed.is_some() { self.messages() } else { later_messages };
        let count = messages - remaining;
        PartitionReply::Published(Published { first, count })
    }

    fn remove_before(&mut self, prefix: PurgedPrefix) {
        let State { spans, subscriptions, .. } = &mut self.state;
        if let Some(keyed) = &mut self.keyed {
            let removed = keyed.take_before(prefix.end);
            for subscription in subscriptions.values_mut() {
                let unsettled = removed.iter().filter(|offset| !subscription.is_settled(**offset));
                subscription.extension.drops.seek += unsettled.count() as u64;
            }
        } else {
            let offsets = Offsets::new(spans, None);
            for subscription in subscriptions.values_mut() {
                subscription.extension.drops.seek +=
                    subscription.unsettled_in(0..prefix.end.0, |from, to| offsets.count(from, to));
            }
            spans.purge(prefix);
            spans.release_absent();
        }
        let offsets = Offsets::new(spans, self.keyed.as_deref());
        for subscription in subscriptions.values_mut() {
            subscription.drop_below(offsets);
        }
    }
}
