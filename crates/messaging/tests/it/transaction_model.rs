//! A partition with interleaved transactions, against a model that stores the fate of every offset.
//!
//! After each step, three readers must agree with the model: one that scans the spans as REST does, a
//! subscription, and a Kafka consumer that filters whole batches by the index of aborted transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use consensus::Index;
use messaging::catalog::Kind;
use messaging::config::{Retention, SubscriptionConfig};
use messaging::dispatch::PerGroup;
use messaging::export::{Export, StatePart};
use messaging::extension::{ExtensionCommand, Purge};
use messaging::frame::{self, Envelope, Records};
use messaging::ids::{Epoch, Offset, SubscriptionId};
use messaging::partition::{
    AppendBatch, BatchInfo, BatchOrigin, Fenced, MAX_OPEN_TRANSACTIONS, MAX_PRODUCERS, Marker,
    Partition, PartitionCommand, PartitionReply, RecordSequence, TransactionId, TransactionOutcome,
};
use messaging::salvage::{self, DamagedLog};
use messaging::skip::SkipIds;
use messaging::subscription::{Position, Settle, SettleReason};
use sim::Rng;

use TransactionOutcome::{Abort, Commit};

const NOW: u64 = 1_800_000_000_000;
const SUBSCRIPTION: SubscriptionId = SubscriptionId(1);
const PRODUCERS: u64 = 4;

fn batch(origin: BatchOrigin, count: u32) -> Bytes {
    AppendBatch::new(BatchInfo::kafka(count, -1, count), origin, 0).payload(NOW, &[0; 50])
}

fn transactional(id: TransactionId, first: u32, count: u32) -> Bytes {
    let sequence = RecordSequence::new(id.producer_id, id.epoch, first, false);
    batch(BatchOrigin::Transactional(sequence), count)
}

fn marker(id: TransactionId, outcome: TransactionOutcome) -> Bytes {
    batch(BatchOrigin::Marker(Marker::new(id, outcome)), 1)
}

fn command(command: &PartitionCommand) -> Bytes {
    frame::encode(NOW, command, &Records::default())
}

fn publish() -> Bytes {
    let mut records = Records::default();
    records.push(&Envelope::default(), b"body");
    let sizes = records.sizes.clone();
    frame::encode(NOW, &PartitionCommand::Publish { idempotency_key: None, sizes }, &records)
}

/// A partition with its log.
#[derive(Default)]
struct Group {
    partition: Partition,
    log: Vec<Bytes>,
}

impl Group {
    fn apply(&mut self, payload: Bytes) -> PartitionReply {
        let reply = self.partition.apply(Index(self.log.len() as u64 + 1), &payload);
        self.log.push(payload);
        reply
    }

    /// Applies an entry that must append, and returns its offsets.
    #[track_caller]
    fn append(&mut self, payload: Bytes) -> Range<u64> {
        let reply = self.apply(payload);
        let PartitionReply::Published(published) = reply else { panic!("{reply:?}") };
        published.first.0..published.first.0 + published.count
    }

    #[track_caller]
    fn open(&mut self, id: TransactionId) {
        assert_eq!(self.apply(id.open_payload(NOW)), PartitionReply::Done);
    }

    fn subscribe(&mut self, start: Position) {
        self.apply(command(&PartitionCommand::PutSubscription {
            id: SUBSCRIPTION,
            name: "s".parse().unwrap(),
            version: 1,
            config: SubscriptionConfig::default(),
            start,
        }));
        self.partition.lead(Epoch(1));
    }

    /// Pulls and acks up to `max` messages.
    fn consume(&mut self, max: usize) -> Vec<u64> {
        let mut leader = self.partition.subscription_mut(SUBSCRIPTION).unwrap();
        let generation = leader.get().generation();
        let taken = leader.pull(NOW, max, PerGroup::One, None).unwrap().taken;
        let items = taken.iter().map(|leased| (leased.id, leased.delivery)).collect();
        let settle = Settle { generation, why: SettleReason::Acked, items };
        self.apply(command(&PartitionCommand::Settle { id: SUBSCRIPTION, settle }));
        taken.iter().map(|leased| leased.id).collect()
    }

    /// Returns the visible offsets, by a scan of the log.
    fn scan(&self) -> Vec<u64> {
        let mut offsets = Vec::new();
        for span in self.partition.spans().from(Offset(0), usize::MAX) {
            let mut scanner = self.partition.scanner(&span);
            let mut chunks = Vec::new();
            for index in span.first_index.0..=span.last_index.0 {
                let payload = &self.log[index as usize - 1];
                if !payload.is_empty() {
                    scanner.scan(payload, &mut chunks).unwrap();
                }
            }
            assert_eq!(scanner.next_offset().0, span.end());
            let visible = self.partition.visible_in(&span);
            let stored = chunks.iter().flat_map(|chunk| chunk.first.0..chunk.end());
            offsets.extend(stored.filter(|offset| visible.contains(*offset)));
        }
        offsets
    }

    fn load(&mut self, snapshot: &[u8]) {
        self.partition = Partition::new();
        self.partition.restore(snapshot).unwrap();
        self.partition.lead(Epoch(1));
    }

    fn restart(&mut self) {
        let snapshot = self.partition.snapshot()();
        self.load(&snapshot);
    }

    fn import(&mut self, export: Export) {
        let mut snapshot = Vec::new();
        let mut write = |part: StatePart| {
            snapshot.extend(part.into_bytes());
            Ok(())
        };
        export.encode(&mut write).unwrap();
        self.load(&snapshot);
    }

    /// Rebuilds the partition from its log without the entry `lost`, and from `snapshot` if there is one.
    fn salvage(&mut self, lost: Index, snapshot: Option<Vec<u8>>) {
        let kind = Kind::Partition { topic: "t".parse().unwrap(), number: 0 };
        let log = LogWithLoss { entries: &self.log, lost, snapshot };
        let salvaged = salvage::group(&kind, &log, NOW).unwrap();
        self.log[lost.0 as usize - 1] = Bytes::new();
        self.import(salvaged.export);
    }
}

struct LogWithLoss<'a> {
    entries: &'a [Bytes],
    lost: Index,
    /// Covers all entries.
    snapshot: Option<Vec<u8>>,
}

impl DamagedLog for LogWithLoss<'_> {
    fn snapshot(&self) -> Option<(Index, &[u8])> {
        Some((self.last(), self.snapshot.as_ref()?))
    }

    fn last(&self) -> Index {
        Index(self.entries.len() as u64)
    }

    fn next_stored(&self, after: Index) -> Option<Index> {
        (after < self.last()).then(|| after.next())
    }

    fn is_lost(&self, index: Index) -> bool {
        index == self.lost
    }

    fn read(&self, index: Index) -> Bytes {
        if index == self.lost { Bytes::new() } else { self.entries[index.0 as usize - 1].clone() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Visible,
    Open,
    Aborted,
    Marker(TransactionOutcome),
}

/// A batch or a message in the model's log.
#[derive(Clone, Debug)]
struct Stored {
    offsets: Range<u64>,
    producer_id: Option<u64>,
    fate: Fate,
}

#[derive(Clone, Copy, Default)]
struct Producer {
    epoch: u16,
    number: u64,
    next_sequence: u32,
    is_open: bool,
    is_interrupted: bool,
}

struct Model {
    rng: Rng,
    group: Group,
    stored: Vec<Stored>,
    producers: BTreeMap<u64, Producer>,
    /// The openings and markers of ended transactions, which a deposed coordinator may send again.
    late_entries: Vec<Bytes>,
    /// The subscription has acked all visible offsets below this one.
    consumed_to: u64,
}

impl Model {
    fn producer(&mut self, producer_id: u64) -> &mut Producer {
        self.producers.entry(producer_id).or_default()
    }

    fn current(&mut self, producer_id: u64) -> TransactionId {
        let producer = self.producer(producer_id);
        TransactionId::new(producer_id, producer.epoch, producer.number)
    }

    fn step(&mut self) {
        let producer_id = self.rng.range(0..PRODUCERS);
        let is_open = self.producer(producer_id).is_open;
        match self.rng.range(0..100) {
            0..55 if !is_open => self.begin(producer_id),
            0..35 | 65..70 => self.produce(producer_id),
            35..45 => self.end(producer_id, Commit),
            45..50 => self.end(producer_id, Abort),
            50..53 => self.fence(producer_id),
            53..55 => self.begin(producer_id),
            55..65 => {
                let offsets = self.group.append(publish());
                self.stored.push(Stored { offsets, producer_id: None, fate: Fate::Visible });
            }
            70..77 => self.send_late_entry(),
            77..90 => self.consume(),
            90..96 => self.group.restart(),
            96..98 => self.purge(),
            _ => self.restore(),
        }
    }

    /// Opens the next transaction, which aborts an open one without a marker.
    fn begin(&mut self, producer_id: u64) {
        self.settle(producer_id, Abort);
        self.producer(producer_id).number += 1;
        self.producer(producer_id).is_open = true;
        let id = self.current(producer_id);
        self.group.open(id);
        if self.rng.chance(1, 4) {
            self.group.open(id);
        }
    }

    fn produce(&mut self, producer_id: u64) {
        let id = self.current(producer_id);
        let producer = *self.producer(producer_id);
        let count = self.rng.range(1..4) as u32;
        let payload = transactional(id, producer.next_sequence, count);
        if !producer.is_open || producer.is_interrupted {
            assert_eq!(
                self.group.apply(payload),
                PartitionReply::Fenced(Fenced::TRANSACTION_STATE)
            );
            return;
        }
        let offsets = self.group.append(payload.clone());
        self.producer(producer_id).next_sequence += count;
        self.stored.push(Stored { offsets, producer_id: Some(producer_id), fate: Fate::Open });
        if self.rng.chance(1, 5) {
            let retry = self.group.apply(payload);
            assert!(matches!(retry, PartitionReply::Repeated { result: Some(_), .. }), "{retry:?}");
        }
    }

    fn end(&mut self, producer_id: u64, outcome: TransactionOutcome) {
        let id = self.current(producer_id);
        self.settle(producer_id, outcome);
        let offsets = self.group.append(marker(id, outcome));
        let fate = Fate::Marker(outcome);
        self.stored.push(Stored { offsets, producer_id: Some(producer_id), fate });
        self.late_entries.extend([id.open_payload(NOW), marker(id, Commit), marker(id, Abort)]);
    }

    /// Aborts with a raised epoch, after which the earlier instance cannot write.
    fn fence(&mut self, producer_id: u64) {
        let fenced = self.current(producer_id);
        let producer = self.producer(producer_id);
        let late_batch = transactional(fenced, producer.next_sequence, 1);
        producer.epoch += 1;
        producer.next_sequence = 0;
        self.end(producer_id, Abort);
        let known = u64::from(fenced.epoch) + 1;
        assert_eq!(self.group.apply(late_batch), PartitionReply::Fenced(Fenced::Stale { known }));
    }

    fn settle(&mut self, producer_id: u64, outcome: TransactionOutcome) {
        let producer = self.producer(producer_id);
        producer.is_open = false;
        producer.is_interrupted = false;
        for stored in &mut self.stored {
            if stored.producer_id == Some(producer_id) && stored.fate == Fate::Open {
                stored.fate = if outcome == Commit { Fate::Visible } else { Fate::Aborted };
            }
        }
    }

    fn send_late_entry(&mut self) {
        let Some(payload) = self.rng.pick(&self.late_entries).cloned() else { return };
        let reply = self.group.apply(payload);
        let is_ignored =
            matches!(reply, PartitionReply::Done | PartitionReply::Fenced(Fenced::Stale { .. }));
        assert!(is_ignored, "{reply:?}");
    }

    fn consume(&mut self) {
        let max = self.rng.range(1..12) as usize;
        let expected: Vec<_> = self.unconsumed().into_iter().take(max).collect();
        assert_eq!(self.group.consume(max), expected);
        self.consumed_to = expected.last().map_or(self.consumed_to, |last| last + 1);
    }

    /// Deletes a prefix of the log, which may include records of open transactions.
    fn purge(&mut self) {
        let Some(stored) = self.rng.pick(&self.stored) else { return };
        let before = self.rng.range(stored.offsets.start..stored.offsets.end + 1);
        let removed = self.visible().iter().filter(|offset| **offset < before).count() as u64;
        let purge = ExtensionCommand::Purge(Purge::before(Offset(before)));
        let reply = self.group.append(purge.payload(NOW, &Records::default()));
        assert_eq!(reply.end - reply.start, removed);
    }

    /// Restores a backup, which interrupts the open transactions and skips offsets.
    fn restore(&mut self) {
        let export = self.group.partition.export(self.group.partition.draft());
        self.group.import(export);
        self.group.apply(SkipIds::payload(NOW, NOW));
        for producer in self.producers.values_mut() {
            producer.is_interrupted = producer.is_open;
        }
    }

    /// Returns the stored offsets that no purge has deleted, each with its fate.
    fn retained(&self) -> impl Iterator<Item = (u64, Fate)> + '_ {
        let earliest = self.group.partition.earliest().0;
        let all = self
            .stored
            .iter()
            .flat_map(|stored| stored.offsets.clone().map(move |offset| (offset, stored.fate)));
        all.filter(move |(offset, _)| *offset >= earliest)
    }

    /// Returns the visible offsets. As in Kafka, an open transaction holds readers back even if a
    /// purge has deleted its records.
    fn visible(&self) -> Vec<u64> {
        let first_open = self.stored.iter().find(|stored| stored.fate == Fate::Open);
        let end = first_open.map_or(u64::MAX, |stored| stored.offsets.start);
        let visible =
            self.retained().filter(|(offset, fate)| *offset < end && *fate == Fate::Visible);
        visible.map(|(offset, _)| offset).collect()
    }

    fn unconsumed(&self) -> Vec<u64> {
        self.visible().into_iter().filter(|offset| *offset >= self.consumed_to).collect()
    }

    /// Reads from `from` on as a `read_committed` consumer does, in responses of random sizes.
    fn fetch_committed(&mut self, mut from: u64) -> Vec<u64> {
        let partition = &self.group.partition;
        let mut received = Vec::new();
        while from < partition.stable_end().0 {
            let end = partition.committed_read_end(Offset(from)).0;
            let in_range =
                |stored: &&Stored| stored.offsets.end > from && stored.offsets.start < end;
            let max = self.rng.range(1..20) as usize;
            let batches: Vec<_> = self.stored.iter().filter(in_range).take(max).collect();
            let next = batches.last().map_or(end, |last| last.offsets.end);
            let mut listed = partition.aborted_in(from..next);
            let mut dropped = BTreeSet::new();
            for stored in batches {
                let has_started = |(_, first): &mut (u64, u64)| *first < stored.offsets.end;
                dropped
                    .extend(listed.extract_if(.., has_started).map(|(producer, _)| Some(producer)));
                match stored.fate {
                    Fate::Marker(Abort) => {
                        dropped.remove(&stored.producer_id);
                    }
                    Fate::Marker(_) => (),
                    _ if dropped.contains(&stored.producer_id) => (),
                    _ => received.extend(stored.offsets.clone().filter(|offset| *offset >= from)),
                }
            }
            from = next;
        }
        received
    }

    fn check(&mut self) {
        let visible = self.visible();
        let partition = &self.group.partition;
        assert_eq!(self.group.scan(), visible);
        assert_eq!(partition.messages(), visible.len() as u64);
        assert_eq!(partition.has_messages_from(Offset(0)), !visible.is_empty());
        assert_eq!(partition.lag(SUBSCRIPTION), Some(self.unconsumed().len() as u64));
        let open = self.producers.values().filter(|producer| producer.is_open);
        assert_eq!(partition.open_transactions().count(), open.count());

        let earliest = partition.earliest().0;
        let from = self.rng.pick(&self.stored).map_or(0, |stored| stored.offsets.end - 1);
        let from = from.max(earliest);
        let expected: Vec<_> = visible.into_iter().filter(|offset| *offset >= from).collect();
        assert_eq!(self.fetch_committed(from), expected);
    }
}

#[test]
fn all_readers_see_exactly_committed_records() {
    for seed in sim::seeds(25) {
        let mut model = Model {
            rng: Rng::new(seed),
            group: Group::default(),
            stored: Vec::new(),
            producers: BTreeMap::new(),
            late_entries: Vec::new(),
            consumed_to: 0,
        };
        model.group.subscribe(Position::Earliest);
        let mut stable_end = Offset(0);
        for _ in 0..250 {
            model.step();
            model.check();
            assert!(model.group.partition.stable_end() >= stable_end);
            stable_end = model.group.partition.stable_end();
        }
    }
}

#[test]
fn subscription_from_latest_receives_transaction_that_commits_later() {
    let id = TransactionId::new(7, 0, 1);
    let mut group = Group::default();
    group.append(publish());
    group.open(id);
    group.append(transactional(id, 0, 2));
    group.append(publish());
    group.subscribe(Position::Latest);
    assert!(group.consume(9).is_empty());
    group.append(marker(id, Commit));
    assert_eq!(group.consume(9), [1, 2, 3]);
}

#[test]
fn transaction_that_was_open_at_earlier_time_is_found_after_its_commit() {
    let id = TransactionId::new(7, 0, 1);
    let mut group = Group::default();
    group.append(publish());
    group.open(id);
    group.append(transactional(id, 0, 2));
    group.restart();
    assert_eq!(group.partition.first_unstable_since(NOW + 5), Offset(1));
    group.append(frame::restamp(marker(id, Commit), NOW + 10));
    assert_eq!(group.partition.first_unstable_since(NOW + 5), Offset(1));
    assert_eq!(group.partition.first_unstable_since(NOW + 11), Offset(4));
    // The snapshot does not store where the transaction began.
    group.restart();
    assert_eq!(group.partition.first_unstable_since(NOW + 5), Offset(0));
    assert_eq!(group.partition.first_unstable_since(NOW + 11), Offset(4));
}

#[test]
fn seek_to_held_back_message_skips_earlier_ones() {
    let id = TransactionId::new(7, 0, 1);
    let mut group = Group::default();
    group.subscribe(Position::Earliest);
    group.open(id);
    group.append(transactional(id, 0, 2));
    group.append(publish());
    let seek = PartitionCommand::Seek { id: SUBSCRIPTION, to: Position::Offset(2) };
    assert_eq!(group.apply(command(&seek)), PartitionReply::Sought(Offset(2)));
    assert_eq!(group.partition.lag(SUBSCRIPTION), Some(0));
    assert!(group.consume(9).is_empty());
    group.append(marker(id, Commit));
    assert_eq!(group.consume(9), [2]);
}

#[test]
fn retention_waits_for_open_transaction() {
    let id = TransactionId::new(7, 0, 1);
    let mut group = Group::default();
    let retention = Retention { bytes: Some(60), age_ms: Some(1_000) };
    group.apply(command(&PartitionCommand::Configure { version: 1, retention }));
    group.open(id);
    for first in 0..3 {
        group.append(transactional(id, first, 1));
    }
    group.apply(frame::restamp(command(&PartitionCommand::Trim), NOW + 5_000));
    assert_eq!(group.partition.earliest(), Offset(0));
    // A due time in the past would make the leader propose trims in a loop.
    assert_eq!(group.partition.next_trim(), None);
    group.append(marker(id, Abort));
    assert_eq!(group.partition.earliest(), Offset(3));
    assert_eq!(group.partition.aborted_in(3..4), [(7, 0)]);
    group.apply(frame::restamp(command(&PartitionCommand::Trim), NOW + 10_000));
    assert!(group.partition.aborted_in(0..4).is_empty());
}

#[test]
fn producer_with_open_transaction_is_not_evicted() {
    let id = TransactionId::new(u64::MAX, 0, 1);
    let mut group = Group::default();
    group.open(id);
    group.append(transactional(id, 0, 1));
    for producer_id in 0..=MAX_PRODUCERS as u64 {
        let origin = BatchOrigin::Sequence(RecordSequence::new(producer_id, 0, 0, false));
        group.append(frame::restamp(batch(origin, 1), NOW + 1));
    }
    group.append(transactional(id, 1, 1));
}

#[test]
fn idempotent_batch_within_transaction_is_rejected() {
    let id = TransactionId::new(7, 0, 1);
    let mut group = Group::default();
    group.open(id);
    let idempotent = batch(BatchOrigin::Sequence(RecordSequence::new(7, 0, 0, false)), 1);
    assert_eq!(group.apply(idempotent), PartitionReply::Fenced(Fenced::TRANSACTION_STATE));
}

#[test]
fn commit_of_later_transaction_does_not_commit_open_one() {
    let id = TransactionId::new(7, 0, 1);
    let mut group = Group::default();
    group.open(id);
    group.append(transactional(id, 0, 1));
    group.append(publish());
    assert_eq!(group.apply(marker(TransactionId::new(7, 0, 2), Commit)), PartitionReply::Done);
    assert_eq!(group.scan(), [1]);
}

#[test]
fn open_transactions_are_limited() {
    let mut group = Group::default();
    for producer_id in 0..MAX_OPEN_TRANSACTIONS as u64 {
        group.open(TransactionId::new(producer_id, 0, 1));
    }
    let surplus = TransactionId::new(u64::MAX, 0, 1);
    assert_eq!(group.apply(surplus.open_payload(NOW)), PartitionReply::Fenced(Fenced::TooMany));
    group.append(marker(TransactionId::new(0, 0, 1), Abort));
    group.open(surplus);
}

#[test]
fn committed_transaction_costs_few_bytes_of_state() {
    const TRANSACTIONS: u32 = 3_000;
    let mut group = Group::default();
    for number in 0..TRANSACTIONS {
        let id = TransactionId::new(7, 0, u64::from(number) + 1);
        group.open(id);
        group.append(transactional(id, number * 10, 10));
        group.append(marker(id, Commit));
    }
    let bytes = group.partition.snapshot()().len();
    assert!(bytes < 6 * TRANSACTIONS as usize, "{bytes}");
}

/// Returns a log in which the entries 1 to 3 are an aborted transaction with one record, and the entries
/// 4 to 6 a committed one with two.
fn aborted_then_committed() -> Group {
    let mut group = Group::default();
    for (number, outcome) in [(1, Abort), (2, Commit)] {
        let id = TransactionId::new(7, 0, number.into());
        group.open(id);
        group.append(transactional(id, number - 1, number));
        group.append(marker(id, outcome));
    }
    group
}

#[test]
fn salvage_keeps_committed_records_whatever_other_entry_is_lost() {
    for lost in 1..=4 {
        let mut group = aborted_then_committed();
        group.salvage(Index(lost), None);
        let visible = group.scan();
        assert_eq!(visible.len(), 2, "{lost}");
        assert_eq!(visible[1] + 2, group.partition.stable_end().0, "{lost}");
        assert_eq!(group.partition.open_transactions().count(), 0, "{lost}");
    }
}

#[test]
fn salvage_leaves_transaction_with_lost_marker_to_its_coordinator() {
    let mut group = aborted_then_committed();
    group.salvage(Index(6), None);
    assert!(group.scan().is_empty());
    group.append(marker(TransactionId::new(7, 0, 2), Commit));
    assert_eq!(group.scan(), [2, 3]);
}

#[test]
fn response_ends_where_abort_marker_was_lost() {
    let mut group = aborted_then_committed();
    let snapshot = group.partition.snapshot()();
    group.salvage(Index(3), Some(snapshot));
    assert_eq!(group.scan(), [2, 3]);
    assert_eq!(group.partition.committed_read_end(Offset(0)), Offset(2));
    assert_eq!(group.partition.committed_read_end(Offset(2)), Offset(5));
    assert!(group.partition.aborted_in(2..5).is_empty());
}
