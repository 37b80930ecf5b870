//! A partition with its log, a simple batch format, and a driver for the cleaner.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use consensus::Index;
use messaging::cleaner::{
    self, ChunkRecords, Pass, PassOptions, Policy, RecordKey, Rewritten, Step, StepError,
    TransactionRole,
};
use messaging::extension::{ExtensionCommand, Purge};
use messaging::frame::{self, Envelope, Records};
use messaging::ids::{Millis, Offset};
use messaging::partition::{
    AppendBatch, BatchInfo, BatchOrigin, Chunk, Content, Key, KeyedRecord, Partition,
    PartitionCommand, PartitionReply, Span, TransactionOutcome,
};
use messaging::relocation::{Candidates, DiskSpace, MessageStore};
use serde::{Deserialize, Serialize};

/// A message. An empty value is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Message {
    pub(super) key: Option<u32>,
    pub(super) value: String,
}

pub(super) fn message(key: u32, value: &str) -> Message {
    Message { key: Some(key), value: value.to_owned() }
}

/// The stored form of a batch.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TestBatch {
    pub(super) count: u32,
    pub(super) timestamp: i64,
    /// The producer of a transaction.
    pub(super) producer: Option<i64>,
    pub(super) marker: Option<TransactionOutcome>,
    /// By offset delta.
    pub(super) records: BTreeMap<u32, Message>,
}

impl TestBatch {
    pub(super) fn new(messages: &[Message], timestamp: Millis) -> Self {
        Self {
            count: messages.len() as u32,
            timestamp: timestamp.cast_signed(),
            records: (0..).zip(messages.iter().cloned()).collect(),
            ..Self::default()
        }
    }

    pub(super) fn encode(&self) -> (BatchInfo, Bytes) {
        let bytes = postcard::to_stdvec(self).unwrap();
        (BatchInfo::kafka(self.count, self.timestamp, bytes.len() as u32), bytes.into())
    }
}

impl ChunkRecords for TestBatch {
    fn decode(content: Content, bytes: &Bytes) -> Option<Self> {
        let Content::Record(size) = content else { return postcard::from_bytes(bytes).ok() };
        let record = frame::record(bytes, 0, size)?;
        let key = record.envelope.key.map(|key| key.parse().unwrap());
        let value = String::from_utf8(record.body.to_vec()).ok()?;
        Some(Self::new(&[Message { key, value }], 0))
    }

    fn role(&self) -> TransactionRole {
        match self.producer {
            Some(producer) if self.marker.is_some() => TransactionRole::Marker(producer),
            Some(producer) => TransactionRole::Records(producer),
            None => TransactionRole::None,
        }
    }

    fn for_each(&self, visit: &mut dyn FnMut(RecordKey<'_>)) -> Option<()> {
        for (offset_delta, message) in &self.records {
            let key = message.key.map(u32::to_le_bytes);
            let key = key.as_ref().map(|key| &key[..]);
            visit(RecordKey::new(*offset_delta, key, message.value.is_empty()));
        }
        Some(())
    }

    fn retain(&self, offset_deltas: &[u32]) -> Option<(BatchInfo, Bytes)> {
        let mut retained = self.clone();
        retained.records.retain(|offset_delta, _| offset_deltas.contains(offset_delta));
        Some(retained.encode())
    }
}

/// A fetch whose batches are not read yet.
pub(super) struct FetchPlan {
    pub(super) offsets: Range<u64>,
    /// The producer and the first offset of each aborted transaction.
    aborted: Vec<(u64, u64)>,
}

/// A leader and a follower that apply the same log.
#[derive(Default)]
pub(super) struct Host {
    pub(super) partition: Partition,
    /// It restarts from a snapshot whenever the log is compacted.
    follower: Partition,
    pub(super) log: BTreeMap<Index, Bytes>,
    pub(super) last: Index,
    pub(super) now: Millis,
    pub(super) policy: Policy,
}

impl Host {
    pub(super) fn converted() -> Self {
        let mut host = Self::default();
        host.convert();
        host
    }

    pub(super) fn apply(&mut self, payload: Bytes) -> PartitionReply {
        self.last = self.last.next();
        let reply = self.partition.apply(self.last, &payload);
        assert_eq!(self.follower.apply(self.last, &payload), reply);
        self.log.insert(self.last, payload);
        reply
    }

    pub(super) fn run(&mut self, command: &PartitionCommand) -> PartitionReply {
        self.apply(frame::encode(self.now, command, &Records::default()))
    }

    pub(super) fn convert(&mut self) {
        assert_eq!(self.apply(cleaner::conversion(self.now)), PartitionReply::Done);
    }

    /// Publishes as a REST client does. `is_keyed` selects the command of the keyed index.
    pub(super) fn publish(&mut self, messages: &[Message], is_keyed: bool) -> PartitionReply {
        let mut records = Records::default();
        let mut keyed = Vec::new();
        for message in messages {
            let key = message.key.map(|key| key.to_string());
            records.push(&Envelope { key, ..Envelope::default() }, message.value.as_bytes());
            let key = Key(u128::from(message.key.unwrap_or(0)).to_le_bytes());
            keyed.push(KeyedRecord { key, size: *records.sizes.last().unwrap() });
        }
        let command = if is_keyed {
            PartitionCommand::PublishKeyed { idempotency_key: None, producer: None, records: keyed }
        } else {
            PartitionCommand::Publish { idempotency_key: None, sizes: records.sizes.clone() }
        };
        self.apply(frame::encode(self.now, &command, &records))
    }

    pub(super) fn append(&mut self, batch: &TestBatch, origin: BatchOrigin) -> PartitionReply {
        let (info, bytes) = batch.encode();
        self.apply(AppendBatch::new(info, origin, 0).payload(self.now, &bytes))
    }

    pub(super) fn produce(&mut self, messages: &[Message]) -> PartitionReply {
        self.append(&TestBatch::new(messages, self.now), BatchOrigin::Anonymous)
    }

    pub(super) fn purge(&mut self, before: u64) {
        let mut purge = Purge::before(Offset(before));
        if let Some(span) = self.partition.spans().at(Offset(before.saturating_sub(1))) {
            let chunks = self.chunks(&span).into_iter().filter(|(chunk, _)| chunk.end() <= before);
            purge.span_bytes = chunks.map(|(chunk, _)| chunk.stored_bytes()).sum();
        }
        self.apply(ExtensionCommand::Purge(purge).payload(self.now, &Records::default()));
    }

    /// Takes a snapshot, restarts the follower from it, and drops the entries that are not retained.
    pub(super) fn compact_log(&mut self) {
        let snapshot = self.partition.snapshot()();
        assert_eq!(self.follower.snapshot()(), snapshot, "the replicas have diverged");
        self.follower = Partition::new();
        self.follower.restore(&snapshot).unwrap();
        let retained = self.follower.retained();
        self.log.retain(|index, _| retained.iter().any(|range| range.contains(index)));
    }

    pub(super) fn spans(&self) -> Vec<Span> {
        self.partition.spans().from(Offset(0), usize::MAX)
    }

    pub(super) fn chunks(&self, span: &Span) -> Vec<(Chunk, TestBatch)> {
        let mut scanner = self.partition.scanner(span);
        let mut decoded = Vec::new();
        for (_, payload) in self.log.range(span.first_index..=span.last_index) {
            let mut chunks = Vec::new();
            scanner.scan(payload, &mut chunks).unwrap();
            for chunk in chunks {
                let records = TestBatch::decode(chunk.content, &chunk.bytes(payload).unwrap());
                decoded.push((chunk, records.unwrap()));
            }
        }
        assert_eq!(scanner.next_offset().0, span.end(), "{span:?}");
        decoded
    }

    /// Returns the messages by offset, including those of open transactions.
    pub(super) fn messages(&self) -> BTreeMap<u64, Message> {
        let mut messages = BTreeMap::new();
        for (offset, record) in
            self.partition.keyed().iter().flat_map(|keyed| keyed.from(Offset(0)))
        {
            let bytes = self.log[&record.index].slice(record.at as usize..);
            let mut single = TestBatch::decode(Content::Record(record.size), &bytes).unwrap();
            messages.insert(offset.0, single.records.remove(&0).unwrap());
        }
        for span in self.spans() {
            let visible = self.partition.visible_in(&span);
            for (chunk, batch) in self.chunks(&span) {
                for (offset_delta, message) in batch.records {
                    let offset = chunk.first.0 + u64::from(offset_delta);
                    if !visible.is_absent(offset) {
                        messages.insert(offset, message);
                    } else if offset >= visible.start && batch.producer.is_none() {
                        // Kafka consumers get a batch as it is stored.
                        assert!(matches!(chunk.content, Content::Record(_)), "offset {offset}");
                    }
                }
            }
        }
        messages
    }

    /// Returns the offsets that a Kafka consumer with `read_committed` gets in one response.
    pub(super) fn read_committed(&self) -> Vec<u64> {
        self.read_planned(
            &self.plan_fetch(self.partition.log_start().0..self.partition.stable_end().0),
        )
    }

    pub(super) fn plan_fetch(&self, offsets: Range<u64>) -> FetchPlan {
        FetchPlan { aborted: self.partition.aborted_in(offsets.clone()), offsets }
    }

    /// Returns false if the broker would discard the response of a fetch that it has planned earlier.
    pub(super) fn is_current(&self, plan: &FetchPlan) -> bool {
        !self.partition.is_before_start(Offset(plan.offsets.start))
            && self.partition.aborted_in(plan.offsets.clone()).len() >= plan.aborted.len()
    }

    /// Like [`Self::read_committed`], with the current batches and the planned list of transactions.
    pub(super) fn read_planned(&self, plan: &FetchPlan) -> Vec<u64> {
        let readable = &plan.offsets;
        let mut aborted = plan.aborted.clone();
        let mut dropped_producers = BTreeSet::new();
        let mut offsets = Vec::new();
        for span in self.partition.spans().from(Offset(readable.start), usize::MAX) {
            let visible = self.partition.visible_in(&span);
            for (chunk, batch) in self.chunks(&span) {
                if chunk.end() <= readable.start {
                    continue;
                }
                let started = aborted.extract_if(.., |(_, first)| *first < chunk.end());
                dropped_producers.extend(started.map(|(producer, _)| producer.cast_signed()));
                let is_dropped = match batch.producer {
                    Some(producer) if batch.marker == Some(TransactionOutcome::Abort) => {
                        dropped_producers.remove(&producer)
                    }
                    Some(producer) => dropped_producers.contains(&producer),
                    None => {
                        matches!(chunk.content, Content::Record(_))
                            && visible.is_absent(chunk.first.0)
                    }
                };
                if !is_dropped {
                    offsets.extend(
                        batch.records.keys().map(|delta| chunk.first.0 + u64::from(*delta)),
                    );
                }
            }
        }
        offsets.retain(|offset| readable.contains(offset));
        offsets
    }

    pub(super) fn offsets(&self) -> Vec<u64> {
        self.messages().into_keys().collect()
    }

    pub(super) fn start_pass(&self, max_keys: usize) -> Pass {
        Pass::new(&self.partition, self.policy, self.now, PassOptions::new(max_keys, self.last.0))
    }

    /// Reads and executes the next step of a pass, but does not propose its entries.
    pub(super) fn execute(
        &self,
        pass: &mut Pass,
        allowance: Option<u64>,
    ) -> Result<Vec<Rewritten>, StepError> {
        let mut step = Step::locate(&self.partition, pass.remaining().unwrap());
        for (position, sources) in step.sources().into_iter().enumerate() {
            for (index, payload) in self.log.range(sources) {
                step.add_entry(position, *index, payload);
            }
        }
        pass.execute::<TestBatch>(step, self.now, allowance)
    }

    /// Runs a pass to its end, and returns the number of its rewrites.
    pub(super) fn finish_pass(&mut self, pass: &mut Pass, allowance: Option<u64>) -> usize {
        let mut count = 0;
        while pass.remaining().is_some() {
            for rewritten in self.execute(pass, allowance).unwrap() {
                assert_eq!(self.apply(rewritten.payload), PartitionReply::Done);
                count += 1;
            }
        }
        if let Some(checkpoint) = pass.checkpoint(self.now) {
            assert_eq!(self.apply(checkpoint), PartitionReply::Done);
        }
        count
    }

    /// Runs a whole pass `after_ms` from now, and returns the number of its rewrites.
    pub(super) fn clean_after(&mut self, after_ms: u64) -> usize {
        self.now += after_ms;
        let mut pass = self.start_pass(usize::MAX);
        self.finish_pass(&mut pass, None)
    }

    /// Returns the entries of the first step of a relocation.
    pub(super) fn plan_relocation(&self) -> Vec<Bytes> {
        let store = MessageStore::Partition(&self.partition);
        let mut payloads = Vec::new();
        for mut relocation in
            Candidates::of(store).into_pass().next_step(store, DiskSpace::Available)
        {
            for sources in relocation.sources() {
                for (index, payload) in self.log.range(sources) {
                    relocation.copy(*index, payload);
                }
            }
            payloads.push(relocation.finish(self.now).unwrap());
        }
        payloads
    }
}
