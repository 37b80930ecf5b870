//! Applies commands to a queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use consensus::Index;
use serde::{Deserialize, Serialize};

use super::capacity::EvictionIndex;
use super::correlation_index::CorrelationIndex;
use super::cyclic_send::{BlockedDeadLetters, CyclicSend};
use super::dead_letters::CondemnedMessages;
use super::length_limit::LengthCounter;
use super::outbox::Outbox;
use super::retention::{earlier, expiry};
use super::table::{Removed, Table};
use super::{BatchSequence, QueueOptions, QueuedMessage, SettleReason};
use super::{
    IDEMPOTENCY_WINDOW_MS, MoveTask, Outgoing, Queue, QueueCommand, SOURCE_WINDOW_MS, Source,
};
use super::{deferral, final_send};
use crate::bits::Bits;
use crate::config::QueueConfig;
use crate::consumers::DeliveryHistory;
use crate::dedup::{IdempotencyKey, StoredValue, retains_keys};
use crate::dispatch::{Progress, Spec, is_superseded};
use crate::extension::ExtensionCommand;
use crate::frame::{self, Decoded};
use crate::ids::{MessageId, Millis};
use crate::mutants::{self, Mutant};
use crate::skip::Skip;
use crate::sparse::{DeadBytes, Relocate};
use crate::subscription::SettleReply;
use crate::suspension::decode_retention;

/// The result for one message of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendReply {
    /// Its id, or that of the message with the same dedup id.
    pub id: MessageId,
    /// True if it was deduplicated instead of stored.
    pub duplicate: bool,
}

/// The reason why a send was rejected. None of its messages was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum SendRejection {
    /// The queue would exceed its capacity in messages.
    #[error("it holds {len} of at most {max} messages")]
    TooMany {
        /// The current number of messages.
        len: u64,
        /// The capacity.
        max: u64,
    },
    /// The queue would exceed its capacity in bytes.
    #[error("it holds {bytes} of at most {max} bytes")]
    TooBig {
        /// The current size.
        bytes: u64,
        /// The capacity.
        max: u64,
    },
    /// A priority exceeds the queue's maximum.
    #[error("priority {priority} exceeds the queue's max_priority of {max}")]
    Priority {
        /// The requested priority.
        priority: u8,
        /// The queue's maximum.
        max: u8,
    },
    /// The queue has not applied its settings yet, which its leader is about to propose, or it is
    /// about to be deleted.
    #[error("the queue is still being created")]
    Unconfigured,
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueReply {
    /// One for each message of a send.
    Sent(Vec<SendReply>),
    /// Nothing of a send was stored.
    Refused(SendRejection),
    /// One outcome for each message of a [`QueueCommand::Settle`].
    Settled(Vec<SettleReply>),
    /// The number of messages that a purge removed.
    Purged(u64),
    /// The current state of a redrive task.
    Move(MoveTask),
    /// No task was started, because this one is running.
    Moving(MoveTask),
    /// There is no such task.
    NoMove,
    /// The command succeeded and has no result.
    Done,
    /// The entry is not a command of this version; nothing was done.
    NotUnderstood,
    /// Nothing was stored: an earlier send used the same `Idempotency-Key` for other messages, so
    /// this one is not a retry of it.
    #[doc(alias = "IdempotencyMismatch")]
    OtherMessages,
    /// Nothing was stored: the queue has no room for the send's key or dedup ids until others expire.
    KeyLimit,
}

impl Queue {
    /// Applies one log entry, deterministically.
    pub fn apply(&mut self, index: Index, payload: &Bytes) -> QueueReply {
        if retains_keys(payload) {
            self.state.dedup.stop_evicting();
            self.state.results.stop_evicting();
        }
        self.requests.expire(self.state.now);
        let Some(entry) = frame::request_entry(payload) else {
            return self.apply_command(index, payload);
        };
        if let Some(reply) = self.requests.reply_to_retry(&entry, self.state.now) {
            return reply;
        }
        let reply = self.apply_command(index, payload);
        if matches!(reply, QueueReply::Purged(_) | QueueReply::Move(_) | QueueReply::Settled(_)) {
            self.requests.insert_reply(&entry, &reply, self.state.now);
        }
        reply
    }

    fn apply_command(&mut self, index: Index, payload: &Bytes) -> QueueReply {
        let Ok(Decoded { stamp, command, records }) = frame::decode(payload) else {
            return self.apply_tagged_command(index, payload);
        };
        self.state.now = self.state.now.max(stamp);
        self.new_replies.clear();
        match command {
            QueueCommand::Send { idempotency_key, messages } => {
                let location = RecordLocation { index, at: records };
                if final_send::is_final(payload, idempotency_key.as_deref()) {
                    return self.send_final(location, &messages);
                }
                if let Some(cyclic) = CyclicSend::of(payload, idempotency_key.as_deref()) {
                    return self.send(location, None, &messages, cyclic.treatment_in(self));
                }
                if let Some(batch) = BatchSequence::of(payload, idempotency_key.as_deref()) {
                    return self.send_numbered(location, batch, &messages);
                }
                let sizes = messages.iter().map(|message| message.size);
                let key = idempotency_key
                    .map(|key| IdempotencyKey::new(key, frame::digest(payload, records, sizes)));
                self.send(location, key, &messages, BlockedDeadLetters::Counted)
            }
            QueueCommand::Configure { version, config } => {
                self.configure(version, config, Arc::default())
            }
            QueueCommand::Delivered { progress } => {
                self.record_handover(&payload[records..]);
                self.record_progress(&progress)
            }
            QueueCommand::Settle { why, items } => QueueReply::Settled(self.settle(why, &items)),
            QueueCommand::Purge => self.purge(),
            QueueCommand::BeginMove(order) => self.begin_move(order),
            QueueCommand::CancelMove(id) => self.cancel_move(id),
            QueueCommand::AdvanceMove(step) => self.advance_move(step),
        }
    }

    /// Applies a relocation, a control or outbox command, an upgrade, a suspension or a skip. Their entries
    /// have a tag in place of the variant index of a [`QueueCommand`].
    #[cold]
    fn apply_tagged_command(&mut self, index: Index, payload: &[u8]) -> QueueReply {
        if let Some(relocation) = Relocate::decode(payload) {
            self.relocate(index, &relocation);
            return QueueReply::Done;
        }
        if let Some(reply) =
            self.apply_control(payload).or_else(|| self.apply_outbox_command(payload))
        {
            return reply;
        }
        let state = &mut self.state;
        if let Some(Decoded { stamp, command: ExtensionCommand::Upgrade, .. }) =
            ExtensionCommand::decode(payload)
        {
            state.now = state.now.max(stamp);
            state.masked_expiries.get_or_insert_default();
            return QueueReply::Done;
        }
        if let Some(is_suspended) = decode_retention(payload, &mut state.now) {
            self.dispatcher.set_expiry_suspended(is_suspended);
            return QueueReply::Done;
        }
        let Some(skip) = Skip::decode(payload, &mut state.now) else {
            return QueueReply::NotUnderstood;
        };
        // A restore or a forced recovery may have lost the entry that revoked the handover.
        self.handover = None;
        state.next = MessageId(skip.advance(state.next.0));
        state.tasks = MoveTask::skip_ids(std::mem::take(&mut state.tasks), |id| skip.advance(id));
        QueueReply::Done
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

    /// Stores a send, unless an earlier one has used its idempotency key.
    pub(super) fn send(
        &mut self,
        location: RecordLocation,
        key: Option<IdempotencyKey>,
        messages: &[Outgoing],
        blocked: BlockedDeadLetters,
    ) -> QueueReply {
        let now = self.state.now;
        self.expire_keys();
        if let Some(key) = &key
            && let Some(earlier) = self.state.results.get(&key.key)
        {
            return match key.retried(earlier) {
                Some(runs) => QueueReply::Sent(runs.iter().flat_map(Run::replies).collect()),
                // The client has reused the key for different messages.
                None => QueueReply::OtherMessages,
            };
        }
        let dedup = self.find_duplicates(messages);
        if (key.is_some() && self.state.results.is_full())
            || !self.has_room_for_ids(messages, &dedup)
        {
            return QueueReply::KeyLimit;
        }
        if let Err(error) = self.admit(location, messages, &dedup, blocked) {
            self.state.counters.refused += 1;
            return QueueReply::Refused(error);
        }
        let replies = self.store(location, messages, &dedup);
        self.assign_new_messages(now);
        self.enforce_length_limit();
        if let Some(key) = key {
            let until = now.saturating_add(IDEMPOTENCY_WINDOW_MS);
            self.state.results.insert(&key.key, key.with_result(runs(&replies)), until);
        }
        QueueReply::Sent(replies)
    }

    /// Stores a [final send](final_send).
    fn send_final(&mut self, location: RecordLocation, messages: &[Outgoing]) -> QueueReply {
        if self.state.version == 0 || self.is_sealed() {
            return QueueReply::Refused(SendRejection::Unconfigured);
        }
        self.expire_keys();
        let dedup = self.find_duplicates(messages);
        let replies = self.store(location, messages, &dedup);
        self.assign_new_messages(self.state.now);
        self.enforce_length_limit();
        QueueReply::Sent(replies)
    }

    fn expire_keys(&mut self) {
        let state = &mut self.state;
        state.dedup.expire(state.now);
        state.results.expire(state.now);
        state.sources.expire(state.now);
    }

    /// Returns false if a new message has a source or a dedup id, and the window for that is full.
    fn has_room_for_ids(&self, messages: &[Outgoing], dedup: &[DedupStatus]) -> bool {
        let mut new =
            messages.iter().zip(dedup).filter(|(_, dedup)| matches!(dedup, DedupStatus::New));
        new.all(|(message, _)| match message.source {
            Some(_) => !self.state.sources.is_full(),
            None => message.dedup_id.is_none() || !self.state.dedup.is_full(),
        })
    }

    /// Finds the messages that duplicate one of an earlier send or an earlier one of this send.
    fn find_duplicates(&self, messages: &[Outgoing]) -> Vec<DedupStatus> {
        let mut in_batch = BTreeMap::new();
        let dedup = messages.iter().enumerate().map(|(at, message)| {
            let Some(key) = dedup_key(message) else { return DedupStatus::New };
            if let Some(id) = self.state.dedup.get(&key) {
                return DedupStatus::InWindow(*id);
            }
            if message.source.is_some_and(|source| self.state.sources.contains(source)) {
                // The source window has no ids, and no message has this one.
                return DedupStatus::InWindow(MessageId(0));
            }
            let first = *in_batch.entry(key).or_insert(at);
            if first == at { DedupStatus::New } else { DedupStatus::InBatch(first) }
        });
        dedup.collect()
    }

    fn admit(
        &mut self,
        location: RecordLocation,
        messages: &[Outgoing],
        dedup: &[DedupStatus],
        blocked: BlockedDeadLetters,
    ) -> Result<(), SendRejection> {
        // A send accepted before the limits are known could exceed them.
        let skips_check = mutants::is(Mutant::TakenUnconfigured);
        if self.state.version == 0 && !skips_check {
            return Err(SendRejection::Unconfigured);
        }
        if self.is_sealed() {
            return Err(SendRejection::Unconfigured);
        }
        let max = self.state.config.max_priority;
        if let Some(Outgoing { priority, .. }) =
            messages.iter().find(|message| message.priority > max)
        {
            return Err(SendRejection::Priority { priority: *priority, max });
        }
        let new = messages.iter().zip(dedup).filter(|(_, dedup)| matches!(dedup, DedupStatus::New));
        let new = new.map(|(message, _)| message);
        if blocked == BlockedDeadLetters::Counted {
            self.check_blocked_length(new.clone())?;
        }
        let Err(rejection) = self.check_length(new.clone()) else {
            return self.ensure_capacity(new, blocked);
        };
        if let Some(copy) = self.overflow_copy(messages)
            && self.ensure_capacity(new, blocked).is_ok()
        {
            let stored = self.store(location, &[copy], dedup);
            self.mark_overflowed(&stored);
        }
        Err(rejection)
    }

    fn store(
        &mut self,
        location: RecordLocation,
        messages: &[Outgoing],
        dedup: &[DedupStatus],
    ) -> Vec<SendReply> {
        let mut replies: Vec<SendReply> = Vec::with_capacity(messages.len());
        let mut at = location.at;
        let first = self.state.next;
        let mut duplicate_bytes = 0;
        for (message, dedup) in messages.iter().zip(dedup) {
            let reply = match dedup {
                DedupStatus::InWindow(id) => SendReply { id: *id, duplicate: true },
                DedupStatus::InBatch(first) => SendReply { duplicate: true, ..replies[*first] },
                DedupStatus::New => {
                    let id = self.store_one(RecordLocation { at, ..location }, message);
                    SendReply { id, duplicate: false }
                }
            };
            if reply.duplicate {
                duplicate_bytes += message.size.total();
            }
            replies.push(reply);
            at += usize::try_from(message.size.total()).expect("a record fits into an entry");
        }
        if self.state.next > first {
            self.state.dead_bytes.add(location.index, first.0, duplicate_bytes);
        }
        replies
    }

    pub(super) fn store_one(&mut self, location: RecordLocation, message: &Outgoing) -> MessageId {
        let Self { state, dispatcher, eviction, length, live, new_replies, .. } = self;
        let id = state.next;
        let now = state.now;
        // The queue's delay does not apply to dead-lettered or redriven messages.
        let delay = if message.source.is_some() { 0 } else { state.config.delay_ms };
        let deferred_ms = deferral::decode(message.delay_ms);
        let delay = deferred_ms.or(message.delay_ms).unwrap_or(delay);
        let sent_ms = now.saturating_add(deferred_ms.unwrap_or(0));
        let is_deferred = sent_ms > now;
        let message_expiry = expiry(sent_ms, deferral::ttl(message.ttl_ms, is_deferred));
        let queue_expiry = expiry(sent_ms, deferral::ttl(state.config.ttl_ms, is_deferred));
        if let Some(masked) = &mut state.masked_expiries {
            masked.insert(id.0, message_expiry, queue_expiry);
        }
        let stored = QueuedMessage {
            index: location.index,
            at: u32::try_from(location.at).expect("an entry is far below 4 GiB"),
            size: message.size,
            priority: message.priority,
            sent_ms,
            due_ms: if delay == 0 { 0 } else { now.saturating_add(delay) },
            expires_ms: earlier(message_expiry, queue_expiry),
            // In a FIFO queue, the messages without a group form one group.
            group: message.group.or(state.config.fifo.then_some(0)),
            source: if message.dead_lettered { message.source } else { None },
        };
        if let Some(eviction) = eviction {
            eviction.insert(id.0, stored.priority, stored.size);
        }
        if let Some(length) = length {
            length.insert(stored.size);
        }
        state.table.push(id.0, &stored);
        live.insert(stored.index.0);
        let QueuedMessage { priority, group, due_ms: due, expires_ms: expires, .. } = stored;
        dispatcher.add(id.0, Spec { priority, group, due, expires });
        state.next = MessageId(id.0 + 1);
        state.bytes += message.size.total();
        state.counters.sent += 1;
        if let Some(correlation) = message.correlation
            && state.replies.insert(correlation, id.0)
        {
            new_replies.push(correlation);
        }
        if let Some(key) = dedup_key(message) {
            let window = match message.source {
                Some(_) => SOURCE_WINDOW_MS,
                None => state.config.dedup_window_ms,
            };
            let until = now.saturating_add(window);
            match message.source {
                Some(source) if state.dedup.is_retaining() => state.sources.insert(source, until),
                _ => state.dedup.insert(&key, id, until),
            }
        }
        id
    }

    pub(super) fn configure(
        &mut self,
        version: u64,
        config: QueueConfig,
        options: Arc<QueueOptions>,
    ) -> QueueReply {
        // Ignore stale settings from a leader whose catalog lags.
        let accepts_stale = mutants::is(Mutant::OldSettings);
        if version >= self.state.version || accepts_stale {
            self.state.version = version;
            let previous = std::mem::replace(&mut self.state.config, config);
            self.apply_ttl_to_backlog(previous.ttl_ms);
            self.dispatcher.set_weighted(options.has_weighted_priorities(&self.state.config));
            self.state.control.options = options;
            self.length = LengthCounter::of(&self.state);
            self.eviction = EvictionIndex::of(&self.state.config, &self.state.table);
        }
        QueueReply::Done
    }

    pub(super) fn record_progress(&mut self, progress: &[(u64, Progress)]) -> QueueReply {
        for (id, progress) in progress {
            // A report that the leader took before the message entered the outbox is outdated.
            if self.state.outbox.contains(*id) {
                continue;
            }
            let Some(slot) = self.state.table.get_mut(*id) else { continue };
            self.state.counters.redelivered += redeliveries(slot.attempts(), progress.attempts);
            let progress = progress.following(slot.progress());
            if Some(progress.epoch) != self.epoch {
                self.dispatcher.restore(*id, slot.spec(), &progress);
            }
            if let Some(length) = &mut self.length {
                length.report(slot, progress.held);
            }
            slot.set_progress(progress);
        }
        QueueReply::Done
    }

    pub(super) fn settle(&mut self, why: SettleReason, items: &[(u64, u32)]) -> Vec<SettleReply> {
        let mut replies = Vec::with_capacity(items.len());
        for (id, delivery) in items {
            replies.push(self.settle_one(why, MessageId(*id), *delivery));
        }
        replies
    }

    /// Removes and counts a message, unless it was delivered again after `delivery`.
    fn settle_one(&mut self, reason: SettleReason, id: MessageId, delivery: u32) -> SettleReply {
        let Some(slot) = self.state.table.get(id.0) else { return SettleReply::Unknown };
        let attempts = slot.attempts();
        if is_superseded(delivery, attempts) {
            return SettleReply::Late;
        }
        let counters = &mut self.state.counters;
        counters.redelivered += redeliveries(attempts, delivery);
        match reason {
            SettleReason::Acked => counters.acked += 1,
            SettleReason::DeadLettered => counters.dead_lettered += 1,
            SettleReason::Expired => counters.expired += 1,
            SettleReason::Discarded => counters.discarded += 1,
            SettleReason::Redriven => counters.redriven += 1,
        }
        self.remove(id);
        SettleReply::Settled
    }

    /// Removes a message from the table and all indexes.
    pub(super) fn remove(&mut self, id: MessageId) {
        let Some(Removed { slot, alone }) = self.state.table.remove(id.0) else { return };
        self.state.bytes -= slot.size.total();
        self.state.replies.remove(id.0);
        if let Some(masked) = &mut self.state.masked_expiries {
            masked.remove(id.0);
        }
        self.dispatcher.forget(id.0);
        self.consumers.history.forget(id.0);
        self.condemned.remove(id.0);
        let is_withheld = self.state.is_withheld(id.0);
        if is_withheld {
            self.state.control.overflowed.remove(&id.0);
            self.state.outbox.remove(id.0, slot.size);
        }
        if let Some(length) = &mut self.length {
            length.remove(&slot, is_withheld);
        }
        let ignores_neighbors = mutants::is(Mutant::NeighbourDropped);
        if alone || ignores_neighbors {
            self.live.remove(slot.index.0);
            self.state.dead_bytes.release(slot.index);
        } else {
            self.state.dead_bytes.add(slot.index, id.0, slot.size.total());
        }
        if let Some(eviction) = &mut self.eviction {
            eviction.remove(id.0, slot.priority, slot.size);
        }
    }

    pub(super) fn purge(&mut self) -> QueueReply {
        let removed = self.len();
        self.state.table = Table::default();
        self.state.replies = CorrelationIndex::default();
        if let Some(masked) = &mut self.state.masked_expiries {
            masked.clear();
        }
        self.live = Bits::default();
        self.state.bytes = 0;
        self.state.dead_bytes = DeadBytes::default();
        self.eviction = EvictionIndex::of(&self.state.config, &self.state.table);
        self.state.control.overflowed.clear();
        self.state.outbox = Outbox::default();
        self.length = LengthCounter::of(&self.state);
        self.condemned = CondemnedMessages::default();
        self.state.counters.purged += removed;
        self.dispatcher.clear();
        self.consumers.history = DeliveryHistory::default();
        QueueReply::Purged(removed)
    }

    /// Returns the highest stamp applied.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.state.now
    }
}

/// Run-length encoding of a send's replies, which keeps the idempotency window small.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    first: MessageId,
    count: u32,
    duplicate: bool,
}

impl StoredValue for Vec<Run> {
    fn heap_bytes(&self) -> usize {
        const RUN_BYTES: usize = 16;
        self.len() * RUN_BYTES
    }
}

impl Run {
    pub(super) fn replies(&self) -> impl Iterator<Item = SendReply> + use<> {
        let Self { first, count, duplicate } = *self;
        let ids = first.0..first.0 + u64::from(count);
        ids.map(move |id| SendReply { id: MessageId(id), duplicate })
    }
}

pub(super) fn runs(replies: &[SendReply]) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for SendReply { id, duplicate } in replies.iter().copied() {
        match runs.last_mut() {
            Some(run)
                if run.duplicate == duplicate && run.first.0 + u64::from(run.count) == id.0 =>
            {
                run.count += 1;
            }
            _ => runs.push(Run { first: id, count: 1, duplicate }),
        }
    }
    runs.shrink_to_fit();
    runs
}

#[derive(Clone, Copy)]
pub(super) struct RecordLocation {
    pub(super) index: Index,
    pub(super) at: usize,
}

enum DedupStatus {
    New,
    InWindow(MessageId),
    /// Duplicates the message at this position of the same send.
    InBatch(usize),
}

/// Counts the redeliveries after delivery number `previous`, up to `delivery`.
fn redeliveries(previous: u32, delivery: u32) -> u64 {
    let first = u32::from(!mutants::is(Mutant::FirstCountsAsAgain));
    u64::from(delivery.saturating_sub(previous.max(first)))
}

/// Returns the deduplication key. The prefixes `s` and `u` keep sources and user ids apart.
fn dedup_key(message: &Outgoing) -> Option<String> {
    match (&message.source, &message.dedup_id) {
        (Some(_), _) if mutants::is(Mutant::SourceForgotten) => None,
        (Some(Source { group, subscription, message }), _) => {
            Some(format!("s{group:x}.{subscription:x}.{message:x}"))
        }
        (None, Some(id)) => Some(format!("u{id}")),
        (None, None) => None,
    }
}
