//! The suspension of retention in the state machines, and its stored formats.

use bytes::Bytes;
use consensus::Index;
use messaging::catalog::Catalog;
use messaging::config::{QueueConfig, Retention};
use messaging::frame::{self, Envelope, Records};
use messaging::ids::Epoch;
use messaging::partition::{Partition, PartitionCommand};
use messaging::queue::{Outgoing, Queue, QueueCommand};
use messaging::stream::Streams;
use messaging::suspension::SuspensionChange;

const LATE_MS: u64 = 1_000_000;

fn suspend() -> Bytes {
    SuspensionChange::of_retention(true).payload(LATE_MS)
}

fn resume() -> Bytes {
    SuspensionChange::of_retention(false).payload(LATE_MS)
}

fn one_record() -> Records {
    let mut records = Records::default();
    records.push(&Envelope::default(), b"hello");
    records
}

#[test]
fn entry_and_snapshots_have_stable_encodings() {
    let entry = SuspensionChange::of_retention(true).payload(0);
    assert_eq!(entry[..], include_bytes!("../fixtures/suspension-entry-v14.bin")[..]);

    let mut catalog = Catalog::default();
    let expected = [&[100, 1, 0], &catalog.snapshot()()[..]].concat();
    catalog.apply(&entry).unwrap();
    assert_eq!(catalog.snapshot()(), expected);
    let mut restored = Catalog::default();
    restored.restore(&expected).unwrap();
    assert!(restored.suspension().retention);
    assert!(!restored.suspension().webhooks);

    let mut streams = Streams::default();
    let expected = [&[100], &streams.snapshot()()[..]].concat();
    streams.apply(Index(1), &entry).unwrap();
    assert_eq!(streams.snapshot()(), expected);
    let mut restored = Streams::default();
    restored.restore(&expected).unwrap();
    assert!(restored.is_retention_suspended());
}

#[test]
fn stored_snapshots_open_with_suspended_retention() {
    let mut catalog = Catalog::default();
    catalog.restore(include_bytes!("../fixtures/suspension-catalog-v14.bin")).unwrap();
    assert!(catalog.suspension().retention);
    assert!(!catalog.suspension().webhooks);

    let mut queue = Queue::new();
    queue.restore(include_bytes!("../fixtures/suspension-queue-v14.bin")).unwrap();
    assert!(queue.is_retention_suspended());

    let mut partition = Partition::new();
    partition.restore(include_bytes!("../fixtures/suspension-partition-v14.bin")).unwrap();
    assert!(partition.is_retention_suspended());
}

#[test]
fn suspended_partition_keeps_old_message_through_snapshot_and_publish() {
    let records = one_record();
    let retention = Retention { age_ms: Some(1_000), bytes: None };
    let configure = PartitionCommand::Configure { version: 1, retention };
    let publish = PartitionCommand::Publish { idempotency_key: None, sizes: records.sizes.clone() };
    let mut original = Partition::new();
    original.apply(Index(1), &frame::encode(1, &configure, &Records::default()));
    original.apply(Index(2), &frame::encode(1, &publish, &records));
    original.apply(Index(3), &suspend());

    let mut partition = Partition::new();
    partition.restore(&original.snapshot()()).unwrap();
    partition.apply(Index(4), &frame::encode(LATE_MS, &publish, &records));
    assert_eq!(partition.messages(), 2);
    assert_eq!(partition.next_trim(), None);
    partition.apply(Index(5), &resume());
    assert_eq!(partition.messages(), 1);
}

#[test]
fn suspended_queue_redelivers_old_message_until_resumed() {
    let records = one_record();
    let config = QueueConfig { ttl_ms: Some(1_000), ..QueueConfig::default() };
    let configure = QueueCommand::Configure { version: 1, config };
    let messages = vec![Outgoing { size: records.sizes[0], ..Outgoing::default() }];
    let send = QueueCommand::Send { idempotency_key: None, messages };
    let mut original = Queue::new();
    original.apply(Index(1), &frame::encode(1, &configure, &Records::default()));
    original.apply(Index(2), &frame::encode(1, &send, &records));
    original.apply(Index(3), &suspend());

    let mut queue = Queue::new();
    queue.restore(&original.snapshot()()).unwrap();
    queue.lead(Epoch(1));
    assert_eq!(queue.dispatcher().next_due(), None);
    assert_eq!(queue.receive(LATE_MS, 1, Some(1)).unwrap().receipts.len(), 1);
    queue.advance(2 * LATE_MS);
    assert!(queue.doomed(1).is_empty());
    queue.apply(Index(4), &resume());
    queue.advance(2 * LATE_MS);
    assert_eq!(queue.doomed(1).len(), 1);
}
