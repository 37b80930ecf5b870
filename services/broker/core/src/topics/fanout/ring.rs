//! A ring buffer of the newest messages of a partition, encoded as SSE events.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use chassis::sse::{self, Event};
use messaging::ids::Name;

use crate::storage::log::PartitionMessage;

/// Maximum number of messages in a ring.
const MAX_MESSAGES: usize = 1_024;
/// Maximum size of a ring, unless a single batch is larger.
const MAX_BYTES: usize = 4 << 20;

/// The messages of one read, encoded as events with their offsets as ids.
#[derive(Debug)]
pub struct EventBatch {
    /// The ascending offsets of the messages.
    offsets: Vec<u64>,
    /// The offset at which a subscriber continues after this batch.
    end: u64,
    events: sse::SharedBatch,
    /// The events with their topic name, for wildcard subscribers.
    named: OnceLock<sse::SharedBatch>,
}

impl EventBatch {
    /// Encodes messages. `write` produces the data of one event.
    pub(super) fn new(
        messages: Vec<PartitionMessage>,
        end: u64,
        write: impl Fn(PartitionMessage) -> String,
    ) -> Self {
        let offsets: Vec<_> = messages.iter().map(|message| message.offset).collect();
        let event = |message: PartitionMessage| {
            let id = message.offset;
            Event::new(write(message)).id(id)
        };
        let events = messages.into_iter().map(event).collect();
        Self { offsets, end, events, named: OnceLock::new() }
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Returns the indexes of the messages at or after `offset`.
    pub(super) fn range_from(&self, offset: u64) -> Range<usize> {
        self.offsets.partition_point(|other| *other < offset)..self.offsets.len()
    }

    pub fn offset(&self, index: usize) -> u64 {
        self.offsets[index]
    }

    pub fn events(&self) -> &sse::SharedBatch {
        &self.events
    }

    /// Returns the events with an added `topic` field.
    pub fn named(&self, topic: &Name) -> &sse::SharedBatch {
        self.named.get_or_init(|| {
            let name = |index| {
                let data = self.events.data(index);
                let rest = data.strip_prefix('{').expect("a message is encoded as a JSON object");
                Event::new(format!(r#"{{"topic":"{topic}",{rest}"#))
            };
            (0..self.offsets.len()).map(name).collect()
        })
    }

    fn bytes(&self) -> usize {
        self.events.bytes() + self.named.get().map_or(0, sse::SharedBatch::bytes)
    }
}

/// The newest batches of a partition.
#[derive(Debug)]
pub(super) struct Ring {
    batches: VecDeque<Arc<EventBatch>>,
    /// The first offset that the ring covers.
    start: u64,
    /// The offset after its newest batch.
    next: u64,
    messages: usize,
    bytes: usize,
}

#[derive(Debug)]
pub(super) enum RingRead {
    Batch(Arc<EventBatch>),
    /// No message at or after the offset exists yet.
    Empty,
    /// The offset was evicted, and the ring starts at this one.
    Evicted(u64),
}

impl Ring {
    pub(super) fn new(start: u64) -> Self {
        Self { batches: VecDeque::new(), start, next: start, messages: 0, bytes: 0 }
    }

    /// Returns the first batch with messages at or after `offset`.
    pub(super) fn read(&self, offset: u64) -> RingRead {
        if offset < self.start {
            return RingRead::Evicted(self.start);
        }
        let first = self.batches.partition_point(|batch| batch.end <= offset);
        self.batches.get(first).map_or(RingRead::Empty, |batch| RingRead::Batch(batch.clone()))
    }

    /// Appends a batch and evicts old ones: all of them if `is_over_budget`.
    pub(super) fn push(&mut self, batch: EventBatch, is_over_budget: bool) {
        self.next = batch.end;
        self.messages += batch.offsets.len();
        self.bytes += batch.bytes();
        self.batches.push_back(Arc::new(batch));
        let is_full =
            |ring: &Self| is_over_budget || ring.messages > MAX_MESSAGES || ring.bytes > MAX_BYTES;
        while self.batches.len() > 1 && is_full(self) {
            let Some(batch) = self.batches.pop_front() else { break };
            self.start = batch.end;
            self.messages -= batch.offsets.len();
            self.bytes = self.batches.iter().map(|batch| batch.bytes()).sum();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use messaging::frame::{Envelope, Record};

    use super::*;

    fn record() -> Record {
        Record { envelope: Envelope::default(), body: Bytes::new() }
    }

    fn batch(offsets: Range<u64>, len: usize) -> EventBatch {
        let end = offsets.end;
        let message = |offset| PartitionMessage { offset, at_ms: 0, record: record() };
        let write =
            |message: PartitionMessage| format!("{{{}{}}}", message.offset, " ".repeat(len));
        EventBatch::new(offsets.map(message).collect(), end, write)
    }

    fn offsets(ring: &Ring, from: u64) -> Option<Vec<u64>> {
        match ring.read(from) {
            RingRead::Batch(batch) => {
                Some(batch.range_from(from).map(|index| batch.offset(index)).collect())
            }
            RingRead::Empty => None,
            RingRead::Evicted(start) => panic!("{from} is behind {start}"),
        }
    }

    #[test]
    fn read_resumes_at_any_offset() {
        let mut ring = Ring::new(5);
        assert!(matches!(ring.read(4), RingRead::Evicted(5)));
        assert_eq!(offsets(&ring, 5), None);
        ring.push(batch(5..7, 1), false);
        ring.push(batch(9..12, 1), false);
        assert_eq!(offsets(&ring, 5), Some(vec![5, 6]));
        assert_eq!(offsets(&ring, 6), Some(vec![6]));
        // Retention has removed the offsets in between.
        assert_eq!(offsets(&ring, 7), Some(vec![9, 10, 11]));
        assert_eq!(offsets(&ring, 12), None);
        assert_eq!(offsets(&ring, 99), None);
    }

    #[test]
    fn oldest_batch_is_evicted_at_limit() {
        let mut ring = Ring::new(0);
        for step in 0..100 {
            ring.push(batch(step * 20..step * 20 + 20, 1), false);
        }
        assert_eq!(ring.messages, 1_020);
        assert!(matches!(ring.read(979), RingRead::Evicted(980)));
        assert_eq!(offsets(&ring, 1_999), Some(vec![1_999]));
        // A single batch may exceed the ring's limit.
        ring.push(batch(2_000..2_003, 2 << 20), false);
        assert_eq!(offsets(&ring, 2_002), Some(vec![2_002]));
        assert!(matches!(ring.read(1_999), RingRead::Evicted(2_000)));
        ring.push(batch(2_003..2_004, 1), true);
        assert!(matches!(ring.read(2_002), RingRead::Evicted(2_003)));
        assert!(ring.bytes() < 100);
    }

    #[test]
    fn batch_is_encoded_with_topic_for_wildcard_subscribers() {
        let batch = batch(0..2, 1);
        let topic: Name = "a.b".parse().unwrap();
        let named = batch.named(&topic).encoded(1);
        assert_eq!(named, Event::new(r#"{"topic":"a.b",1 }"#).encode());
    }
}
