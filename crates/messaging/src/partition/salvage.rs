//! The parts of a [salvage](crate::salvage) that change a partition's state directly.

use std::ops::Range;

use bytes::Bytes;
use consensus::Index;

use super::{
    AppendBatch, BatchOrigin, Chunk, ChunkScanner, Fenced, Key, Keyed, KeyedRecord,
    MAX_IDEMPOTENCY_KEYS, Partition, PartitionCommand, PartitionReply, Producer, Published,
    RecordSequence, Rewrite, Span, TransactionSalvage,
};
use crate::dedup::Window;
use crate::frame::{self, RecordSize};
use crate::ids::Offset;
use crate::source_window::SourceWindow;
use crate::sparse::{Details, MovedMessage, Relocate, Relocated};

impl PartitionCommand {
    /// Returns the record sizes and the producer of a publish.
    pub(crate) fn into_publish(self) -> Option<(Vec<RecordSize>, Option<Producer>)> {
        match self {
            Self::Publish { sizes, .. } => Some((sizes, None)),
            Self::PublishAs { sizes, producer } => Some((sizes, Some(producer))),
            Self::PublishKeyed { records, producer, .. } => {
                Some((records.iter().map(|record| record.size).collect(), producer))
            }
            _ => None,
        }
    }
}

/// Returns the idempotent producer of a publish or of a stored batch.
fn origin_of(payload: &[u8]) -> Option<BatchOrigin> {
    if let Some(batch) = AppendBatch::decode(payload) {
        return Some(batch.command.origin);
    }
    let (_, producer) = frame::decode::<PartitionCommand>(payload).ok()?.command.into_publish()?;
    let producer = producer?;
    let sequence = RecordSequence::of(&producer, payload);
    Some(sequence.map_or(BatchOrigin::Producer(producer), BatchOrigin::Sequence))
}

impl Partition {
    /// Applies a publish in a span of its own, which can be removed without affecting others.
    pub(crate) fn apply_apart(&mut self, index: Index, payload: &Bytes) {
        self.state.spans.close();
        self.apply(index, payload);
        self.state.spans.close();
    }

    /// Keeps the next entry out of every span.
    pub(crate) fn close_span(&mut self) {
        self.state.spans.close();
    }

    /// Applies an entry even if the previous request of its producer is lost.
    pub(crate) fn apply_after_loss(&mut self, index: Index, payload: &Bytes) {
        let mut reply = self.apply(index, payload);
        // The entry that converted the partition may be among the lost ones.
        if reply == PartitionReply::NotUnderstood
            && frame::decode::<PartitionCommand>(payload).is_ok()
        {
            self.convert_to_spans();
            reply = self.apply(index, payload);
        }
        if let PartitionReply::Fenced(fenced @ Fenced::Gap { .. }) = reply
            && fenced != Fenced::TRANSACTION_STATE
            && let Some(origin) = origin_of(payload)
        {
            // An empty result stands in for the lost request, so that the entry comes next.
            let nothing = Published { first: self.next(), count: 0 };
            let now = self.state.now;
            match origin {
                BatchOrigin::Sequence(sequence) | BatchOrigin::Transactional(sequence) => {
                    self.state.producers.record_records(sequence, nothing, now);
                }
                BatchOrigin::Producer(producer) => {
                    let previous = Producer { seq: producer.seq - 1, ..producer };
                    self.state.producers.record(&previous, nothing, now);
                }
                _ => return,
            }
            self.apply(index, payload);
        }
    }

    /// Appends the messages of a relocation or a rewrite as new ones, if the entries that held them are
    /// gone.
    pub(crate) fn adopt_copy(
        &mut self,
        index: Index,
        payload: &[u8],
        is_gone: &dyn Fn(Index) -> bool,
        transactions: &mut TransactionSalvage,
    ) {
        if let Some(entry) = Rewrite::decode(payload)
            && is_gone(entry.command.sources.first_index)
            && let Some(span) = entry.command.span(index)
        {
            self.convert_to_spans();
            self.state.now = self.state.now.max(span.last_ms);
            let first = self.log_end();
            self.state.spans.append_rewritten(span, &entry.command.absent);
            transactions.adopt(self, &entry, payload, first);
        }
        let Some(entry) = Relocate::decode(payload) else { return };
        match &entry.command.messages {
            Relocated::Span(span) if is_gone(span.from) && self.keyed.is_none() => {
                self.state.now = self.state.now.max(span.last_ms());
                self.state.spans.append_relocated(span, index);
            }
            Relocated::Span(_) => (),
            Relocated::Single { messages, .. } => {
                self.adopt_keyed_messages(index, messages, entry.records, is_gone);
            }
        }
    }

    /// Appends relocated messages of a keyed index, whose records start at byte `at`. They keep the
    /// distances between their offsets, on which a converted span relies.
    fn adopt_keyed_messages(
        &mut self,
        index: Index,
        messages: &[MovedMessage],
        mut at: usize,
        is_gone: &dyn Fn(Index) -> bool,
    ) {
        let first = self.log_end();
        let mut first_id = None;
        let mut converted = Keyed::default();
        for message in messages {
            if is_gone(message.from)
                && let Details::Keyed { at_ms, key } = message.details
            {
                let now = self.state.now.max(at_ms);
                self.state.now = now;
                let keyed =
                    if self.accepts_keyed() { self.make_compacted() } else { &mut converted };
                keyed.skip_to(Offset(first.0 + message.id - *first_id.get_or_insert(message.id)));
                keyed.append(index, at, &[KeyedRecord { key: Key(key), size: message.size }], now);
            }
            at += message.size.total() as usize;
        }
        if !converted.is_empty() {
            self.convert_to_spans();
            self.state.spans.adopt_keyed(&converted);
        }
    }

    /// Removes the messages of lost entries, and returns their offsets.
    pub(crate) fn remove_lost(
        &mut self,
        is_lost: &dyn Fn(Index) -> bool,
        read: &dyn Fn(Index) -> Bytes,
    ) -> Vec<Range<u64>> {
        let mut lost = Vec::new();
        if let Some(keyed) = self.keyed.as_deref_mut() {
            let unreadable = keyed.from(Offset(0)).filter(|(_, record)| is_lost(record.index));
            let offsets: Vec<u64> = unreadable.map(|(offset, _)| offset.0).collect();
            for offset in offsets {
                keyed.remove(offset);
                lost.push(offset..offset + 1);
            }
        }
        self.state.spans.split_each(|span| {
            let (parts, between) = split(span, is_lost, read);
            if let Some(offsets) = between {
                lost.push(offsets);
            }
            parts
        });
        self.find_lost_markers();
        for subscription in self.state.subscriptions.values_mut() {
            for offset in subscription.remove_redriven(is_lost) {
                lost.push(offset.0..offset.0 + 1);
            }
        }
        if !lost.is_empty() {
            self.has_skipped = true;
            // A client must be able to publish a lost message again.
            self.state.results = Window::new(MAX_IDEMPOTENCY_KEYS);
            self.sources = SourceWindow::default();
        }
        lost
    }
}

/// Returns the parts of `span` before its first and after its last lost entry, and the offsets
/// between them. Offsets are counted from either end, so they are unknown between two lost entries.
fn split(
    span: Span,
    is_lost: &dyn Fn(Index) -> bool,
    read: &dyn Fn(Index) -> Bytes,
) -> (Vec<Span>, Option<Range<u64>>) {
    let all = span.first_index.0..span.last_index.0 + 1;
    let mut lost = all.clone().filter(|index| is_lost(Index(*index)));
    let Some(first_lost) = lost.next() else { return (vec![span], None) };
    let last_lost = lost.next_back().unwrap_or(first_lost);
    let measure = |indexes: Range<u64>| {
        let mut part = Span { count: 0, bytes: 0, entries: 0, ..span };
        for index in indexes.map(Index).filter(|index| !is_lost(*index)) {
            let mut chunks = Vec::new();
            if ChunkScanner::new(&span).scan(&read(index), &mut chunks).is_err()
                || chunks.is_empty()
            {
                continue;
            }
            if part.entries == 0 {
                part.first_index = index;
            }
            part.last_index = index;
            part.entries += 1;
            part.count += chunks.iter().map(Chunk::count).sum::<u64>();
            part.bytes += chunks.iter().map(Chunk::stored_bytes).sum::<u64>();
        }
        part
    };
    // The lost entries held no messages.
    if measure(all.clone()).count == span.count {
        return (vec![span], None);
    }
    let before = measure(all.start..first_lost);
    let mut after = measure(last_lost + 1..all.end);
    after.first = Offset(span.end() - after.count);
    let parts = [before, after].into_iter().filter(|part| part.count > 0).collect();
    (parts, Some(before.end()..after.first.0))
}
