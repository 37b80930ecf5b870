//! Applies commands to a partition.
//!
//! An entry passes three steps. [`Partition::apply`] accounts for the log space that it pins,
//! `apply_once` recognizes a retry by its request ID, and `apply_command` decodes and executes it.
//!
//! **Invariant:** every publish within a span was appended, because a reader finds a message by
//! counting the records of the span's entries. A duplicate or fenced publish therefore closes the
//! open span.

use bytes::Bytes;
use consensus::Index;
use serde::{Deserialize, Serialize};

use super::batch::LogCommand;
use super::producers::{Fenced, Producer, SequenceCheck};
use super::transactions;
use super::{
    AppendBatch, CleanerCommand, DedupBatch, Keyed, KeyedRecord, Offsets, Partition,
    PartitionCommand, RecordSequence, RetentionRules, State, Times,
};
use crate::config::{Retention, SubscriptionConfig};
use crate::dedup::{self, IdempotencyKey, StoredValue};
use crate::extension::ExtensionCommand;
use crate::frame::{self, Decoded, RecordSize};
use crate::ids::{Millis, Name, Offset, SubscriptionId};
use crate::mutants::{self, Mutant};
use crate::offset_index::keyed::Removal;
use crate::offset_index::spans::{self, Entry, SpanLimits};
use crate::sparse::Relocate;
use crate::subscription::{Position, SettleReply, Subscription};

/// The messages that a publish appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// Offset of the first message.
    pub first: Offset,
    /// The number of messages.
    pub count: u64,
}

impl StoredValue for Published {}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionReply {
    /// The result of a publish, or the original result for a retry.
    Published(Published),
    /// The command succeeded and has no result.
    Done,
    /// One outcome for each message of a [`PartitionCommand::Settle`].
    Settled(Vec<SettleReply>),
    /// The position after a seek.
    Sought(Offset),
    /// There is no such subscription.
    NoSubscription,
    /// The entry is not a command of this version; nothing was done.
    NotUnderstood,
    /// The publish of an idempotent producer is a duplicate.
    Repeated {
        /// The original result, if it is among the producer's most recent ones.
        result: Option<Published>,
        /// The producer's highest accepted sequence number.
        highest: u64,
    },
    /// The publish of an idempotent producer was rejected.
    Fenced(Fenced),
    /// Nothing was appended: the partition would exceed [`MAX_KEYS`](super::keyed::MAX_KEYS).
    TooManyKeys,
    /// Nothing was appended: an earlier publish used the same `Idempotency-Key` for other messages,
    /// so this one is not a retry of it.
    #[doc(alias = "IdempotencyMismatch")]
    OtherMessages,
    /// Nothing was appended: the partition has no room for the publish's key until others expire.
    KeyLimit,
}

/// The messages of one publish.
#[derive(Clone, Copy, Debug)]
pub(super) enum Batch<'a> {
    /// Records for a regular partition.
    Plain(&'a [RecordSize]),
    /// Records for a compacted partition.
    Keyed {
        records: &'a [KeyedRecord],
        /// The byte offset of the first record in the log entry.
        records_at: usize,
    },
    /// A stored batch.
    Stored { command: &'a AppendBatch, stored_bytes: u64 },
}

impl Batch<'_> {
    pub(super) const fn count(self) -> u64 {
        match self {
            Self::Plain(sizes) => sizes.len() as u64,
            Self::Keyed { records, .. } => records.len() as u64,
            Self::Stored { command, .. } => command.info.count as u64,
        }
    }
}

impl Partition {
    /// Applies one log entry, deterministically.
    pub fn apply(&mut self, index: Index, payload: &Bytes) -> PartitionReply {
        self.sole_changed_subscription = None;
        if dedup::retains_keys(payload) {
            self.state.results.stop_evicting();
        }
        let next_before = self.state.spans.next();
        let reply = self.apply_once(index, payload);
        // The log retains the entries between two publishes, although they hold no message.
        if self.state.spans.next() == next_before {
            self.state.spans.count_other_entry(payload.len());
        }
        reply
    }

    /// Applies an entry, unless it is the retry of one with the same request ID.
    fn apply_once(&mut self, index: Index, payload: &Bytes) -> PartitionReply {
        self.requests.expire(self.state.now);
        let Some(entry) = frame::request_entry(payload) else {
            return self.apply_command(index, payload);
        };
        if let Some(reply) = self.requests.reply_to_retry(&entry, self.state.now) {
            // The command is not applied, so no span may cover it.
            self.state.spans.close();
            return reply;
        }
        let reply = self.apply_command(index, payload);
        if matches!(reply, PartitionReply::Published(_) | PartitionReply::Sought(_)) {
            self.requests.insert_reply(&entry, &reply, self.state.now);
        }
        reply
    }

    fn apply_command(&mut self, index: Index, payload: &Bytes) -> PartitionReply {
        let Ok(Decoded { stamp, command, records: records_at }) = frame::decode(payload) else {
            return self.apply_tagged_command(index, payload);
        };
        self.state.now = self.state.now.max(stamp);
        match command {
            PartitionCommand::Publish { idempotency_key, sizes } => {
                let key = idempotency_key.map(|key| {
                    let digest = frame::digest(payload, records_at, sizes.iter().copied());
                    IdempotencyKey::new(key, digest)
                });
                self.publish(index, key, Batch::Plain(&sizes))
            }
            PartitionCommand::PublishAs { producer, sizes } => {
                self.publish_as(index, payload, &producer, Batch::Plain(&sizes))
            }
            PartitionCommand::PublishKeyed { idempotency_key, producer, records } => {
                let batch = Batch::Keyed { records: &records, records_at };
                if let Some(producer) = producer {
                    return self.publish_as(index, payload, &producer, batch);
                }
                let key = idempotency_key.map(|key| {
                    let sizes = records.iter().map(|record| record.size);
                    IdempotencyKey::new(key, frame::digest(payload, records_at, sizes))
                });
                self.publish(index, key, batch)
            }
            PartitionCommand::Configure { version, retention } => {
                self.configure(version, retention)
            }
            PartitionCommand::Trim => {
                self.trim();
                PartitionReply::Done
            }
            PartitionCommand::PutSubscription { id, name, version, config, start } => {
                self.put_subscription(id, name, version, config, start)
            }
            PartitionCommand::DeleteSubscription { id } => {
                match self.state.subscriptions.remove(&id) {
                    Some(_) => PartitionReply::Done,
                    None => PartitionReply::NoSubscription,
                }
            }
            PartitionCommand::Delivered { id, delivered } => {
                self.sole_changed_subscription = Some(id);
                let epoch = self.epoch;
                self.with_subscription(id, |subscription, offsets| {
                    subscription.apply_delivered(&delivered, epoch, offsets);
                    PartitionReply::Done
                })
            }
            PartitionCommand::Settle { id, settle } => {
                self.sole_changed_subscription = Some(id);
                self.with_subscription(id, |subscription, offsets| {
                    PartitionReply::Settled(subscription.apply_settle(&settle, offsets))
                })
            }
            PartitionCommand::Seek { id, to } => self.seek(id, to),
        }
    }

    /// Applies a stored batch, a relocation, an extension command, a suspension or a skip.
    ///
    /// These cannot be variants of [`PartitionCommand`], which is a released enum. Their entries
    /// have a tag in place of the variant index, so at most one decoder accepts an entry.
    #[inline(never)]
    fn apply_tagged_command(&mut self, index: Index, payload: &[u8]) -> PartitionReply {
        if let Some(entry) = LogCommand::decode(payload) {
            let stored_bytes = payload.len() - entry.records;
            return self.apply_log_command(index, entry, stored_bytes);
        }
        if let Some(entry) = CleanerCommand::decode(payload) {
            return self.apply_cleaner_command(index, &entry);
        }
        if let Some(entry) = transactions::decode_open(payload) {
            return self.open_transaction(entry.command, entry.stamp);
        }
        if let Some(relocation) = Relocate::decode(payload) {
            self.relocate(index, &relocation);
            return PartitionReply::Done;
        }
        if let Some(entry) = ExtensionCommand::decode(payload) {
            return self.apply_extension(index, entry);
        }
        self.apply_suspension(payload).unwrap_or_else(|| self.skip_ids(payload))
    }

    /// Moves a subscription to `position`, and counts the unsettled messages that it skips.
    fn seek(&mut self, id: SubscriptionId, position: Position) -> PartitionReply {
        // The snapshot of a partition that is not upgraded has no field for these counters.
        let counts_drops = self.is_upgraded();
        self.with_subscription(id, |subscription, offsets| {
            let target = resolve(position, offsets);
            if counts_drops {
                let skipped =
                    subscription.unsettled_in(0..target, |from, to| offsets.count(from, to));
                subscription.extension.drops.seek += skipped;
            }
            subscription.seek(target);
            PartitionReply::Sought(Offset(target))
        })
    }

    /// Returns true if a request with another [digest](crate::dedup::payload_with_digest) holds this
    /// idempotency key at `now`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_key_reused(&self, key: &str, request_digest: u64, now: Millis) -> bool {
        self.state.results.is_reused(key, request_digest, now)
    }

    /// Returns true if a publish has stored this idempotency key, and it has not expired at `now`.
    #[must_use]
    pub fn has_key(&self, key: &str, now: Millis) -> bool {
        self.state.results.current(key, now).is_some()
    }

    /// Appends a batch, unless an earlier publish has used its idempotency key.
    pub(super) fn publish(
        &mut self,
        index: Index,
        key: Option<IdempotencyKey>,
        batch: Batch<'_>,
    ) -> PartitionReply {
        self.state.results.expire(self.state.now);
        self.sources.expire(self.state.now);
        if let Some(key) = &key
            && let Some(identity) = DedupBatch::decode(&key.key)
        {
            return self.publish_with_ids(index, key, &identity, batch);
        }
        if let Some(reply) = key.as_ref().and_then(|key| self.reply_to_retry(key)) {
            // The entry has records that were not appended, so no span may cover it.
            if !mutants::is(Mutant::RepeatInSpan) {
                self.state.spans.close();
            }
            return reply;
        }
        if key.as_ref().is_some_and(|key| !self.has_room_for(key)) {
            self.state.spans.close();
            return PartitionReply::KeyLimit;
        }
        let published = match self.append(index, batch) {
            Ok(published) => published,
            Err(rejection) => return rejection,
        };
        if let Some(key) = key {
            self.record_key(&key, published);
        }
        self.trim();
        PartitionReply::Published(published)
    }

    /// Appends the batch of an idempotent producer, if it has the expected sequence number.
    fn publish_as(
        &mut self,
        index: Index,
        payload: &[u8],
        producer: &Producer,
        batch: Batch<'_>,
    ) -> PartitionReply {
        match RecordSequence::of(producer, payload) {
            Some(sequence) => self.publish_sequence(index, sequence, batch),
            None => self.publish_request(index, producer, batch),
        }
    }

    /// Like [`Self::publish_as`], for a producer that numbers its requests.
    pub(super) fn publish_request(
        &mut self,
        index: Index,
        producer: &Producer,
        batch: Batch<'_>,
    ) -> PartitionReply {
        let check = self.state.producers.check(producer, self.state.now);
        let published = match self.append_checked(index, check, batch) {
            Ok(published) => published,
            Err(rejection) => return rejection,
        };
        self.state.producers.record(producer, published, self.state.now);
        self.trim();
        PartitionReply::Published(published)
    }

    /// Like [`Self::publish_as`], for a Kafka producer, which numbers its records.
    pub(super) fn publish_sequence(
        &mut self,
        index: Index,
        sequence: RecordSequence,
        batch: Batch<'_>,
    ) -> PartitionReply {
        let check = self.state.producers.check_records(sequence, batch.count());
        let published = match self.append_checked(index, check, batch) {
            Ok(published) => published,
            Err(rejection) => return rejection,
        };
        self.state.producers.record_records(sequence, published, self.state.now);
        self.trim();
        PartitionReply::Published(published)
    }

    /// Appends a batch if it has passed the check of its sequence number.
    pub(super) fn append_checked(
        &mut self,
        index: Index,
        check: SequenceCheck,
        batch: Batch<'_>,
    ) -> Result<Published, PartitionReply> {
        let rejection = match check {
            SequenceCheck::Append => return self.append(index, batch),
            SequenceCheck::Duplicate { result, highest } => {
                PartitionReply::Repeated { result, highest }
            }
            SequenceCheck::Fenced(fenced) => PartitionReply::Fenced(fenced),
        };
        // The entry has records that were not appended, so no span may cover it.
        self.state.spans.close();
        Err(rejection)
    }

    /// Appends a batch. One of the wrong kind is rejected until the partition is converted to spans.
    pub(super) fn append(
        &mut self,
        index: Index,
        batch: Batch<'_>,
    ) -> Result<Published, PartitionReply> {
        match batch {
            Batch::Plain(sizes) if self.keyed.is_none() => Ok(self.append_plain(index, sizes)),
            Batch::Keyed { records, .. } if self.is_converted() => {
                let sizes: Vec<_> = records.iter().map(|record| record.size).collect();
                Ok(self.append_plain(index, &sizes))
            }
            Batch::Keyed { records, records_at } if self.accepts_keyed() => {
                self.append_keyed(index, records, records_at)
            }
            Batch::Stored { command, stored_bytes } => {
                self.append_batch(index, command, stored_bytes)
            }
            Batch::Plain(_) | Batch::Keyed { .. } => {
                // The entry has records that were not appended, so no span may cover it.
                self.state.spans.close();
                Err(PartitionReply::NotUnderstood)
            }
        }
    }

    /// Appends to a regular partition.
    fn append_plain(&mut self, index: Index, sizes: &[RecordSize]) -> Published {
        let bytes = sizes.iter().map(|size| size.total()).sum();
        self.append_to_spans(index, sizes.len() as u64, bytes, Times::published(self.state.now))
    }

    /// Appends the `count` messages of the entry `index` to the spans and to the time index.
    pub(super) fn append_to_spans(
        &mut self,
        index: Index,
        count: u64,
        bytes: u64,
        times: Times,
    ) -> Published {
        // All replicas must form the same spans, and older releases do not have this rule.
        if (self.is_upgraded() || self.log.is_some())
            && let Some(max_bytes) = self.state.retention.bytes
        {
            self.state.spans.close_before_exceeding(bytes, max_bytes);
        }
        let State { spans, retention, now, .. } = &mut self.state;
        let limits = span_limits(*retention);
        // The new messages would delay the expiry of the span's older ones.
        if let Some(log) = &self.log
            && log.follows_kafka_rules
            && log.times.is_newer_than_last(times, limits.age_ms)
        {
            spans.close();
        }
        let first = spans.append(Entry { index, count, bytes, now: *now }, limits);
        if let Some(log) = &mut self.log {
            log.times.append(first.0..first.0 + count, times, spans);
        }
        Published { first, count }
    }

    /// Appends to a compacted partition. The records start at byte `records_at` of the entry.
    fn append_keyed(
        &mut self,
        index: Index,
        records: &[KeyedRecord],
        records_at: usize,
    ) -> Result<Published, PartitionReply> {
        let now = self.state.now;
        let keyed = self.make_compacted();
        if !keyed.is_within_key_limit(records) {
            return Err(PartitionReply::TooManyKeys);
        }
        let first = keyed.append(index, records_at, records, now);
        Ok(Published { first, count: records.len() as u64 })
    }

    /// Returns the index of a compacted partition, which its first message creates.
    pub(super) fn make_compacted(&mut self) -> &mut Keyed {
        let first = self.state.spans.next();
        self.keyed.get_or_insert_with(|| {
            let mut keyed = Box::<Keyed>::default();
            keyed.skip_to(first);
            keyed
        })
    }

    /// Returns true if the partition is compacted, or can still become so.
    pub(super) fn accepts_keyed(&self) -> bool {
        let spans = &self.state.spans;
        let is_unused = spans.next() == Offset(0) || (self.has_skipped && spans.is_empty());
        is_unused && !self.is_converted()
    }

    fn configure(&mut self, version: u64, retention: Retention) -> PartitionReply {
        // Ignore stale settings from a leader whose catalog lags.
        if version < self.state.version {
            return PartitionReply::Done;
        }
        self.state.version = version;
        if self.state.retention != retention {
            self.state.retention = retention;
            self.state.spans.close();
        }
        self.trim();
        PartitionReply::Done
    }

    fn put_subscription(
        &mut self,
        id: SubscriptionId,
        name: Name,
        version: u64,
        config: SubscriptionConfig,
        start: Position,
    ) -> PartitionReply {
        let start = resolve(start, self.offsets());
        match self.state.subscriptions.get_mut(&id) {
            Some(subscription) => subscription.configure(version, config),
            None => {
                let subscription = Subscription::new(name, version, config, start);
                self.state.subscriptions.insert(id, subscription);
            }
        }
        PartitionReply::Done
    }

    /// Applies retention and compaction. Each subscription counts the removed messages that it had
    /// not settled, and then treats them as settled.
    pub(super) fn trim(&mut self) {
        if self.keyed.is_some() {
            self.trim_keyed();
        } else if !self.is_retention_suspended {
            self.trim_spans();
        }
    }

    /// Removes single messages from a compacted partition.
    fn trim_keyed(&mut self) {
        let counts_drops = self.is_upgraded();
        let State { retention, now, spans, subscriptions, .. } = &mut self.state;
        let Some(keyed) = &mut self.keyed else { return };
        let removed = if self.is_retention_suspended {
            // Only the limit on superseded messages applies, which bounds the memory.
            keyed.take_due(0, Retention::default())
        } else {
            keyed.take_due(*now, *retention)
        };
        if let Some(log) = &mut self.log
            && let Some((last, _)) =
                removed.iter().rfind(|(_, reason)| *reason == Removal::Retention)
        {
            log.raise_start(last + 1);
        }
        let offsets = Offsets::new(spans, Some(keyed));
        for subscription in subscriptions.values_mut() {
            // Counted first, because dropping one message also settles the gap around it.
            if counts_drops {
                count_removals(subscription, &removed);
            }
            for (offset, _) in &removed {
                subscription.drop_one(*offset, offsets);
            }
        }
    }

    /// Removes whole spans from the start of a regular partition.
    fn trim_spans(&mut self) {
        let removable_end = self.removable_end();
        let counts_drops = self.is_upgraded();
        let State { retention, now, spans, subscriptions, .. } = &mut self.state;
        let rules = RetentionRules::new(*retention, self.log.as_deref());
        let surplus = if mutants::is(Mutant::TrimsTooMuch) { 40 } else { 0 };
        let earliest = spans.earliest();
        let count_before = spans.len();
        spans.trim(|span, total_bytes| {
            if span.end() > removable_end {
                return false;
            }
            let is_expired = rules.expiry_ms(span).is_some_and(|expiry_ms| *now >= expiry_ms);
            let later_bytes = total_bytes.saturating_sub(span.bytes);
            is_expired || rules.exceeds_size(total_bytes + surplus, later_bytes)
        });
        if let Some(log) = &mut self.log
            && spans.len() < count_before
        {
            log.raise_start(spans.at(Offset(0)).map_or(spans.next(), |oldest| oldest.first).0);
        }
        let offsets = Offsets::new(spans, None);
        let removed = earliest.0..offsets.earliest;
        for subscription in subscriptions.values_mut() {
            if counts_drops {
                subscription.extension.drops.retention +=
                    subscription.unsettled_in(removed.clone(), |from, to| offsets.count(from, to));
            }
            subscription.drop_below(offsets);
        }
        if !removed.is_empty() {
            spans.release_absent();
        }
    }

    /// Runs `operation` on a subscription, or replies that it does not exist.
    fn with_subscription(
        &mut self,
        id: SubscriptionId,
        operation: impl FnOnce(&mut Subscription, Offsets<'_>) -> PartitionReply,
    ) -> PartitionReply {
        let State { subscriptions, spans, .. } = &mut self.state;
        match subscriptions.get_mut(&id) {
            Some(subscription) => {
                operation(subscription, Offsets::new(spans, self.keyed.as_deref()))
            }
            None => PartitionReply::NoSubscription,
        }
    }
}

/// Counts the messages that left a compacted partition before `subscription` settled them.
fn count_removals(subscription: &mut Subscription, removed: &[(u64, Removal)]) {
    for (offset, reason) in removed {
        if !subscription.is_settled(*offset) {
            let drops = &mut subscription.extension.drops;
            match reason {
                Removal::Compaction => drops.compaction += 1,
                Removal::Retention => drops.retention += 1,
            }
        }
    }
}

/// Resolves a position to the offset of a retained message, or to the end offset.
fn resolve(position: Position, offsets: Offsets<'_>) -> u64 {
    // An offset may name a message that an open transaction holds back, but `latest` must not skip one.
    let end = if position == Position::Latest { offsets.next } else { offsets.log_end };
    offsets.at_or_after(position.resolve(offsets.earliest, end))
}

/// Limits a span to 1/8 of the retention limits, so that retention stays precise when they are
/// small.
pub(super) fn span_limits(retention: Retention) -> SpanLimits {
    SpanLimits {
        bytes: retention.bytes.map_or(spans::MAX_BYTES, |bytes| bytes / 8),
        age_ms: retention.age_ms.map_or(u64::MAX, |age| age / 8),
    }
}
