//! Applies the commands of the [cleaner](crate::cleaner) to a partition.

use consensus::Index;

use super::apply::span_limits;
use super::{CleanerCommand, Offsets, Partition, PartitionReply, Rewrite, State};
use crate::frame::Decoded;
use crate::offset_index::progress::Checkpoint;
use crate::offset_index::spans::SpanLimits;
use crate::subscription::Subscription;

impl Partition {
    /// Returns true if the partition uses spans permanently, and accepts publishes of both kinds.
    #[must_use]
    pub fn is_converted(&self) -> bool {
        self.state.spans.cleaning.is_enabled
    }

    /// Returns the offset before which the cleaner has removed all superseded messages.
    #[must_use]
    pub fn clean_until(&self) -> u64 {
        self.state.spans.cleaning.progress.clean_until
    }

    /// Returns true if the partition is converted, and has records that no cleaner has examined.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.is_converted() && self.state.spans.end_of_last() > self.clean_until()
    }

    /// Returns the limits that a merged span must observe, so that retention stays precise.
    pub(crate) fn span_limits(&self) -> SpanLimits {
        span_limits(self.state.retention)
    }

    /// Replaces the keyed index with spans, if there is one. Every entry of version 11 that stores
    /// messages or opens a transaction starts with this.
    pub(super) fn convert_to_spans(&mut self) {
        // The snapshot stores the state of the cleaner in this section.
        self.log_state_mut();
        self.state.spans.cleaning.is_enabled = true;
        if let Some(keyed) = self.keyed.take() {
            self.state.spans.adopt_keyed(&keyed);
        }
    }

    pub(super) fn apply_cleaner_command(
        &mut self,
        index: Index,
        entry: &Decoded<CleanerCommand>,
    ) -> PartitionReply {
        self.state.now = self.state.now.max(entry.stamp);
        self.convert_to_spans();
        // A reader would take this entry for a part of the open span.
        self.state.spans.close();
        let is_applied = match &entry.command {
            CleanerCommand::Convert => true,
            CleanerCommand::Rewrite(rewrite) => self.rewrite(index, rewrite),
            CleanerCommand::Checkpoint(checkpoint) => self.checkpoint(checkpoint),
        };
        if is_applied { PartitionReply::Done } else { PartitionReply::NotUnderstood }
    }

    /// Replaces spans, unless they or the settings have changed since the leader read them. Each
    /// subscription counts the removed messages that it had not settled.
    fn rewrite(&mut self, index: Index, rewrite: &Rewrite) -> bool {
        let counts_drops = self.is_upgraded();
        let State { version, spans, subscriptions, .. } = &mut self.state;
        if rewrite.settings_version.is_some_and(|expected| expected != *version) {
            return false;
        }
        let Some(positions) = spans.positions_of(&rewrite.sources) else { return false };
        let replaced = &rewrite.sources.offsets;
        let unsettled = |subscription: &Subscription, offsets: Offsets<'_>| {
            subscription.unsettled_in(replaced.clone(), |from, to| offsets.count(from, to))
        };
        let offsets = Offsets::new(spans, None);
        let unsettled_before: Vec<u64> =
            subscriptions.values().map(|subscription| unsettled(subscription, offsets)).collect();

        spans.replace(positions, rewrite.span(index), &rewrite.absent);

        let offsets = Offsets::new(spans, None);
        for (subscription, before) in subscriptions.values_mut().zip(unsettled_before) {
            if counts_drops {
                subscription.extension.drops.compaction +=
                    before - unsettled(subscription, offsets);
            }
            subscription.drop_absent(replaced.clone(), offsets);
        }
        spans.release_absent();
        true
    }

    fn checkpoint(&mut self, checkpoint: &Checkpoint) -> bool {
        let is_applied = self.state.spans.cleaning.progress.advance(checkpoint, self.state.now);
        // No aborted record is left below this offset.
        let clean_until = self.clean_until();
        self.log_state_mut().transactions.forget_aborted_before(clean_until);
        is_applied
    }
}
