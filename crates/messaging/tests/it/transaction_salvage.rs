//! A salvage of stored Kafka batches never shows an aborted or open record, and reports each committed
//! one that it hides.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use consensus::Index;
use messaging::catalog::Kind;
use messaging::frame::{self, Records};
use messaging::ids::Offset;
use messaging::partition::{
    AppendBatch, BatchInfo, BatchOrigin, Marker, Partition, PartitionCommand, PartitionReply,
    RecordSequence, TransactionId, TransactionOutcome,
};
use messaging::relocation::{Candidates, DiskSpace, MessageStore};
use messaging::salvage::{self, DamagedLog};
use sim::Rng;

use TransactionOutcome::{Abort, Commit};

const NOW: u64 = 1_800_000_000_000;

/// The positions of fields in a Kafka batch.
const MAGIC_AT: usize = 16;
const ATTRIBUTES_AT: usize = 22;
const PRODUCER_AT: usize = 43;
const COUNT_AT: usize = 57;
const CONTROL_TYPE_AT: usize = 69;
/// The position of a number that identifies the batch.
const VALUE_AT: usize = 70;
const TRANSACTIONAL: u8 = 0x10;
const CONTROL: u8 = 0x20;
/// The number of records in each batch that is not a marker.
const RECORDS: u32 = 2;

fn kafka_batch(attributes: u8, producer_id: u64, count: u32, value: u64) -> Vec<u8> {
    let mut batch = vec![0; VALUE_AT];
    batch[MAGIC_AT] = 2;
    batch[ATTRIBUTES_AT] = attributes;
    batch[PRODUCER_AT..][..8].copy_from_slice(&producer_id.to_be_bytes());
    batch[COUNT_AT..][..4].copy_from_slice(&count.to_be_bytes());
    batch.extend(value.to_be_bytes());
    batch
}

fn number_at(batch: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(*batch[at..].first_chunk().unwrap())
}

/// A partition with its log, which a test can damage. The value of a batch is the index of its entry.
#[derive(Default)]
struct Group {
    partition: Partition,
    entries: BTreeMap<Index, Bytes>,
    last: Index,
    corrupt: BTreeSet<Index>,
    snapshot: Option<(Index, Vec<u8>)>,
    live: Option<Vec<RangeInclusive<Index>>>,
    numbers: BTreeMap<u64, u64>,
    sequences: BTreeMap<u64, u32>,
    /// The values of each open transaction, by producer ID.
    open: BTreeMap<u64, Vec<u64>>,
    committed: BTreeSet<u64>,
}

impl DamagedLog for Group {
    fn snapshot(&self) -> Option<(Index, &[u8])> {
        self.snapshot.as_ref().map(|(index, bytes)| (*index, &bytes[..]))
    }

    fn last(&self) -> Index {
        self.last
    }

    fn next_stored(&self, after: Index) -> Option<Index> {
        self.entries.range(after.next()..).next().map(|(index, _)| *index)
    }

    fn is_lost(&self, index: Index) -> bool {
        self.corrupt.contains(&index) || !self.entries.contains_key(&index)
    }

    fn read(&self, index: Index) -> Bytes {
        self.entries.get(&index).cloned().unwrap_or_default()
    }

    fn live_entries(&self) -> Option<Vec<RangeInclusive<Index>>> {
        self.live.clone()
    }
}

impl Group {
    fn apply(&mut self, payload: Bytes) -> PartitionReply {
        self.last = self.last.next();
        let reply = self.partition.apply(self.last, &payload);
        self.entries.insert(self.last, payload);
        reply
    }

    fn append(&mut self, origin: BatchOrigin, count: u32, batch: &[u8]) {
        let info = BatchInfo::kafka(count, -1, batch.len() as u32);
        let reply = self.apply(AppendBatch::new(info, origin, 0).payload(NOW, batch));
        assert!(matches!(reply, PartitionReply::Published(_)), "{reply:?}");
    }

    /// Appends a batch outside a transaction, and returns its value.
    fn produce(&mut self) -> u64 {
        let value = self.last.next().0;
        self.append(BatchOrigin::Anonymous, RECORDS, &kafka_batch(0, u64::MAX, RECORDS, value));
        self.committed.insert(value);
        value
    }

    /// Appends a batch to the transaction of a producer, which it opens if necessary. Returns its value.
    fn write(&mut self, producer_id: u64) -> u64 {
        if !self.open.contains_key(&producer_id) {
            // The producer also has transactions in other partitions.
            *self.numbers.entry(producer_id).or_default() += 2;
            self.apply(self.transaction(producer_id).open_payload(NOW));
        }
        let next_sequence = self.sequences.entry(producer_id).or_default();
        let sequence = RecordSequence::new(producer_id, 0, *next_sequence, false);
        *next_sequence += RECORDS;
        let value = self.last.next().0;
        let batch = kafka_batch(TRANSACTIONAL, producer_id, RECORDS, value);
        self.append(BatchOrigin::Transactional(sequence), RECORDS, &batch);
        self.open.entry(producer_id).or_default().push(value);
        value
    }

    fn transaction(&self, producer_id: u64) -> TransactionId {
        TransactionId::new(producer_id, 0, self.numbers[&producer_id])
    }

    fn end(&mut self, producer_id: u64, outcome: TransactionOutcome) {
        let Some(values) = self.open.remove(&producer_id) else { return };
        let mut batch = kafka_batch(TRANSACTIONAL | CONTROL, producer_id, 1, self.last.next().0);
        batch[CONTROL_TYPE_AT] = u8::from(outcome == Commit);
        let marker = Marker::new(self.transaction(producer_id), outcome);
        self.append(BatchOrigin::Marker(marker), 1, &batch);
        if outcome == Commit {
            self.committed.extend(values);
        }
    }

    /// Makes the last span sparse, and relocates it.
    fn relocate(&mut self) {
        self.apply(frame::encode_with(NOW, &PartitionCommand::Trim, &[0; 4_000]));
        let store = MessageStore::Partition(&self.partition);
        let relocations = Candidates::of(store).into_pass().next_step(store, DiskSpace::Available);
        for mut relocation in relocations {
            for sources in relocation.sources() {
                for (index, payload) in self.entries.range(sources) {
                    relocation.copy(*index, payload);
                }
            }
            assert_eq!(self.apply(relocation.finish(NOW).unwrap()), PartitionReply::Done);
        }
    }

    fn take_snapshot(&mut self) {
        self.snapshot = Some((self.last, self.partition.snapshot()()));
    }

    /// Compacts the log, but leaves the released entries on disk for which `remains` returns true.
    fn compact(&mut self, mut remains: impl FnMut() -> bool) {
        let mut live = self.partition.retained();
        for range in &mut live {
            *range = *range.start()..=self.last.min(*range.end());
        }
        self.entries.retain(|index, _| live.iter().any(|range| range.contains(index)) || remains());
        self.live = Some(live);
    }

    /// Replaces the partition with its salvage, and returns the report.
    fn salvage(&mut self) -> Vec<String> {
        let kind = Kind::Partition { topic: "t".parse().unwrap(), number: 0 };
        let salvaged = salvage::group(&kind, self, NOW).unwrap();
        let mut snapshot = Vec::new();
        salvaged.export.encode(&mut |part| snapshot.write_all(&part.into_bytes())).unwrap();
        self.partition = Partition::new();
        self.partition.restore(&snapshot).unwrap();
        self.entries.retain(|index, _| !self.corrupt.contains(index));
        salvaged.lost
    }

    /// Returns the stored batches with their offsets.
    fn batches(&self) -> Vec<(Range<u64>, Bytes)> {
        let mut batches = Vec::new();
        for span in self.partition.spans().from(Offset(0), usize::MAX) {
            let mut scanner = self.partition.scanner(&span);
            for (_, payload) in self.entries.range(span.first_index..=span.last_index) {
                let mut chunks = Vec::new();
                scanner.scan(payload, &mut chunks).unwrap();
                for chunk in chunks {
                    batches.push((chunk.first.0..chunk.end(), chunk.bytes(payload).unwrap()));
                }
            }
            assert_eq!(scanner.next_offset().0, span.end());
        }
        batches
    }

    /// Returns the values that a `read_committed` consumer gets in responses of `max_batches`.
    fn fetch_committed(&self, max_batches: usize) -> Vec<u64> {
        let batches = self.batches();
        let mut values = Vec::new();
        let mut from = 0;
        while from < self.partition.stable_end().0 {
            let end = self.partition.committed_read_end(Offset(from)).0;
            let in_range =
                batches.iter().filter(|(offsets, _)| (from..end).contains(&offsets.start));
            let response: Vec<_> = in_range.take(max_batches).collect();
            let next = response.last().map_or(end, |(offsets, _)| offsets.end);
            let mut listed = self.partition.aborted_in(from..next);
            let mut dropped = BTreeSet::new();
            for (offsets, batch) in response {
                let started = listed.extract_if(.., |(_, first)| *first < offsets.end);
                dropped.extend(started.map(|(producer_id, _)| producer_id));
                let producer_id = number_at(batch, PRODUCER_AT);
                let is_marker = batch[ATTRIBUTES_AT] & CONTROL != 0;
                if is_marker && batch[CONTROL_TYPE_AT] == 0 {
                    dropped.remove(&producer_id);
                } else if !is_marker && !dropped.contains(&producer_id) {
                    values.push(number_at(batch, VALUE_AT));
                }
            }
            from = next;
        }
        values
    }

    /// Returns the values that readers of single messages see. Kafka consumers must get the same.
    #[track_caller]
    fn visible(&self) -> Vec<u64> {
        let mut values = Vec::new();
        for (offsets, batch) in self.batches() {
            let first = Offset(offsets.start);
            if self.partition.first_visible(first) == Some(first) {
                values.push(number_at(&batch, VALUE_AT));
            }
        }
        for max_batches in [1, 3, usize::MAX] {
            assert_eq!(self.fetch_committed(max_batches), values, "{max_batches} batches");
        }
        values
    }

    /// Aborts the open transactions, as the coordinator does after a salvage.
    fn abort_open(&mut self) {
        for id in self.partition.open_transactions().collect::<Vec<_>>() {
            let batch = kafka_batch(TRANSACTIONAL | CONTROL, id.producer_id, 1, 0);
            self.append(BatchOrigin::Marker(Marker::new(id, Abort)), 1, &batch);
        }
    }

    /// Runs interleaved transactions of three producers, and relocates some spans.
    fn run(&mut self, rng: &mut Rng, steps: usize) {
        for _ in 0..steps {
            let producer_id = rng.range(0..3);
            match rng.range(0..20) {
                0..9 => {
                    self.write(producer_id);
                }
                9..12 => self.end(producer_id, Commit),
                12..15 => self.end(producer_id, Abort),
                15..17 => {
                    self.produce();
                }
                17..19 => self.relocate(),
                // This entry closes the span.
                _ => drop(self.apply(Partition::log_upgrade(NOW, false))),
            }
        }
    }

    /// Starts with an entry that is missing, so that the salvage cannot replay the log from its start.
    fn compacted_earlier() -> Self {
        let mut group = Self::default();
        group.apply(frame::encode(NOW, &PartitionCommand::Trim, &Records::default()));
        group.entries.clear();
        group
    }
}

/// Returns true if the report lists `offset` among the records whose outcome is lost.
fn is_reported(report: &[String], offset: u64) -> bool {
    let outcomes = report.iter().filter(|text| text.contains("outcome"));
    let mut ranges = outcomes.flat_map(|text| text.rsplit_once(": ").unwrap().1.split(", "));
    ranges.any(|range| {
        let bounds: Vec<u64> = range.split(' ').filter_map(|word| word.parse().ok()).collect();
        (bounds[0]..=bounds[bounds.len() - 1]).contains(&offset)
    })
}

#[test]
fn loss_of_only_snapshot_keeps_exactly_committed_records() {
    for seed in sim::seeds(100) {
        let mut rng = Rng::new(seed);
        let mut group = Group::compacted_earlier();
        group.run(&mut rng, 60);
        group.compact(|| rng.chance(1, 3));
        let tail_start = group.last.next();
        group.run(&mut rng, 20);
        group.live.as_mut().unwrap().push(tail_start..=group.last);
        group.salvage();
        group.abort_open();
        assert_eq!(group.visible(), Vec::from_iter(group.committed.clone()), "seed {seed}");
    }
}

#[test]
fn any_damage_shows_only_committed_records_and_reports_hidden_ones() {
    for seed in sim::seeds(300) {
        let mut rng = Rng::new(seed);
        let mut group = Group::default();
        group.run(&mut rng, 30);
        if rng.chance(1, 2) {
            group.take_snapshot();
        }
        if rng.chance(1, 2) {
            group.compact(|| rng.chance(1, 3));
            group.live = None;
        }
        group.run(&mut rng, 40);
        for _ in 0..rng.range(1..5) {
            let first = rng.range(1..group.last.0 + 1);
            group.corrupt.extend((first..first + rng.range(1..4)).map(Index));
        }
        let report = group.salvage();
        group.abort_open();
        let visible = BTreeSet::from_iter(group.visible());
        assert!(visible.is_subset(&group.committed), "seed {seed}");
        for (offsets, batch) in group.batches() {
            let value = number_at(&batch, VALUE_AT);
            if group.committed.contains(&value) && !visible.contains(&value) {
                assert!(is_reported(&report, offsets.start), "seed {seed}: {value} {report:?}");
            }
        }
    }
}

#[test]
fn span_that_was_relocated_before_or_after_abort_stays_hidden() {
    for is_relocated_first in [false, true] {
        let mut group = Group::compacted_earlier();
        group.write(7);
        if is_relocated_first {
            group.relocate();
        }
        group.end(7, Abort);
        let committed = group.write(7);
        group.end(7, Commit);
        group.relocate();
        group.compact(|| false);
        let report = group.salvage();
        assert_eq!(group.visible(), [committed]);
        assert!(!report.concat().contains("outcome"), "{report:?}");
    }
}

#[test]
fn later_commit_does_not_decide_records_whose_marker_is_lost() {
    let mut group = Group::default();
    let aborted = group.write(7);
    group.end(7, Abort);
    let committed = group.write(7);
    group.end(7, Commit);
    group.entries.retain(|index, _| index.0 == aborted || index.0 >= committed);
    let report = group.salvage();
    assert_eq!(group.visible(), [committed]);
    let expected = "the outcome of transactions of producer 7; their records stay hidden: \
                    offsets 1800000000000000 to 1800000000000001";
    assert_eq!(report[1..], [expected]);
}

#[test]
fn commit_that_coordinator_repeats_does_not_include_next_transaction() {
    let mut group = Group::default();
    group.write(7);
    let first = group.transaction(7);
    group.end(7, Commit);
    let open = group.write(7);
    group.corrupt.extend([Index(open - 2), Index(open - 1)]);
    group.salvage();
    let marker = AppendBatch::new(
        BatchInfo::kafka(1, -1, 0),
        BatchOrigin::Marker(Marker::new(first, Commit)),
        0,
    );
    assert_eq!(group.apply(marker.payload(NOW, &[0])), PartitionReply::Done);
    assert_eq!(group.visible(), [0_u64; 0]);
}

#[test]
fn corrupt_batch_leaves_exact_gap_only_if_its_header_confirms_count() {
    for (damaged_at, last_offset) in [(VALUE_AT, 4), (COUNT_AT, NOW * 1_000)] {
        let mut group = Group::default();
        let values = [group.produce(), group.produce(), group.produce()];
        let damaged = Index(values[1]);
        let mut payload = group.entries[&damaged].to_vec();
        let batch_at = AppendBatch::decode(&payload).unwrap().records;
        payload[batch_at + damaged_at] ^= 1;
        group.entries.insert(damaged, payload.into());
        group.corrupt.insert(damaged);
        let report = group.salvage();
        assert_eq!(group.visible(), [values[0], values[2]]);
        assert_eq!(group.batches()[1].0.start, last_offset);
        assert_eq!(report == ["offsets 2 to 3"], damaged_at == VALUE_AT, "{report:?}");
    }
}
