//! Model test of a compacted partition against a plain list of the published messages.

use std::collections::BTreeMap;

use consensus::Index;
use messaging::config::{Policy, Retention, SubscriptionConfig};
use messaging::frame::{self, Envelope, Records};
use messaging::ids::{Epoch, Offset};
use messaging::partition::keyed::{MAX_SUPERSEDED, SUPERSEDED_MS, TOMBSTONE_MS};
use messaging::partition::{Key, KeyedRecord, Partition, PartitionCommand, PartitionReply};
use messaging::relocation::MessageStore;
use messaging::subscription::{Position, ScannedMessage, SettleReply};
use proptest::prelude::*;

use crate::partition_model::{PartitionHost, SUBSCRIPTION};
use crate::relocation;

fn key(number: u32) -> Key {
    let mut key = [0; 16];
    key[..4].copy_from_slice(&number.to_le_bytes());
    Key(key)
}

impl PartitionHost {
    /// Publishes one batch. A message's body is its offset, and a tombstone's is empty.
    pub(crate) fn publish_keyed(&mut self, batch: &[(u32, bool)]) -> PartitionReply {
        let mut records = Records::default();
        for (offset, (_, is_tombstone)) in (self.partition.next().0..).zip(batch) {
            let body = if *is_tombstone { String::new() } else { offset.to_string() };
            records.push(&Envelope::default(), body.as_bytes());
        }
        let sizes = records.sizes.iter();
        let keyed = batch
            .iter()
            .zip(sizes)
            .map(|((number, _), size)| KeyedRecord { key: key(*number), size: *size });
        let idempotency_key = None;
        let producer = None;
        let keyed = keyed.collect();
        let command = PartitionCommand::PublishKeyed { idempotency_key, producer, records: keyed };
        self.append(frame::encode(self.now, &command, &records))
    }

    /// Reads all live messages from the log.
    pub(crate) fn live(&self) -> Vec<(u64, String)> {
        let Some(keyed) = self.partition.keyed() else { return Vec::new() };
        let read = keyed.from(Offset(0)).map(|(offset, kept)| {
            let payload = &self.log[usize::try_from(kept.index.0).unwrap() - 1];
            let body = frame::record(payload, kept.at as usize, kept.size).unwrap().body;
            (offset.0, String::from_utf8(body.to_vec()).unwrap())
        });
        read.collect()
    }

    /// Replaces the partition with one restored from its snapshot.
    pub(crate) fn restore(&mut self) {
        let mut restored = Partition::new();
        restored.restore(&self.partition.snapshot()()).unwrap();
        restored.lead(Epoch(1));
        self.partition = restored;
    }
}

/// A published message and its current state.
#[derive(Clone, Debug)]
struct Message {
    key: u32,
    is_tombstone: bool,
    at_ms: u64,
    index: u64,
    bytes: u64,
    is_removed: bool,
    is_settled: bool,
    is_in_flight: bool,
}

#[derive(Default)]
struct Model {
    messages: Vec<Message>,
    retention: Retention,
}

impl Model {
    fn publish(&mut self, host: &PartitionHost, batch: &[(u32, bool)]) {
        for (key, is_tombstone) in batch {
            let offset = self.messages.len();
            let body = if *is_tombstone { 0 } else { offset.to_string().len() };
            let mut envelope = Records::default();
            envelope.push(&Envelope::default(), b"");
            self.messages.push(Message {
                key: *key,
                is_tombstone: *is_tombstone,
                at_ms: host.now,
                index: host.log.len() as u64,
                bytes: envelope.sizes[0].total() + body as u64,
                is_removed: false,
                is_settled: false,
                is_in_flight: false,
            });
        }
    }

    /// Removes the messages that an entry with timestamp `now` compacts or expires.
    fn trim(&mut self, now: u64) {
        for at in 0..self.messages.len() {
            let message = &self.messages[at];
            let newer = self.messages[at + 1..].iter().find(|other| other.key == message.key);
            let is_superseded = newer.is_some_and(|newer| newer.at_ms + SUPERSEDED_MS <= now);
            let is_expired = message.is_tombstone && message.at_ms + TOMBSTONE_MS <= now;
            let oldest = self.retention.age_ms.map_or(0, |age| now.saturating_sub(age));
            self.messages[at].is_removed |= is_superseded || is_expired || message.at_ms < oldest;
        }
        let live = |message: &&mut Message| !message.is_removed;
        let mut bytes: u64 =
            self.messages.iter_mut().filter(live).map(|message| message.bytes).sum();
        for message in self.messages.iter_mut().filter(live) {
            if self.retention.bytes.is_none_or(|max| bytes <= max) {
                break;
            }
            message.is_removed = true;
            bytes -= message.bytes;
        }
    }

    /// Follows the messages that the entries after `last_index` have relocated.
    fn relocate(&mut self, host: &PartitionHost, last_index: u64) {
        let Some(keyed) = host.partition.keyed() else { return };
        for (offset, record) in keyed.from(Offset(0)) {
            let message = &mut self.messages[usize::try_from(offset.0).unwrap()];
            assert_eq!(record.at_ms, message.at_ms);
            if record.index.0 > last_index {
                message.index = record.index.0;
            }
        }
    }

    fn live(&self) -> impl Iterator<Item = (u64, &Message)> {
        (0..).zip(&self.messages).filter(|(_, message)| !message.is_removed)
    }

    fn check(&self, host: &PartitionHost) -> Result<(), TestCaseError> {
        let body = |(offset, message): (u64, &Message)| {
            (offset, if message.is_tombstone { String::new() } else { offset.to_string() })
        };
        prop_assert_eq!(host.live(), self.live().map(body).collect::<Vec<_>>());
        let partition = &host.partition;
        let next = self.messages.len() as u64;
        let first = self.live().next().map_or(next, |(offset, _)| offset);
        prop_assert_eq!((partition.earliest().0, partition.next().0), (first, next));
        prop_assert_eq!(partition.messages(), self.live().count() as u64);
        prop_assert_eq!(
            partition.bytes(),
            self.live().map(|(_, message)| message.bytes).sum::<u64>()
        );
        // A log entry is retained as long as any of its messages is live.
        let mut entries: Vec<u64> = self.live().map(|(_, message)| message.index).collect();
        entries.dedup();
        entries.sort_unstable();
        let pinned = relocation::record_bytes(&host.log, &entries);
        prop_assert_eq!(MessageStore::Partition(partition).pinned_bytes(), pinned);
        let retained = partition.retained().into_iter();
        let retained: Vec<u64> =
            retained.flat_map(|range| range.start().0..=range.end().0).collect();
        prop_assert_eq!(retained, entries);
        self.check_subscription(partition, next)
    }

    fn check_subscription(&self, partition: &Partition, next: u64) -> Result<(), TestCaseError> {
        let unsettled: Vec<u64> = self
            .live()
            .filter(|(_, message)| !message.is_settled)
            .map(|(offset, _)| offset)
            .collect();
        prop_assert_eq!(partition.lag(SUBSCRIPTION), Some(unsettled.len() as u64));
        let subscription = partition.subscription(SUBSCRIPTION).unwrap();
        let floor = unsettled.first().copied().unwrap_or(next);
        prop_assert_eq!(subscription.floor(), floor);
        // Compacted offsets must not split the settled ranges.
        let is_first = |at: &u64| subscription.is_settled(*at) && !subscription.is_settled(at - 1);
        let ranges = (floor + 1..next).filter(is_first).count();
        prop_assert!(ranges <= unsettled.len(), "{} ranges", ranges);
        Ok(())
    }
}

#[derive(Clone, Debug)]
enum Step {
    Publish(Vec<(u32, bool)>),
    Wait(u64),
    Trim,
    Pull(usize),
    Ack(prop::sample::Index),
    Seek(prop::sample::Index),
    Restore,
    Relocate,
}

fn step() -> impl Strategy<Value = Step> {
    let message = (0_u32..6, prop::bool::weighted(0.2));
    let wait = prop_oneof![4 => 1..SUPERSEDED_MS, 1 => TOMBSTONE_MS / 2..TOMBSTONE_MS];
    prop_oneof![
        8 => proptest::collection::vec(message, 1..5).prop_map(Step::Publish),
        4 => wait.prop_map(Step::Wait),
        2 => Just(Step::Trim),
        4 => (1_usize..6).prop_map(Step::Pull),
        8 => any::<prop::sample::Index>().prop_map(Step::Ack),
        1 => any::<prop::sample::Index>().prop_map(Step::Seek),
        1 => Just(Step::Restore),
        2 => Just(Step::Relocate),
    ]
}

fn subscribe(host: &mut PartitionHost) {
    let policy = Policy { ack_timeout_ms: u64::MAX, ..Policy::default() };
    let config = SubscriptionConfig { policy, ..SubscriptionConfig::default() };
    host.subscribe(config, Position::Earliest);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn compacted_partition_matches_model(
        steps in proptest::collection::vec(step(), 1..150),
        bytes in prop_oneof![4 => Just(None), 1 => (50_u64..200).prop_map(Some)],
        age_ms in prop_oneof![4 => Just(None), 1 => (SUPERSEDED_MS / 2..TOMBSTONE_MS).prop_map(Some)],
    ) {
        let mut host = PartitionHost::new();
        let retention = Retention { bytes, age_ms };
        let mut model = Model { retention, ..Model::default() };
        host.propose(&PartitionCommand::Configure { version: 1, retention });
        subscribe(&mut host);
        for step in steps {
            match step {
                Step::Publish(batch) => {
                    host.publish_keyed(&batch);
                    model.publish(&host, &batch);
                    model.trim(host.now);
                }
                Step::Wait(ms) => host.now += ms,
                Step::Trim => {
                    host.propose(&PartitionCommand::Trim);
                    model.trim(host.now);
                }
                Step::Pull(max) => {
                    let unsettled = model.live().filter(|(_, message)| !message.is_settled);
                    let free = unsettled.filter(|(_, message)| !message.is_in_flight);
                    let free: Vec<u64> = free.map(|(offset, _)| offset).take(max).collect();
                    let pulled = host.pull(max, |_| unreachable!("nothing is filtered"));
                    let pulled: Vec<u64> = pulled.into_iter().map(|(offset, _)| offset).collect();
                    prop_assert_eq!(&pulled, &free);
                    for offset in pulled {
                        model.messages[usize::try_from(offset).unwrap()].is_in_flight = true;
                    }
                }
                Step::Ack(pick) => {
                    let messages = (0..).zip(&mut model.messages);
                    let in_flight = messages.filter(|(_, message)| message.is_in_flight);
                    let mut in_flight: Vec<(u64, &mut Message)> = in_flight.collect();
                    if in_flight.is_empty() {
                        continue;
                    }
                    let at = pick.index(in_flight.len());
                    let (offset, message) = &mut in_flight[at];
                    let is_live = !message.is_removed;
                    let settled = if is_live { SettleReply::Settled } else { SettleReply::Unknown };
                    prop_assert_eq!(host.ack(*offset, 1), settled);
                    message.is_in_flight = false;
                    message.is_settled = true;
                }
                Step::Seek(to) => {
                    let to = to.index(model.messages.len() + 1) as u64;
                    let seek = PartitionCommand::Seek { id: SUBSCRIPTION, to: Position::Offset(to) };
                    let next = model.messages.len() as u64;
                    let live = model.live().find(|(offset, _)| to <= *offset);
                    let reached = live.map_or(next, |(offset, _)| offset);
                    prop_assert_eq!(host.propose(&seek), PartitionReply::Sought(Offset(reached)));
                    for (offset, message) in (0..).zip(&mut model.messages) {
                        message.is_in_flight = false;
                        message.is_settled = offset < to;
                    }
                }
                Step::Relocate => {
                    let last_index = host.log.len() as u64;
                    host.relocate();
                    model.relocate(&host, last_index);
                }
                Step::Restore => {
                    host.restore();
for message in &mut model.messages {
message.is_in_flight = false;
}
                }
            }
            model.check(&host)?;
        }
        // Without further publishes, every due trim removes something, and trimming terminates.
        while let Some(due) = host.partition.next_trim() {
            let before = host.partition.messages();
            host.now = host.now.max(due);
            host.propose(&PartitionCommand::Trim);
            model.trim(host.now);
            model.check(&host)?;
            prop_assert!(host.partition.messages() < before);
        }
    }

    /// A reader that reads in chunks, however slowly, ends with the newest value of every key.
    #[test]
    fn slow_reader_never_misses_newest_value(
        steps in proptest::collection::vec((0_u32..5, 0..2 * SUPERSEDED_MS, 0_usize..3), 1..200),
    ) {
        let mut host = PartitionHost::new();
        let mut newest = BTreeMap::new();
        let mut seen = BTreeMap::new();
        let mut position = 0;
        let mut keys = Vec::new();
        let mut read = |host: &PartitionHost, keys: &[u32], max: usize| {
            let live = host.live().into_iter().filter(|(offset, _)| position <= *offset);
            for (offset, body) in live.take(max).collect::<Vec<_>>() {
                seen.insert(keys[usize::try_from(offset).unwrap()], body);
                position = offset + 1;
            }
            seen.clone()
        };
        for (key, wait, max) in steps {
            host.now += wait;
            newest.insert(key, host.partition.next().0.to_string());
            host.publish_keyed(&[(key, false)]);
            keys.push(key);
            read(&host, &keys, max);
        }
        prop_assert_eq!(read(&host, &keys, usize::MAX), newest);
    }
}

#[test]
fn compacted_message_is_not_delivered_and_does_not_block_its_key() {
    let mut host = PartitionHost::new();
    let policy = Policy { ack_timeout_ms: u64::MAX, ..Policy::default() };
    let config =
        SubscriptionConfig { policy, ordered_by_key: true, ..SubscriptionConfig::default() };
    host.subscribe(config, Position::Earliest);
    host.publish_keyed(&[(7, false), (8, false), (7, false), (9, false)]);
    let classify = |offset| ScannedMessage { offset, wanted: offset != 3, group: Some(offset % 2) };
    let offsets = |taken: Vec<(u64, u32)>| taken.into_iter().map(|(at, _)| at).collect::<Vec<_>>();
    // Pull one at a time: a larger pull would return both messages of a key.
    assert_eq!([0, 1].map(|_| offsets(host.pull(1, classify))), [[0], [1]]);
    host.now += SUPERSEDED_MS;
    host.propose(&PartitionCommand::Trim);
    assert_eq!(
        offsets(host.pull(9, classify)),
        [2],
        "the compacted message does not block its key"
    );
    assert_eq!(host.ack(0, 1), SettleReply::Unknown);
    assert_eq!((host.ack(1, 1), host.ack(2, 1)), (SettleReply::Settled, SettleReply::Settled));
    let mut leading = host.partition.subscription_mut(SUBSCRIPTION).unwrap();
    let delivered = leading.take_progress(99).unwrap();
    host.propose(&PartitionCommand::Delivered { id: SUBSCRIPTION, delivered });
    assert_eq!(host.partition.lag(SUBSCRIPTION), Some(0));
    assert_eq!(host.partition.subscription(SUBSCRIPTION).unwrap().floor(), 4);
}

#[test]
fn compaction_between_settled_messages_merges_their_ranges() {
    let mut host = PartitionHost::new();
    subscribe(&mut host);
    host.publish_keyed(&[(0, false), (1, false), (1, false), (1, false), (1, false)]);
    assert_eq!(host.pull(5, |_| unreachable!("nothing is filtered")).len(), 5);
    assert_eq!([1, 3].map(|offset| host.ack(offset, 1)), [SettleReply::Settled; 2]);
    host.now += SUPERSEDED_MS;
    host.propose(&PartitionCommand::Trim);
    assert_eq!(host.partition.messages(), 2, "the newest of each key");
    let subscription = host.partition.subscription(SUBSCRIPTION).unwrap();
    assert_eq!((0..5).filter(|at| subscription.is_settled(*at)).collect::<Vec<_>>(), [1, 2, 3]);
}

#[test]
fn superseded_messages_are_limited() {
    let mut host = PartitionHost::new();
    let batch = vec![(1, false); 1 << 10];
    for _ in 0..=MAX_SUPERSEDED >> 10 {
        host.publish_keyed(&batch);
    }
    assert_eq!(host.partition.messages(), MAX_SUPERSEDED as u64 + 1);
    assert_eq!(host.partition.retained(), [Index(1)..=Index(65)]);
    host.restore();
    host.publish_keyed(&[(1, false)]);
    assert_eq!(host.partition.messages(), MAX_SUPERSEDED as u64 + 1);
}

#[test]
fn mixing_keyed_and_plain_publishes_is_rejected() {
    let mut host = PartitionHost::new();
    host.publish_keyed(&[(1, false)]);
    assert_eq!(host.publish(1, None), PartitionReply::NotUnderstood);
    let mut host = PartitionHost::new();
    host.publish(1, None);
    assert_eq!(host.publish_keyed(&[(1, false)]), PartitionReply::NotUnderstood);
    assert_eq!((host.partition.next(), host.read(0)), (Offset(1), Some(0)));
}
