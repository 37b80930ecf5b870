//! Idempotency keys, dedup ids and the sources of moved messages last for their whole windows.

use bytes::Bytes;
use consensus::Index;
use messaging::config::QueueConfig;
use messaging::dedup::{MAX_WINDOW_BYTES, RETAINING_VERSION};
use messaging::frame::{self, Envelope, Records};
use messaging::partition::{
    DedupBatch, IDEMPOTENCY_WINDOW_MS, MovedSources, Partition, PartitionCommand, PartitionReply,
};
use messaging::queue::{Outgoing, Queue, QueueCommand, QueueReply, Source};

pub(crate) const NOW: u64 = 1_000;
const EXPIRED: u64 = NOW + IDEMPOTENCY_WINDOW_MS;
/// More keys than an entry of an earlier version lets a group keep.
const MANY: u64 = 100_100;
/// The number of [`large_key`]s that fills a window.
const LARGE_KEYS: u64 = 64;

fn large_key(number: u64) -> String {
    format!("{number}{}", "k".repeat(MAX_WINDOW_BYTES / LARGE_KEYS as usize))
}

pub(crate) fn records() -> Records {
    let mut records = Records::default();
    records.push(&Envelope::default(), b"body");
    records
}

fn old_publish(now: u64, idempotency_key: Option<String>) -> Bytes {
    let records = records();
    let sizes = records.sizes.clone();
    frame::encode(now, &PartitionCommand::Publish { idempotency_key, sizes }, &records)
}

fn publish(now: u64, key: String) -> Bytes {
    frame::with_min_version(old_publish(now, Some(key)), RETAINING_VERSION)
}

pub(crate) fn source(message: u64) -> Source {
    Source { group: 9, subscription: 0, message }
}

pub(crate) fn moved_publish(message: u64) -> Bytes {
    MovedSources::new([source(message)]).payload(|key| publish(NOW, key))
}

pub(crate) fn send(now: u64, idempotency_key: Option<String>, message: Outgoing) -> Bytes {
    let records = records();
    let messages = vec![Outgoing { size: records.sizes[0], ..message }];
    let payload = frame::encode(now, &QueueCommand::Send { idempotency_key, messages }, &records);
    frame::with_min_version(payload, RETAINING_VERSION)
}

pub(crate) fn queue(config: QueueConfig) -> Queue {
    let mut queue = Queue::new();
    let configure = QueueCommand::Configure { version: 1, config };
    queue.apply(Index(1), &frame::encode(NOW, &configure, &Records::default()));
    queue
}

#[test]
fn first_key_survives_many_later_ones_unless_entries_are_of_earlier_version() {
    for (version, messages) in [(RETAINING_VERSION, MANY), (RETAINING_VERSION - 1, MANY + 1)] {
        let mut partition = Partition::new();
        for (index, number) in (1..).zip((0..MANY).chain([0])) {
            let payload = old_publish(NOW, Some(number.to_string()));
            partition.apply(Index(index), &frame::with_min_version(payload, version));
        }
        assert_eq!(partition.messages(), messages);
    }
    let mut queue = queue(QueueConfig::default());
    for (index, number) in (2..).zip((0..MANY).chain([0])) {
        queue.apply(Index(index), &send(NOW, Some(number.to_string()), Outgoing::default()));
    }
    assert_eq!(queue.len(), MANY);
}

#[test]
fn full_partition_rejects_only_new_keys_until_others_expire() {
    let mut partition = Partition::new();
    let mut indexes = (1..).map(Index);
    let mut apply = |payload: Bytes| partition.apply(indexes.next().unwrap(), &payload);
    let first = apply(publish(NOW, "first".into()));
    for number in 0..LARGE_KEYS {
        assert!(matches!(apply(publish(NOW, large_key(number))), PartitionReply::Published(_)));
    }
    assert_eq!(apply(publish(EXPIRED - 1, "new".into())), PartitionReply::KeyLimit);
    let with_id = DedupBatch::new("sender", 1, vec![Some("id")]);
    assert_eq!(apply(with_id.payload(|key| publish(NOW, key))), PartitionReply::KeyLimit);
    assert_eq!(apply(publish(NOW, "first".into())), first);
    for accepted in [old_publish(NOW, None), moved_publish(1), publish(EXPIRED, "new".into())] {
        assert!(matches!(apply(accepted), PartitionReply::Published(_)));
    }
    assert_eq!(partition.messages(), LARGE_KEYS + 4);
}

#[test]
fn full_queue_rejects_only_new_keys_and_ids_until_others_expire() {
    let with_key = |now, key| send(now, Some(key), Outgoing::default());
    let with_id = |now, id| send(now, None, Outgoing { dedup_id: Some(id), ..Outgoing::default() });
    for keyed in [&with_key as &dyn Fn(u64, String) -> Bytes, &with_id] {
        let mut queue = queue(QueueConfig::default());
        let mut indexes = (2..).map(Index);
        let mut apply = |payload: Bytes| queue.apply(indexes.next().unwrap(), &payload);
        apply(keyed(NOW, "first".into()));
        for number in 0..LARGE_KEYS {
            apply(keyed(NOW, large_key(number)));
        }
        assert_eq!(apply(keyed(EXPIRED - 1, "new".into())), QueueReply::KeyLimit);
        let moved = send(NOW, None, Outgoing { source: Some(source(1)), ..Outgoing::default() });
        for accepted in [keyed(NOW, "first".into()), moved, keyed(EXPIRED, "new".into())] {
            assert!(matches!(apply(accepted), QueueReply::Sent(_)));
        }
        assert_eq!(queue.len(), LARGE_KEYS + 3);
    }
}

#[test]
fn move_is_recognized_across_entry_versions() {
    let mut partition = Partition::new();
    let old = MovedSources::new([source(1)]).payload(|key| old_publish(NOW, Some(key)));
    for (index, payload) in (1..).zip([old, moved_publish(2), moved_publish(1), moved_publish(2)]) {
        assert!(matches!(partition.apply(Index(index), &payload), PartitionReply::Published(_)));
    }
    assert_eq!(partition.messages(), 2);
}
