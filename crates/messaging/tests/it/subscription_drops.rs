//! The drop counters of subscriptions, and dead letters that are redriven to them.

use std::ops::Range;

use bytes::Bytes;
use consensus::Index;
use messaging::config::{Retention, SubscriptionConfig};
use messaging::dispatch::PerGroup;
use messaging::extension::{DeadLetter, ExtensionCommand, Purge, Redrive};
use messaging::frame::{self, Envelope, RecordSize, Records};
use messaging::ids::{Epoch, MessageId, Millis, Offset, SubscriptionId};
use messaging::partition::keyed::SUPERSEDED_MS;
use messaging::partition::{Key, KeyedRecord, Partition, PartitionCommand, PartitionReply};
use messaging::subscription::{
    DropCounters, MAX_REDRIVEN, Position, ScannedMessage, Settle, SettleReason,
};

const ID: SubscriptionId = SubscriptionId(1);
const OTHER: SubscriptionId = SubscriptionId(2);
const KEY_HASH: Option<u64> = Some(7);

#[derive(Default)]
struct Group {
    partition: Partition,
    index: u64,
    now: Millis,
}

fn records(count: usize) -> Records {
    let mut records = Records::default();
    for _ in 0..count {
        records.push(&Envelope::default(), b"body");
    }
    records
}

impl Group {
    fn subscribed(config: &SubscriptionConfig) -> Self {
        let mut group = Self::default();
        for id in [ID, OTHER] {
            let name = "s".parse().unwrap();
            let config = config.clone();
            let start = Position::Earliest;
            group.run(&PartitionCommand::PutSubscription { id, name, version: 1, config, start });
        }
        group.partition.lead(Epoch(1));
        group
    }

    fn upgraded() -> Self {
        let mut group = Self::subscribed(&SubscriptionConfig::default());
        group.apply(&ExtensionCommand::Upgrade.payload(0, &Records::default()));
        group
    }

    fn apply(&mut self, payload: &Bytes) -> PartitionReply {
        self.index += 1;
        self.partition.apply(Index(self.index), payload)
    }

    fn run(&mut self, command: &PartitionCommand) {
        self.apply(&frame::encode(self.now, command, &Records::default()));
    }

    fn publish(&mut self, count: usize) {
        let records = records(count);
        let sizes = records.sizes.clone();
        let command = PartitionCommand::Publish { idempotency_key: None, sizes };
        self.apply(&frame::encode(self.now, &command, &records));
    }

    fn limit_bytes(&mut self, bytes: u64) {
        let retention = Retention { age_ms: None, bytes: Some(bytes) };
        self.run(&PartitionCommand::Configure { version: 1, retention });
    }

    fn settle(&mut self, why: SettleReason, id: u64) {
        let generation = self.partition.subscription(ID).unwrap().generation();
        let settle = Settle { generation, why, items: vec![(id, 1)] };
        self.run(&PartitionCommand::Settle { id: ID, settle });
    }

    /// Redrives the dead letters with these ids, all from offset 0. Returns how many were accepted.
    fn redrive(&mut self, ids: Range<u64>) -> u64 {
        let records = records(ids.clone().count());
        let offset = Offset(0);
        let key_hash = KEY_HASH;
        let size = records.sizes[0];
        let letters = ids.map(|id| DeadLetter { id: MessageId(id), offset, key_hash, size });
        let redrive = Redrive { subscription: ID, queue_group: 9, letters: letters.collect() };
        match self.apply(&ExtensionCommand::Redrive(redrive).payload(self.now, &records)) {
            PartitionReply::Published(accepted) => accepted.count,
            other => panic!("{other:?}"),
        }
    }

    /// Purges a partition whose messages are all in one span. Returns the number of removed messages.
    fn purge(&mut self, before: u64) -> u64 {
        let mut purge = Purge::before(Offset(before));
        purge.span_bytes = before * records(1).len() as u64;
        match self.apply(&ExtensionCommand::Purge(purge).payload(self.now, &Records::default())) {
            PartitionReply::Published(purged) => purged.count,
            other => panic!("{other:?}"),
        }
    }

    /// Pulls everything that is deliverable. All messages have the same key.
    fn pull(&mut self, id: SubscriptionId) -> Vec<u64> {
        let mut leading = self.partition.subscription_mut(id).unwrap();
        loop {
            let pulled = leading.pull(self.now, 99, PerGroup::One, None).unwrap();
            let Some(range) = pulled.feed.filter(|_| pulled.taken.is_empty()) else {
                return pulled.taken.iter().map(|taken| taken.id).collect();
            };
            let fed = range.clone().map(|offset| ScannedMessage {
                offset,
                wanted: true,
                group: KEY_HASH,
            });
            leading.feed(range, &fed.collect::<Vec<_>>());
        }
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.partition = Partition::new();
        self.partition.restore(snapshot).unwrap();
        self.partition.lead(Epoch(2));
    }

    fn restart(&mut self) {
        let snapshot = self.partition.snapshot()();
        self.restore(&snapshot);
    }

    fn drops(&self, id: SubscriptionId) -> DropCounters {
        self.partition.subscription(id).unwrap().drops()
    }
}

#[test]
fn entries_have_stable_encoding_and_need_version_7() {
    let upgrade = ExtensionCommand::Upgrade.payload(2, &Records::default());
    assert_eq!(upgrade[..], [7, 2, 0, 0, 0, 0, 0, 0, 0, 126, 0]);
    let size = RecordSize { envelope: 5, body: 6 };
    let letters =
        vec![DeadLetter { id: MessageId(3), offset: Offset(4), key_hash: KEY_HASH, size }];
    let redrive = ExtensionCommand::Redrive(Redrive { subscription: ID, queue_group: 9, letters });
    let redrive = redrive.payload(2, &Records::default());
    assert_eq!(redrive[9..], [126, 1, 1, 9, 1, 3, 4, 1, 7, 5, 6]);
    assert_eq!((frame::needed(&upgrade), frame::needed(&redrive)), (7, 7));
}

#[test]
fn retention_before_upgrade_counts_nothing_and_keeps_snapshot_version() {
    let mut group = Group::subscribed(&SubscriptionConfig::default());
    group.publish(3);
    group.limit_bytes(1);
    assert_eq!((group.drops(ID), group.partition.snapshot()()[0]), (DropCounters::default(), 4));
}

#[test]
fn retention_counts_unsettled_messages_of_each_subscription_across_restart() {
    let mut group = Group::upgraded();
    group.publish(5);
    group.pull(ID);
    for offset in [0, 3] {
        group.settle(SettleReason::Acked, offset);
    }
    group.limit_bytes(1);
    group.restart();
    assert_eq!((group.drops(ID).retention, group.drops(OTHER).retention), (3, 5));
}

#[test]
fn publish_that_fits_byte_limit_is_not_removed_with_older_messages() {
    let mut group = Group::upgraded();
    group.limit_bytes(records(20).len() as u64);
    group.publish(1);
    group.publish(20);
    assert_eq!((group.partition.messages(), group.drops(ID).retention), (20, 1));
}

#[test]
fn compacted_partition_counts_compaction_and_retention_separately() {
    let mut group = Group::upgraded();
    let stored = records(5);
    let keyed =
        [1, 1, 1, 1, 2].map(|key| KeyedRecord { key: Key([key; 16]), size: stored.sizes[0] });
    let idempotency_key = None;
    let producer = None;
    let records = keyed.to_vec();
    let publish = PartitionCommand::PublishKeyed { idempotency_key, producer, records };
    group.apply(&frame::encode(0, &publish, &stored));
    group.settle(SettleReason::Acked, 1);
    group.now = SUPERSEDED_MS;
    group.limit_bytes(1);
    group.restart();
    assert_eq!(group.drops(ID), DropCounters { retention: 2, compaction: 2, seek: 0 });
}

#[test]
fn seek_counts_only_unsettled_messages_that_it_skips() {
    let mut group = Group::upgraded();
    group.publish(5);
    group.settle(SettleReason::Acked, 2);
    for to in [Position::Offset(4), Position::Earliest] {
        group.run(&PartitionCommand::Seek { id: ID, to });
        assert_eq!(group.drops(ID).seek, 3);
    }
}

#[test]
fn redriven_message_survives_late_settlement_retention_seek_and_restart() {
    let mut group = Group::upgraded();
    group.publish(1);
    assert_eq!(group.redrive(1..2), 1);
    let entry = Index(group.index);
    group.settle(SettleReason::DeadLettered, 0);
    group.limit_bytes(1);
    group.run(&PartitionCommand::Seek { id: ID, to: Position::Latest });
    group.restart();
    assert_eq!(group.redrive(1..2), 1, "a retry is accepted without a second copy");
    assert_eq!(
        (group.partition.lag(ID), group.partition.retained()),
        (Some(1), vec![entry..=entry])
    );
    assert!(group.pull(OTHER).is_empty());
    let pulled = group.pull(ID);
    assert_eq!(pulled.len(), 1);
    group.settle(SettleReason::Acked, pulled[0]);
    assert_eq!((group.partition.lag(ID), group.partition.retained()), (Some(0), Vec::new()));
}

#[test]
fn redriven_message_in_flight_blocks_newer_messages_of_its_key() {
    let config = SubscriptionConfig { ordered_by_key: true, ..SubscriptionConfig::default() };
    let mut group = Group::subscribed(&config);
    group.redrive(1..3);
    for _ in 0..2 {
        let pulled = group.pull(ID);
        assert_eq!(pulled.len(), 1);
        assert!(group.partition.subscription(ID).unwrap().redriven().contains_key(&pulled[0]));
        group.publish(1);
        assert!(group.pull(ID).is_empty());
        group.settle(SettleReason::Acked, pulled[0]);
    }
    assert_eq!(group.pull(ID), [0]);
}

#[test]
fn redrive_beyond_limit_accepts_only_leading_dead_letters() {
    let mut group = Group::upgraded();
    let max = MAX_REDRIVEN as u64;
    assert_eq!(group.redrive(0..max + 5), max);
    assert_eq!(group.partition.lag(ID), Some(max));
}

#[test]
fn export_keeps_message_that_was_redriven_and_dead_lettered_during_backup() {
    let mut group = Group::upgraded();
    let mut draft = group.partition.draft();
    group.redrive(1..2);
    let entry = Index(group.index);
    draft.observe(&group.partition);
    let id = group.pull(ID)[0];
    group.settle(SettleReason::DeadLettered, id);
    assert_eq!(draft.entries(), [entry..=entry]);
    let export = group.partition.export(draft);
    let mut snapshot = Vec::new();
    let entries = export.encode(&mut |part| {
        snapshot.extend_from_slice(&part.into_bytes());
        Ok(())
    });
    assert_eq!(entries.unwrap(), [entry..=entry]);
    group.restore(&snapshot);
    assert_eq!(group.pull(ID), [id]);
}

#[test]
fn purge_entry_has_stable_encoding_and_needs_version_8() {
    let mut purge = Purge::before(Offset(3));
    purge.span_bytes = 4;
    purge.at_ms = 5;
    let payload = ExtensionCommand::Purge(purge).payload(2, &Records::default());
    assert_eq!(payload[..], [8, 2, 0, 0, 0, 0, 0, 0, 0, 126, 2, 3, 4, 5]);
    assert_eq!(frame::needed(&payload), 8);
}

#[test]
fn purge_within_span_survives_snapshot_and_ends_with_retention() {
    let size = records(1).len() as u64;
    let mut group = Group::subscribed(&SubscriptionConfig::default());
    group.publish(10);
    assert_eq!(group.pull(ID).len(), 10);
    group.settle(SettleReason::Acked, 1);
    assert_eq!([group.purge(3), group.purge(4), group.purge(2)], [3, 1, 0]);
    assert_eq!(group.partition.snapshot()()[0], 8);
    group.restart();
    let partition = &group.partition;
    assert_eq!((partition.earliest(), partition.messages()), (Offset(4), 6));
    assert_eq!(partition.bytes(), 6 * size);
    assert_eq!([group.drops(ID).seek, group.drops(OTHER).seek], [3, 4]);
    assert_eq!(group.pull(OTHER), [4, 5, 6, 7, 8, 9]);

    // The purged messages do not count toward the limit.
    group.limit_bytes(6 * size);
    assert_eq!(group.partition.messages(), 6);
    group.publish(1);
    assert_eq!((group.partition.earliest(), group.partition.bytes()), (Offset(10), size));
    assert_eq!((group.drops(OTHER).retention, group.partition.snapshot()()[0]), (6, 7));
    assert_eq!((group.purge(99), group.partition.earliest()), (1, Offset(11)));
    assert_eq!(group.partition.retained(), []);
}

#[test]
fn purge_of_compacted_partition_removes_limited_number_per_entry() {
    let mut group = Group::subscribed(&SubscriptionConfig::default());
    let bodies = records(10_003);
    let keyed =
        |(key, size): (u128, &RecordSize)| KeyedRecord { key: Key(key.to_be_bytes()), size: *size };
    let records = (0..).zip(&bodies.sizes).map(keyed).collect();
    let publish = PartitionCommand::PublishKeyed { idempotency_key: None, producer: None, records };
    group.apply(&frame::encode(0, &publish, &bodies));
    assert_eq!([group.purge(10_002), group.purge(10_002)], [10_000, 2]);
    assert_eq!((group.drops(ID).seek, group.pull(ID)), (10_002, vec![10_002]));
}
