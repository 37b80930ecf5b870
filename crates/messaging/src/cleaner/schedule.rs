//! Decides when a partition needs a pass.
//!
//! A pass reads the whole partition, so Kafka starts one only at a dirty ratio. This cleaner also starts
//! one after a delay that is proportional to the size of the partition, which limits its cost equally.

use crate::catalog::TopicSettings;
use crate::ids::Millis;
use crate::offset_index::progress::RecordTimes;
use crate::partition::keyed::{SUPERSEDED_MS, TOMBSTONE_MS};
use crate::partition::{Chunk, Partition, Span};

/// The time for which the cleaner waits for more cleanable records, so that a pass handles many.
const GATHER_MS: u64 = 10_000;
/// The additional time for each MiB of a partition that has not reached its dirty ratio.
const DELAY_PER_MIB_MS: u64 = 10_000;
/// The number of dirty partitions above which that time grows, so that all their passes together read
/// at most 3.2 MiB/s.
const MAX_FULL_RATE_PARTITIONS: u64 = 32;
/// Kafka's default. A topic with a higher ratio is not cleaned because of the delay alone.
const DEFAULT_DIRTY_RATIO: f64 = 0.5;
/// Minimum interval between two checks of a dirty partition.
const MIN_CHECK_INTERVAL_MS: u64 = 1_000;

/// The settings of a topic that the cleaner obeys.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Policy {
    /// The catalog's version of the topic.
    pub version: u64,
    /// The time after its publish before a record supersedes others.
    pub delay_ms: u64,
    /// `segment.bytes`: the size of the later records at which that delay ends early.
    pub segment_bytes: u64,
    /// `min.compaction.lag.ms`, which counts from a record's timestamp.
    pub min_lag_ms: u64,
    /// `max.compaction.lag.ms`.
    pub max_lag_ms: u64,
    /// `delete.retention.ms`.
    pub delete_retention_ms: u64,
    /// `min.cleanable.dirty.ratio`.
    pub min_dirty_ratio: f64,
    /// Cluster time minus Unix time.
    pub skew_ms: i64,
    /// The number of dirty partitions that the broker leads.
    pub dirty_partitions: u64,
    /// The publish time before which [`Self::segment_bytes`] has ended the delay.
    rolled_ms: Millis,
    /// True if the tombstones and markers in the last segment do not expire.
    keeps_last_segment: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            version: 0,
            delay_ms: SUPERSEDED_MS,
            segment_bytes: u64::MAX,
            min_lag_ms: 0,
            max_lag_ms: u64::MAX,
            delete_retention_ms: TOMBSTONE_MS,
            min_dirty_ratio: DEFAULT_DIRTY_RATIO,
            skew_ms: 0,
            dirty_partitions: 0,
            rolled_ms: 0,
            keeps_last_segment: false,
        }
    }
}

impl Policy {
    /// Returns the policy of a topic that has `settings` in this `version`.
    #[must_use]
    pub fn new(settings: &TopicSettings, version: u64, skew_ms: i64) -> Self {
        let max_lag_ms = settings.max_compaction_lag_ms();
        Self {
            version,
            delay_ms: SUPERSEDED_MS.min(Self::segment_delay_ms(settings)),
            segment_bytes: settings.segment_bytes(),
            min_lag_ms: settings.min_compaction_lag_ms(),
            max_lag_ms,
            delete_retention_ms: settings.delete_retention_ms(),
            min_dirty_ratio: settings.min_cleanable_dirty_ratio(),
            skew_ms,
            dirty_partitions: 0,
            rolled_ms: 0,
            keeps_last_segment: true,
        }
    }

    /// Returns the [delay](Self::delay_ms) that stands for a record's time in Kafka's active segment.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn segment_delay_ms(settings: &TopicSettings) -> u64 {
        // With the whole lag as the delay, each record would need a pass of its own.
        settings.segment_ms().min(settings.max_compaction_lag_ms() / 2)
    }

    /// Returns the last segment of the partition to which this policy is applied, unless it may expire.
    pub(super) fn last_segment(&self, partition: &Partition) -> Option<LastSegment> {
        let last =
            partition.spans().iter_from(0).next_back().filter(|_| self.keeps_last_segment)?;
        Some(LastSegment {
            start_ms: last.last_ms.saturating_sub(self.delay_ms).max(self.rolled_ms),
            end: last.end().min(partition.stable_end().0),
        })
    }

    /// Returns the policy for the current content of a partition.
    pub(super) fn applied_to(self, partition: &Partition) -> Self {
        if partition.bytes() <= self.segment_bytes {
            return self;
        }
        let mut later_bytes = 0;
        let rolled = partition.spans().iter_from(0).rfind(|span| {
            let is_rolled = later_bytes >= self.segment_bytes;
            later_bytes += span.bytes;
            is_rolled
        });
        Self { rolled_ms: rolled.map_or(0, |span| span.last_ms + 1), ..self }
    }

    /// Returns the time from which a record may be cleaned.
    pub(super) fn cleanable_ms(&self, times: RecordTimes) -> Millis {
        let delay_ms = if times.published_ms < self.rolled_ms { 0 } else { self.delay_ms };
        let delayed_ms = times.published_ms.saturating_add(delay_ms);
        if self.min_lag_ms == 0 {
            return delayed_ms;
        }
        delayed_ms.max(times.timestamp_ms.saturating_add(self.min_lag_ms))
    }

    /// Returns the delay of a pass that reads `total_bytes` although few of them are dirty.
    fn size_delay_ms(&self, total_bytes: u64) -> u64 {
        let partitions = self.dirty_partitions.max(MAX_FULL_RATE_PARTITIONS);
        let weighted_bytes = total_bytes.saturating_mul(partitions) / MAX_FULL_RATE_PARTITIONS;
        (weighted_bytes >> 20) * DELAY_PER_MIB_MS
    }

    fn gather_ms(&self) -> u64 {
        GATHER_MS.min(self.delay_ms)
    }
}

/// The records that Kafka would still have in its active segment, which only a later write closes.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastSegment {
    /// The earliest publish time.
    start_ms: Millis,
    /// The offset after the last stable record.
    pub(super) end: u64,
}

impl LastSegment {
    pub(super) fn contains(self, chunk: &Chunk) -> bool {
        chunk.at_ms >= self.start_ms || chunk.end() >= self.end
    }
}

/// The work of the cleaner in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// The time at which a pass is due.
    pub due_ms: Option<Millis>,
    /// The same if storage is short, which overrides the dirty ratio.
    pub urgent_ms: Option<Millis>,
    /// The time at which the backlog must be measured again, unless the partition becomes dirty earlier.
    pub next_check_ms: Option<Millis>,
    /// The size of the records that no pass has examined.
    pub dirty_bytes: u64,
    /// The number of those records.
    pub dirty_messages: u64,
    /// The size of the partition.
    pub total_bytes: u64,
}

impl Backlog {
    /// Measures the backlog. The cost is proportional to the number of dirty spans.
    #[must_use]
    pub fn of(partition: &Partition, policy: &Policy, now: Millis) -> Self {
        let policy = &policy.applied_to(partition);
        let spans = partition.spans();
        let dirty_start = partition.clean_until().max(spans.earliest().0);
        let sizes = DirtySizes::measure(partition, policy, now);
        let mut backlog = Self {
            dirty_bytes: sizes.dirty,
            dirty_messages: spans.count(dirty_start..spans.next().0),
            total_bytes: spans.bytes(),
            ..Self::default()
        };
        let size_delay_ms = policy.size_delay_ms(backlog.total_bytes);
        if let Some(horizon_ms) = spans.cleaning.progress.oldest_horizon_ms() {
            let expired_ms = horizon_ms.saturating_add(policy.delete_retention_ms);
            backlog.add_work(expired_ms.saturating_add(policy.gather_ms()), size_delay_ms);
        }
        if let Some(first_dirty) = first_dirty(partition) {
            let cleanable_ms = policy.cleanable_ms(first_dirty);
            let extra_ms = if sizes.ratio(backlog.total_bytes) > policy.min_dirty_ratio {
                0
            } else if policy.min_dirty_ratio > DEFAULT_DIRTY_RATIO {
                u64::MAX
            } else {
                size_delay_ms
            };
            backlog.add_work(cleanable_ms.saturating_add(policy.gather_ms()), extra_ms);
            let overdue_ms = first_dirty.published_ms.saturating_add(policy.max_lag_ms);
            backlog.add_work(overdue_ms.max(cleanable_ms), 0);
        }
        // The dirty ratio, the stable offset and the free space change without notice.
        let is_waiting = sizes.dirty > 0 || backlog.urgent_ms.is_some_and(|urgent| urgent <= now);
        let poll_ms = is_waiting.then(|| now + policy.gather_ms().max(MIN_CHECK_INTERVAL_MS));
        let future_urgent_ms = backlog.urgent_ms.filter(|urgent| *urgent > now);
        backlog.next_check_ms =
            [backlog.due_ms, future_urgent_ms, poll_ms].into_iter().flatten().min();
        backlog
    }

    /// Adds work that is possible at `ready_ms`, and due `extra_ms` later unless storage is short.
    fn add_work(&mut self, ready_ms: Millis, extra_ms: u64) {
        let due_ms = ready_ms.saturating_add(extra_ms);
        self.urgent_ms = Some(self.urgent_ms.map_or(ready_ms, |other| other.min(ready_ms)));
        self.due_ms = Some(self.due_ms.map_or(due_ms, |other| other.min(due_ms)));
    }
}

/// Returns the times of the first record that no pass has examined, unless it is at or after the last
/// stable offset. They are estimated from its span if the last pass has not seen it.
///
/// A span can hold both old and recent timestamps, so the estimate assumes an old one. If that is wrong, the
/// next pass stops at this record, and stores its times.
fn first_dirty(partition: &Partition) -> Option<RecordTimes> {
    let spans = partition.spans();
    let progress = &spans.cleaning.progress;
    let start = progress.clean_until.max(spans.earliest().0);
    let span = spans.iter_from(start).next()?;
    if start.max(span.first.0) >= partition.stable_end().0 {
        return None;
    }
    if start == progress.clean_until && progress.first_dirty.is_some() {
        return progress.first_dirty;
    }
    let published_ms = if span.first.0 >= start { span.first_ms } else { span.last_ms };
    Some(RecordTimes { published_ms, timestamp_ms: 0 })
}

/// The bytes that no pass has examined.
struct DirtySizes {
    dirty: u64,
    /// The part of them that may be cleaned now.
    cleanable: u64,
}

impl DirtySizes {
    fn measure(partition: &Partition, policy: &Policy, now: Millis) -> Self {
        let start = partition.clean_until();
        let stable_end = partition.stable_end().0;
        let is_cleanable = |span: &Span| {
            let timestamp_ms = if policy.min_lag_ms > 0 { partition.newest_ms(span) } else { 0 };
            let times = RecordTimes { published_ms: span.first_ms, timestamp_ms };
            span.first.0 < stable_end && policy.cleanable_ms(times) <= now
        };
        let mut sizes = Self { dirty: 0, cleanable: 0 };
        for span in partition.spans().iter_from(start) {
            let dirty_offsets = span.end() - span.first.0.max(start);
            let share = u128::from(span.bytes) * u128::from(dirty_offsets);
            let bytes = share.div_ceil(u128::from(span.count.max(1))) as u64;
            if sizes.cleanable == sizes.dirty && is_cleanable(span) {
                sizes.cleanable += bytes;
            }
            sizes.dirty += bytes;
        }
        sizes
    }

    /// Returns the dirty ratio, which ignores the records that must not be cleaned yet.
    fn ratio(&self, total_bytes: u64) -> f64 {
        let clean = total_bytes.saturating_sub(self.dirty);
        self.cleanable as f64 / (clean + self.cleanable).max(1) as f64
    }
}
