//! Stored batches in a partition: deduplication, the time index, Kafka's retention rules and the start
//! of the log.

use bytes::Bytes;
use consensus::Index;
use messaging::config::Retention;
use messaging::extension::{ExtensionCommand, Purge};
use messaging::frame::{self, Envelope, Records};
use messaging::ids::{Millis, Offset};
use messaging::partition::keyed::SUPERSEDED_MS;
use messaging::partition::{
    AppendBatch, BatchInfo, BatchOrigin, Key, KeyedRecord, Partition, PartitionCommand,
    PartitionReply, Published, RecordSequence,
};

const NOW: Millis = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;
const BATCH: [u8; 100] = [7; 100];

/// A partition that is restored from its snapshot after every entry.
#[derive(Default)]
struct Log {
    partition: Partition,
    entries: Vec<Bytes>,
}

impl Log {
    fn new(follows_kafka_rules: bool, retention: Retention) -> Self {
        let mut log = Self::default();
        log.apply(Partition::log_upgrade(NOW, follows_kafka_rules));
        log.run(NOW, &PartitionCommand::Configure { version: 1, retention });
        log
    }

    fn apply(&mut self, entry: Bytes) -> PartitionReply {
        let reply = self.partition.apply(Index(self.entries.len() as u64 + 1), &entry);
        self.entries.push(entry);
        let snapshot = self.partition.snapshot()();
        self.partition = Partition::new();
        self.partition.restore(&snapshot).unwrap();
        reply
    }

    fn run(&mut self, now: Millis, command: &PartitionCommand) {
        self.apply(frame::encode(now, command, &Records::default()));
    }

    /// Appends a batch of 10 records.
    fn append(&mut self, max_timestamp: i64, origin: BatchOrigin) -> PartitionReply {
        let command = AppendBatch::new(BatchInfo::kafka(10, max_timestamp, 900), origin, 0);
        self.apply(command.payload(NOW, &BATCH))
    }

    fn publish(&mut self, now: Millis, key: Option<u8>) {
        let mut records = Records::default();
        records.push(&Envelope::default(), b"body");
        let size = records.sizes[0];
        let command = match key {
            None => PartitionCommand::Publish { idempotency_key: None, sizes: vec![size] },
            Some(key) => PartitionCommand::PublishKeyed {
                idempotency_key: None,
                producer: None,
                records: vec![KeyedRecord { key: Key([key; 16]), size }],
            },
        };
        self.apply(frame::encode(now, &command, &records));
    }

    fn start_after_trim(&mut self, now: Millis) -> u64 {
        self.run(now, &PartitionCommand::Trim);
        self.partition.log_start().0
    }

    /// Returns the first offset and the count of each chunk, as a reader finds them.
    fn chunks(&self) -> Vec<(u64, u64)> {
        let mut chunks = Vec::new();
        for span in self.partition.spans().from(Offset(0), usize::MAX) {
            let mut scanner = self.partition.scanner(&span);
            for index in span.first_index.0..=span.last_index.0 {
                scanner.scan(&self.entries[index as usize - 1], &mut chunks).unwrap();
            }
        }
        chunks.iter().map(|chunk| (chunk.first.0, chunk.count())).collect()
    }
}

#[test]
fn batches_share_spans_with_publishes_and_duplicates_take_no_offsets() {
    let mut log = Log::default();
    let sequence = |first| BatchOrigin::Sequence(RecordSequence::new(7, 0, first, false));
    let keyed = |digest| BatchOrigin::IdempotencyKey { key: "once".into(), digest };
    let published = |first| Published { first: Offset(first), count: 10 };
    log.publish(NOW, None);
    assert_eq!(log.append(5, sequence(0)), PartitionReply::Published(published(1)));
    let repeated = PartitionReply::Repeated { result: Some(published(1)), highest: 9 };
    assert_eq!(log.append(5, sequence(0)), repeated);
    assert!(matches!(log.append(5, sequence(11)), PartitionReply::Fenced(_)));
    for _ in 0..2 {
        assert_eq!(log.append(5, keyed(1)), PartitionReply::Published(published(11)));
    }
    assert_eq!(log.append(5, keyed(2)), PartitionReply::OtherMessages);
    log.publish(NOW, None);
    assert_eq!(log.chunks(), [(0, 1), (1, 10), (11, 10), (21, 1)]);
    assert_eq!((log.partition.messages(), log.partition.bytes()), (22, 216));

    let ranges = log.partition.time_ranges(0..22);
    let bounds: Vec<_> =
        ranges.map(|range| (range.offsets, range.times.map(|times| times.max_timestamp))).collect();
    assert_eq!(bounds, [(0..1, None), (1..11, Some(5)), (11..21, Some(5)), (21..22, Some(-1))]);
}

#[test]
fn age_counts_from_producer_timestamp_only_under_kafka_rules() {
    let retention = Retention { age_ms: Some(HOUR_MS), bytes: None };
    let times = [NOW + 4_000, NOW + 6_000, NOW + HOUR_MS + 1, NOW + 2 * HOUR_MS + 1];
    for (follows_kafka_rules, starts) in [(true, [0, 10, 20, 30]), (false, [0, 0, 30, 30])] {
        let mut log = Log::new(follows_kafka_rules, retention);
        // The second batch has no timestamps, and the third is from the future.
        for timestamp in [1_000, -1, (NOW + HOUR_MS).cast_signed()] {
            log.append(timestamp, BatchOrigin::Anonymous);
        }
        let first_due = if follows_kafka_rules { NOW + 5_001 } else { NOW + HOUR_MS + 1 };
        assert_eq!(log.partition.next_trim(), Some(first_due));
        assert_eq!(times.map(|now| log.start_after_trim(now)), starts);
    }
}

#[test]
fn size_limit_is_minimum_only_under_kafka_rules() {
    for (follows_kafka_rules, kept_bytes) in [(true, 300), (false, 200)] {
        let mut log = Log::new(follows_kafka_rules, Retention { age_ms: None, bytes: Some(250) });
        for _ in 0..6 {
            log.append(5, BatchOrigin::Anonymous);
        }
        assert_eq!(log.partition.bytes(), kept_bytes);
        assert_eq!(log.partition.log_start(), log.partition.earliest());
    }
}

#[test]
fn start_of_keyed_log_follows_purge_and_retention_but_not_compaction() {
    let mut log = Log::new(false, Retention { age_ms: Some(HOUR_MS), bytes: None });
    for key in [1, 1, 1, 2] {
        log.publish(NOW, Some(key));
    }
    log.publish(NOW + 10, Some(3));
    assert_eq!(log.start_after_trim(NOW + SUPERSEDED_MS), 0);
    assert_eq!(log.partition.earliest(), Offset(2));

    log.apply(ExtensionCommand::Purge(Purge::before(Offset(1))).payload(NOW, &Records::default()));
    assert!(log.partition.is_before_start(Offset(0)));
    assert!(!log.partition.is_before_start(Offset(1)));
    assert_eq!(log.start_after_trim(NOW + HOUR_MS + 1), 4);
}

/// Existing logs contain these bytes.
#[test]
fn entry_of_stored_batch_is_stable() {
    let origin = BatchOrigin::Sequence(RecordSequence::new(31, 2, 3, true));
    let entry = AppendBatch::new(BatchInfo::kafka(4, 5, 6), origin, -1).payload(NOW, b"batch");
    let expected =
        b"\x0b\x00\x50\x5c\x18\xa3\x01\x00\x00\x78\x00\x00\x04\x0a\x06\x03\x1f\x02\x03\x01\x01batch";
    assert_eq!(entry, expected[..]);
}
