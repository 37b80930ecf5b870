//! Retention by whole segments, as in Kafka.
//!
//! Kafka deletes a record only with its segment, and only at a periodic check. Readers depend on that slack.
//! A partition has no segments, so its leader groups the oldest spans into the segments that Kafka would
//! have. It then logs a *retention bound*: the offset before which the retention limits may remove spans.
//!
//! **Invariant:** the bound only delays retention. It removes nothing that the limits would keep.

use bytes::Bytes;

use super::batch::LogCommand;
use super::{Partition, Span};
use crate::catalog::TopicSettings;
use crate::ids::Millis;

/// Kafka's default `log.retention.check.interval.ms`.
const CHECK_INTERVAL_MS: u64 = 300_000;
/// Maximum number of spans in a segment. It bounds the memory of a partition with very low limits, whose
/// spans are small. Kafka also closes a segment whose index is full.
const MAX_SPANS: usize = 8_192;

/// The settings that divide a partition into segments.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct SegmentPolicy {
    max_ms: u64,
    max_bytes: u64,
    delay_ms: u64,
}

impl SegmentPolicy {
    /// Returns the policy of a topic with these settings.
    #[must_use]
    pub fn new(settings: &TopicSettings) -> Self {
        let max_ms = settings.segment_ms();
        let age_ms = settings.retention().age_ms.unwrap_or(u64::MAX);
        let delay_ms = CHECK_INTERVAL_MS.min(max_ms).min(age_ms);
        Self { max_ms, max_bytes: settings.segment_bytes(), delay_ms }
    }

    /// Returns the time for which a segment stays after its expiry, and after its last write.
    #[must_use]
    pub const fn delay_ms(&self) -> u64 {
        self.delay_ms
    }
}

/// Consecutive spans that retention removes together. The times are those of the records.
#[derive(Default)]
struct Segment {
    spans: usize,
    bytes: u64,
    end: u64,
    first_ms: Millis,
    newest_ms: Millis,
}

impl Segment {
    fn closes_before(&self, span: &Span, newest_ms: Millis, policy: SegmentPolicy) -> bool {
        let is_full = self.spans >= MAX_SPANS || self.bytes + span.bytes > policy.max_bytes;
        let is_old = newest_ms.saturating_sub(self.first_ms) > policy.max_ms;
        self.spans > 0 && (is_full || is_old)
    }

    fn push(&mut self, span: &Span, newest_ms: Millis) {
        if self.spans == 0 {
            self.first_ms = newest_ms;
        }
        self.spans += 1;
        self.bytes += span.bytes;
        self.end = span.end();
        self.newest_ms = self.newest_ms.max(newest_ms);
    }
}

impl Partition {
    /// Encodes the entry that sets the retention bound, or removes it. It has entry version 14.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn retention_bound_payload(stamp: Millis, bound: Option<u64>) -> Bytes {
        LogCommand::BoundRetention(bound).payload(stamp, &[])
    }

    /// Returns the offset that retention does not pass, if there is one.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn retention_bound(&self) -> Option<u64> {
        self.log.as_ref()?.retention_bound
    }

    /// Returns the offset before which retention may remove spans.
    pub(super) fn removable_end(&self) -> u64 {
        // A transaction could otherwise commit without its first records.
        let stable_end = self.state.spans.stable_end().0;
        self.retention_bound().map_or(stable_end, |bound| bound.min(stable_end))
    }

    /// Returns the end of the oldest segments that exceed the retention limits at `now`, or 0 if none
    /// does. It examines at most one further segment.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn expired_segments_end(&self, policy: SegmentPolicy, now: Millis) -> u64 {
        let limits = self.state.retention;
        let checked_ms = now.saturating_sub(policy.delay_ms);
        let mut later_bytes = self.bytes();
        let mut expired_end = 0;
        let mut segment = Segment::default();
        for span in self.state.spans.iter_from(0) {
            let newest_ms = self.newest_ms(span);
            if segment.closes_before(span, newest_ms, policy) {
                expired_end = std::mem::take(&mut segment).end;
            }
            segment.push(span, newest_ms);
            later_bytes = later_bytes.saturating_sub(span.bytes);
            let age_ms = checked_ms.saturating_sub(segment.newest_ms);
            let is_too_old = limits.age_ms.is_some_and(|limit| age_ms > limit);
            let is_surplus = limits.bytes.is_some_and(|limit| later_bytes >= limit);
            if span.last_ms > checked_ms || !(is_too_old || is_surplus) {
                return expired_end;
            }
        }
        segment.end
    }
}

#[cfg(test)]
mod tests {
    use consensus::Index;

    use super::*;
    use crate::catalog::SettingChange;
    use crate::frame::{self, Records};
    use crate::partition::{AppendBatch, BatchInfo, BatchOrigin, PartitionCommand};

    const NOW: Millis = 1_800_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    /// A partition that is restored from its snapshot after every entry.
    struct Log {
        partition: Partition,
        policy: SegmentPolicy,
        last_index: u64,
    }

    impl Log {
        /// Appends one record of 100 bytes for each of the ages.
        fn new(settings: &[(&str, &str)], ages_in_hours: &[u64]) -> Self {
            let changes = settings.iter().map(|(name, value)| (*name, SettingChange::Set(value)));
            let settings = TopicSettings::default().changed(&changes.collect::<Vec<_>>()).unwrap();
            let policy = SegmentPolicy::new(&settings);
            let mut log = Self { partition: Partition::new(), policy, last_index: 0 };
            log.apply(&Partition::log_upgrade(NOW, true));
            log.apply(&Partition::retention_bound_payload(NOW, Some(0)));
            let configure =
                PartitionCommand::Configure { version: 1, retention: settings.retention() };
            log.apply(&frame::encode(NOW, &configure, &Records::default()));
            for hours in ages_in_hours {
                let info = BatchInfo::kafka(1, (NOW - hours * HOUR_MS).cast_signed(), 100);
                log.apply(
                    &AppendBatch::new(info, BatchOrigin::Anonymous, 0).payload(NOW, &[7; 100]),
                );
            }
            log
        }

        fn apply(&mut self, entry: &Bytes) {
            self.last_index += 1;
            self.partition.apply(Index(self.last_index), entry);
            let snapshot = self.partition.snapshot()();
            self.partition = Partition::new();
            self.partition.restore(&snapshot).unwrap();
        }

        fn start_after_check(&mut self, now: Millis) -> u64 {
            let end = self.partition.expired_segments_end(self.policy, now);
            self.apply(&Partition::retention_bound_payload(now, Some(end)));
            assert_eq!(self.partition.next_trim(), None);
            self.partition.log_start().0
        }
    }

    #[test]
    fn expired_record_waits_for_its_segment_and_for_check() {
        let mut log = Log::new(&[("retention.ms", "3600000")], &[1_000, 30, 0]);
        assert_eq!(log.start_after_check(NOW + CHECK_INTERVAL_MS - 1), 0);
        assert_eq!(log.start_after_check(NOW + CHECK_INTERVAL_MS), 1);
        assert_eq!(log.start_after_check(NOW + HOUR_MS + CHECK_INTERVAL_MS), 1);
        assert_eq!(log.start_after_check(NOW + HOUR_MS + CHECK_INTERVAL_MS + 1), 3);
    }

    #[test]
    fn size_limit_removes_whole_segments_until_bound_is_removed() {
        let mut log = Log::new(&[("retention.bytes", "100"), ("segment.bytes", "300")], &[0; 9]);
        assert_eq!(log.start_after_check(NOW), 0);
        assert_eq!(log.start_after_check(NOW + 1_000 * HOUR_MS), 6);
        log.apply(&Partition::retention_bound_payload(NOW, None));
        assert_eq!(log.partition.log_start().0, 8);
    }

    #[test]
    fn entry_and_snapshot_section_are_stable() {
        let entry = Partition::retention_bound_payload(1, Some(5));
        assert_eq!(entry[..], [14, 1, 0, 0, 0, 0, 0, 0, 0, 120, 2, 1, 5]);
        let mut partition = Partition::new();
        partition.apply(Index(1), &entry);
        assert_eq!(partition.snapshot()()[..3], [14, 5, 11]);
    }
}
