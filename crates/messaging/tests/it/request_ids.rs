//! Entries with a request ID, and the digests of idempotency keys, across snapshots.

use bytes::Bytes;
use consensus::Index;
use messaging::catalog::Catalog;
use messaging::config::{QueueConfig, SubscriptionConfig};
use messaging::extension::{ExtensionCommand, Purge};
use messaging::frame::{self, Command, Envelope, Records};
use messaging::ids::{Millis, Offset, RequestId, SubscriptionId};
use messaging::partition::{Partition, PartitionCommand, PartitionReply};
use messaging::queue::{MoveOrder, Outgoing, Queue, QueueCommand, QueueReply};
use messaging::request_results::WINDOW_MS;
use messaging::skip::SkipIds;
use messaging::stream::{Lifetime, StreamCommand, StreamConfig, StreamRejection, Streams};
use messaging::subscription::Position;

const NOW: Millis = 1_000;
const REQUEST: RequestId = RequestId::new([7; 16]);

fn entry(command: &impl Command) -> Bytes {
    frame::encode(NOW, command, &Records::default())
}

fn once(payload: Bytes) -> Bytes {
    frame::with_request(payload, Some(REQUEST))
}

fn records(key: &str, body: &str) -> Records {
    let mut records = Records::default();
    records.push(&Envelope { key: Some(key.to_owned()), ..Envelope::default() }, body.as_bytes());
    records
}

fn send(idempotency_key: Option<&str>, records: &Records) -> Bytes {
    let messages = vec![Outgoing { size: records.sizes[0], ..Outgoing::default() }];
    let idempotency_key = idempotency_key.map(str::to_owned);
    frame::encode(NOW, &QueueCommand::Send { idempotency_key, messages }, records)
}

fn publish(idempotency_key: Option<&str>, records: &Records) -> Bytes {
    let idempotency_key = idempotency_key.map(str::to_owned);
    let command = PartitionCommand::Publish { idempotency_key, sizes: records.sizes.clone() };
    frame::encode(NOW, &command, records)
}

fn configured_queue() -> Queue {
    let mut queue = Queue::new();
    let configure = QueueCommand::Configure { version: 1, config: QueueConfig::default() };
    queue.apply(Index(1), &entry(&configure));
    queue
}

fn reloaded_queue(queue: &Queue) -> Queue {
    let mut reloaded = Queue::new();
    reloaded.restore(&queue.snapshot()()).unwrap();
    reloaded
}

fn reloaded_partition(partition: &Partition) -> Partition {
    let mut reloaded = Partition::new();
    reloaded.restore(&partition.snapshot()()).unwrap();
    reloaded
}

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn queue_purge_is_applied_once_within_window() {
    let purge = once(entry(&QueueCommand::Purge));
    assert_eq!(frame::needed(&purge), 10);
    let mut queue = configured_queue();
    queue.apply(Index(2), &send(None, &records("k", "old")));
    assert_eq!(queue.apply(Index(3), &purge), QueueReply::Purged(1));
    queue.apply(Index(4), &send(None, &records("k", "new")));
    queue.apply(Index(5), &send(None, &records("k", "new")));

    let mut queue = reloaded_queue(&queue);
    let retry = frame::restamp(purge.clone(), NOW + WINDOW_MS - 1);
    assert_eq!(queue.apply(Index(6), &retry), QueueReply::Purged(1));
    assert_eq!(queue.len(), 2);
    let late = frame::restamp(purge, NOW + WINDOW_MS);
    assert_eq!(queue.apply(Index(7), &late), QueueReply::Purged(2));
}

#[test]
fn rejected_command_is_applied_on_retry() {
    let begin = entry(&QueueCommand::BeginMove(MoveOrder::default()));
    let mut queue = configured_queue();
    queue.apply(Index(2), &begin);
    assert!(matches!(queue.apply(Index(3), &once(begin.clone())), QueueReply::Moving(_)));
    queue.apply(Index(4), &entry(&QueueCommand::CancelMove(1)));
    let started = queue.apply(Index(5), &once(begin.clone()));
    assert!(matches!(&started, QueueReply::Move(task) if task.id == 2));
    assert_eq!(queue.apply(Index(6), &once(begin)), started);
}

#[test]
fn seek_is_applied_once() {
    let id = SubscriptionId(1);
    let subscribe = PartitionCommand::PutSubscription {
        id,
        name: "s".parse().unwrap(),
        version: 1,
        config: SubscriptionConfig::default(),
        start: Position::Earliest,
    };
    let seek = once(entry(&PartitionCommand::Seek { id, to: Position::Latest }));
    let mut partition = Partition::new();
    partition.apply(Index(1), &entry(&subscribe));
    partition.apply(Index(2), &publish(None, &records("k", "old")));
    assert_eq!(partition.apply(Index(3), &seek), PartitionReply::Sought(Offset(1)));
    partition.apply(Index(4), &publish(None, &records("k", "new")));

    let mut partition = reloaded_partition(&partition);
    assert_eq!(partition.apply(Index(5), &seek), PartitionReply::Sought(Offset(1)));
    assert_eq!(partition.lag(id), Some(1));
}

#[test]
fn retried_topic_purge_returns_first_count_and_is_in_no_span() {
    let purge = ExtensionCommand::Purge(Purge::before(Offset(1)));
    let purge = once(purge.payload(NOW, &Records::default()));
    let mut partition = Partition::new();
    partition.apply(Index(1), &publish(None, &records("k", "old")));
    let first = partition.apply(Index(2), &purge);
    assert!(matches!(first, PartitionReply::Published(purged) if purged.count == 1));
    partition.apply(Index(3), &publish(None, &records("k", "new")));
    assert_eq!(partition.apply(Index(4), &purge), first);
    partition.apply(Index(5), &publish(None, &records("k", "new")));
    assert_eq!(partition.spans().len(), 2);
}

#[test]
fn stream_append_is_applied_once_and_its_body_is_readable() {
    let path = || "s".parse().unwrap();
    let content_type = "text/plain".to_owned();
    let config = StreamConfig { content_type: content_type.clone(), lifetime: Lifetime::Unbounded };
    let append = StreamCommand::Append {
        path: path(),
        content_type: Some(content_type),
        seq: None,
        producer: None,
        close: false,
    };
    let append = once(frame::encode_with(NOW, &append, b"body"));
    let body_at = frame::decode::<StreamCommand>(&append).unwrap().records;
    assert_eq!(&append[body_at..], b"body");

    let mut streams = Streams::default();
    assert_eq!(streams.apply(Index(1), &append), Err(StreamRejection::NoStream));
    let create = StreamCommand::Create { path: path(), config, closed: false };
    streams.apply(Index(2), &entry(&create)).unwrap();
    let first = streams.apply(Index(3), &append).unwrap();
    let mut reloaded = Streams::default();
    reloaded.restore(&streams.snapshot()()).unwrap();
    assert_eq!(reloaded.apply(Index(4), &append), Ok(first));
    assert_eq!(reloaded.retained(), [Index(3)..=Index(3)]);
}

#[test]
fn reused_key_is_rejected_after_snapshot_of_every_version() {
    let upgrade = ExtensionCommand::Upgrade.payload(NOW, &Records::default());
    let original = records("k", "body");
    let others = [records("k", "other body"), records("other key", "body")];
    for prelude in [None, Some(SkipIds::payload(NOW, NOW)), Some(upgrade)] {
        let mut queue = configured_queue();
        let mut partition = Partition::new();
        if let Some(prelude) = &prelude {
            queue.apply(Index(2), prelude);
            partition.apply(Index(2), prelude);
        }
        let sent = queue.apply(Index(3), &send(Some("key"), &original));
        let published = partition.apply(Index(3), &publish(Some("key"), &original));

        let mut queue = reloaded_queue(&queue);
        let mut partition = reloaded_partition(&partition);
        assert_eq!(queue.apply(Index(4), &send(Some("key"), &original)), sent);
        assert_eq!(partition.apply(Index(4), &publish(Some("key"), &original)), published);
        for other in &others {
            let reply = queue.apply(Index(5), &send(Some("key"), other));
            assert_eq!(reply, QueueReply::OtherMessages);
            let reply = partition.apply(Index(5), &publish(Some("key"), other));
            assert_eq!(reply, PartitionReply::OtherMessages);
        }
    }
}

/// Existing logs and snapshots contain the bytes of these fixtures.
#[test]
fn entry_version_10_and_its_snapshots_are_stable() {
    let purge = once(entry(&QueueCommand::Purge));
    let value = Catalog::request_value_payload(NOW, REQUEST, b"first");
    assert_eq!([&purge[..], &value].concat(), fixture("request-entries-v10.bin"));

    let mut queue = Queue::new();
    queue.restore(&fixture("queue-snapshot-v10.bin")).unwrap();
    assert_eq!(queue.apply(Index(4), &purge), QueueReply::Purged(1));
    let retry = queue.apply(Index(5), &send(Some("key"), &records("k", "old")));
    assert!(matches!(retry, QueueReply::Sent(_)) && queue.is_empty());

    let mut catalog = Catalog::default();
    catalog.restore(&fixture("catalog-snapshot-v10.bin")).unwrap();
    catalog.apply(&Catalog::request_value_payload(NOW, REQUEST, b"second")).unwrap();
    assert_eq!(catalog.request_values().get(REQUEST, NOW).unwrap(), "first");
}
