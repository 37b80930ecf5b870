//! One pass of the cleaner over a partition: it maps the keys of the dirty records, and then filters all
//! records up to the last mapped one.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::key_map::{self, KeyMap};
use super::merge::{Merger, Rewritten};
use super::schedule::LastSegment;
use super::source::{LoadedChunk, producer_timestamp};
use super::{ChunkRecords, Policy, RecordKey, SourceSpan, Step, TransactionRole};
use crate::ids::Millis;
use crate::offset_index::progress::{Checkpoint, RecordTimes};
use crate::partition::{Chunk, CleanerCommand, Content, Partition, Visible};

/// The inputs of a pass that do not depend on the topic.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PassOptions {
    /// The capacity of the key map.
    pub max_keys: usize,
    /// The seed of the hash function, which clients must not know.
    pub seed: u64,
    /// The [`Pass::resume_at`] of the previous pass.
    pub resume_at: Option<u64>,
}

impl PassOptions {
    /// Returns the options of a pass that starts at the checkpoint.
    #[must_use]
    pub const fn new(max_keys: usize, seed: u64) -> Self {
        Self { max_keys, seed, resume_at: None }
    }

    /// Returns the largest [`Self::max_keys`] whose map fits into `bytes`.
    #[must_use]
    pub fn max_keys_within(bytes: u64) -> usize {
        key_map::capacity_within(bytes)
    }
}

/// The reason that a step has had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// The pass must be abandoned.
    #[error("the settings of the topic have changed")]
    SettingsChanged,
    /// The spans were probably removed or moved after their lookup. The step can be repeated.
    #[error("the log lacks entries of the span at offset {offset}")]
    MissingEntries {
        /// The first offset of the span.
        offset: u64,
    },
    /// The pass must be abandoned.
    #[error("cannot decode the records at offset {offset}")]
    Malformed {
        /// The first offset of the chunk.
        offset: u64,
    },
}

/// The state of a pass between two steps.
#[derive(Debug)]
pub struct Pass {
    policy: Policy,
    /// The start of the pass, at which all lags are measured.
    now: Millis,
    last_segment: Option<LastSegment>,
    keys: KeyMap,
    /// The offsets whose keys are mapped. The end is the last stable offset until the map is complete.
    mapped: Range<u64>,
    phase: Phase,
    position: Position,
    /// The position before the last step.
    previous: Position,
    checkpoint: Checkpoint,
    has_expired_tombstones: bool,
    is_map_full: bool,
    /// True if superseded records may remain, so that the pass must not end with a checkpoint.
    is_partial: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Mapping,
    Filtering,
}

#[derive(Clone, Debug, Default)]
struct Position {
    offset: u64,
    /// The producers whose transaction at `offset` has surviving records, and so keeps its marker.
    surviving_transactions: BTreeSet<i64>,
}

impl Pass {
    /// Plans a pass at the time `now`, and allocates its key map.
    #[must_use]
    pub fn new(partition: &Partition, policy: Policy, now: Millis, options: PassOptions) -> Self {
        let spans = partition.spans();
        let progress = &spans.cleaning.progress;
        let dirty_start = progress.clean_until.max(spans.earliest().0);
        let start = dirty_start.max(options.resume_at.unwrap_or(0));
        let mapped = start..start.max(partition.stable_end().0);
        let dirty_messages = usize::try_from(spans.count(mapped.clone())).unwrap_or(usize::MAX);
        let expired_until = progress.expired_at(now, policy.delete_retention_ms);
        let policy = policy.applied_to(partition);
        let mut pass = Self {
            policy,
            now,
            last_segment: policy.last_segment(partition),
            keys: KeyMap::new(options.max_keys.min(dirty_messages).max(1), options.seed),
            mapped: mapped.clone(),
            phase: Phase::Mapping,
            position: Position { offset: start, ..Position::default() },
            previous: Position::default(),
            checkpoint: Checkpoint {
                previous: progress.clean_until,
                clean_until: progress.clean_until,
                first_dirty: None,
                expired_until,
                has_deletions: false,
            },
            has_expired_tombstones: expired_until > progress.expired_until,
            is_map_full: false,
            is_partial: start > dirty_start,
        };
        if mapped.is_empty() {
            pass.start_filtering(start);
        }
        pass
    }

    /// Returns the memory of the key map, which is all that a pass needs between two steps.
    #[must_use]
    pub fn map_bytes(&self) -> u64 {
        self.keys.bytes()
    }

    /// Returns the offsets for the next [`Step::locate`], or `None` if no step is left.
    #[must_use]
    pub fn remaining(&self) -> Option<Range<u64>> {
        (self.position.offset < self.mapped.end).then_some(self.position.offset..self.mapped.end)
    }

    /// Processes a step, and returns the entries to propose. They can be proposed in any order.
    ///
    /// On a full disk, `allowance` is the number of bytes that the step may copy.
    pub fn execute<R: ChunkRecords>(
        &mut self,
        step: Step,
        stamp: Millis,
        allowance: Option<u64>,
    ) -> Result<Vec<Rewritten>, StepError> {
        if step.settings_version != self.policy.version {
            return Err(StepError::SettingsChanged);
        }
        if let Some(source) = step.spans.iter().find(|source| !source.is_complete()) {
            return Err(StepError::MissingEntries { offset: source.span.first.0 });
        }
        let step_end = step.spans.last().map_or(self.mapped.end, |source| source.span.end());
        if self.phase == Phase::Mapping {
            self.map_step::<R>(&step, step_end)?;
            return Ok(Vec::new());
        }
        self.previous = self.position.clone();
        let mut merger = Merger::new(step.limits, self.policy.version, stamp, allowance);
        for mut source in step.spans {
            self.filter_span::<R>(&mut source)?;
            let is_clean = source.span.end() <= self.mapped.end;
            merger.push(source, is_clean);
        }
        self.position.offset = step_end;
        self.is_partial |= merger.has_skipped;
        Ok(merger.finish())
    }

    /// Returns to the start of the last step, one of whose entries was outdated.
    pub fn repeat_step(&mut self) {
        self.position = self.previous.clone();
    }

    /// Encodes the entry that ends the pass after its last step. A pass has none if a full disk has kept
    /// it from removing all superseded records.
    #[must_use]
    pub fn checkpoint(&self, stamp: Millis) -> Option<Bytes> {
        let is_complete = !self.is_partial && self.remaining().is_none();
        is_complete.then(|| CleanerCommand::Checkpoint(self.checkpoint).payload(stamp, &[]))
    }

    /// Returns the offset of the first key that a pass without a checkpoint could not map.
    #[must_use]
    pub fn resume_at(&self) -> Option<u64> {
        (self.is_partial && self.is_map_full).then_some(self.mapped.end)
    }

    fn map_step<R: ChunkRecords>(&mut self, step: &Step, step_end: u64) -> Result<(), StepError> {
        for source in &step.spans {
            for loaded in &source.chunks {
                if let Some(end) = self.map_chunk::<R>(loaded, &source.visible)? {
                    self.checkpoint.first_dirty = Some(self.times(&loaded.chunk));
                    self.start_filtering(end);
                    return Ok(());
                }
            }
        }
        self.position.offset = step_end;
        if step_end >= self.mapped.end {
            self.start_filtering(self.mapped.end);
        }
        Ok(())
    }

    /// Adds the keys of a chunk to the map. Returns the offset at which the map ends, if it does here.
    fn map_chunk<R: ChunkRecords>(
        &mut self,
        loaded: &LoadedChunk,
        visible: &Visible,
    ) -> Result<Option<u64>, StepError> {
        let chunk = &loaded.chunk;
        if chunk.end() <= self.position.offset {
            return Ok(None);
        }
        let start = chunk.first.0.max(self.position.offset);
        if start >= self.mapped.end || self.policy.cleanable_ms(self.times(chunk)) > self.now {
            return Ok(Some(start.min(self.mapped.end)));
        }
        let records = R::decode(chunk.content, &loaded.bytes).ok_or(malformed(chunk))?;
        if let TransactionRole::Marker(_) = records.role() {
            self.checkpoint.has_deletions = true;
            return Ok(None);
        }
        let mut unmapped = None;
        let visited = records.for_each(&mut |record| {
            let offset = chunk.first.0 + u64::from(record.offset_delta);
            // An aborted record is absent, and must not supersede another one.
            if unmapped.is_some() || offset < start || visible.is_absent(offset) {
                return;
            }
            match record.key {
                Some(key) if !self.keys.insert(key, offset) => unmapped = Some(offset),
                _ => self.checkpoint.has_deletions |= record.is_tombstone,
            }
        });
        visited.ok_or(malformed(chunk))?;
        self.is_map_full = unmapped.is_some();
        Ok(unmapped)
    }

    fn start_filtering(&mut self, end: u64) {
        self.phase = Phase::Filtering;
        self.mapped.end = end;
        self.checkpoint.clean_until = end;
        let has_work = !self.mapped.is_empty() || self.has_expired_tombstones;
        self.position.offset = if has_work { 0 } else { end };
    }

    fn filter_span<R: ChunkRecords>(&mut self, source: &mut SourceSpan) -> Result<(), StepError> {
        for loaded in std::mem::take(&mut source.chunks) {
            if loaded.chunk.first.0 >= self.mapped.end {
                source.chunks.push(loaded);
            } else if let Some(survivors) = self.filter_chunk::<R>(loaded, source)? {
                source.chunks.push(survivors);
            }
        }
        Ok(())
    }

    /// Returns the chunk with its surviving records, or `None` if it has none.
    fn filter_chunk<R: ChunkRecords>(
        &mut self,
        loaded: LoadedChunk,
        source: &mut SourceSpan,
    ) -> Result<Option<LoadedChunk>, StepError> {
        let chunk = loaded.chunk;
        let records = R::decode(chunk.content, &loaded.bytes).ok_or(malformed(&chunk))?;
        if let TransactionRole::Marker(producer) = records.role() {
            let has_records = self.position.surviving_transactions.remove(&producer);
            if has_records || !self.is_expired(&chunk, chunk.first.0) {
                return Ok(Some(loaded));
            }
            source.remove(chunk.first.0..chunk.end());
            return Ok(None);
        }
        let mut survivors = Vec::new();
        let mut is_changed = false;
        let visited = records.for_each(&mut |record| {
            let offset = chunk.first.0 + u64::from(record.offset_delta);
            let is_absent = source.visible.is_absent(offset);
            if !is_absent && self.survives(&chunk, record, offset) {
                survivors.push(record.offset_delta);
                return;
            }
            is_changed = true;
            source.removed_messages += u64::from(!is_absent);
            source.remove(offset..offset + 1);
        });
        visited.ok_or(malformed(&chunk))?;
        if survivors.is_empty() {
            return Ok(None);
        }
        if let TransactionRole::Records(producer) = records.role() {
            self.position.surviving_transactions.insert(producer);
        }
        if !is_changed {
            return Ok(Some(loaded));
        }
        let (info, bytes) = records.retain(&survivors).ok_or(malformed(&chunk))?;
        let len = u32::try_from(bytes.len()).map_err(|_| malformed(&chunk))?;
        let chunk = Chunk { content: Content::Batch { info, len }, ..chunk };
        Ok(Some(LoadedChunk { chunk, bytes }))
    }

    fn survives(&self, chunk: &Chunk, record: RecordKey<'_>, offset: u64) -> bool {
        let is_last = self.last_segment.is_some_and(|segment| offset + 1 == segment.end);
        if is_last || offset >= self.mapped.end {
            return true;
        }
        // As in Kafka, the records without a key that precede a change of the policy are removed.
        let Some(key) = record.key else { return false };
        let is_expired = record.is_tombstone && self.is_expired(chunk, offset);
        !is_expired && !self.keys.is_superseded(key, offset)
    }

    /// Returns true if a tombstone or marker at this offset may be removed. One in the last segment stays
    /// until the pass that follows a later write.
    fn is_expired(&self, chunk: &Chunk, offset: u64) -> bool {
        offset < self.checkpoint.expired_until
            && !self.last_segment.is_some_and(|segment| segment.contains(chunk))
    }

    fn times(&self, chunk: &Chunk) -> RecordTimes {
        let to_cluster_time = |unix_ms: u64| unix_ms.saturating_add_signed(self.policy.skew_ms);
        let timestamp_ms = producer_timestamp(chunk).map_or(chunk.at_ms, to_cluster_time);
        RecordTimes { published_ms: chunk.at_ms, timestamp_ms }
    }
}

const fn malformed(chunk: &Chunk) -> StepError {
    StepError::Malformed { offset: chunk.first.0 }
}
