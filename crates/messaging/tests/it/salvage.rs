//! A salvage keeps the intact messages, and never gives one the offset of another.

use std::collections::BTreeMap;

use bytes::Bytes;
use consensus::Index;
use messaging::catalog::Kind;
use messaging::config::QueueConfig;
use messaging::frame::{self, Envelope, Records};
use messaging::ids::Offset;
use messaging::partition::{Partition, PartitionCommand, Producer};
use messaging::queue::{BatchSequence, Outgoing, Queue, QueueControl, QueueOptions};
use messaging::salvage::{self, DamagedLog};
use messaging::stream::{Lifetime, Position, StreamCommand, StreamConfig, Streams};

const NOW: u64 = 1_800_000_000_000;
const LAST: Index = Index(5);
const LOST: Index = Index(3);

/// Five entries, of which the third is corrupt.
struct Log {
    entries: BTreeMap<Index, Bytes>,
    snapshot: Option<Vec<u8>>,
}

impl DamagedLog for Log {
    fn snapshot(&self) -> Option<(Index, &[u8])> {
        Some((LAST, self.snapshot.as_ref()?))
    }

    fn last(&self) -> Index {
        LAST
    }

    fn next_stored(&self, after: Index) -> Option<Index> {
        self.entries.range(after.next()..).next().map(|(index, _)| *index)
    }

    fn is_lost(&self, index: Index) -> bool {
        index == LOST
    }

    fn read(&self, index: Index) -> Bytes {
        self.entries[&index].clone()
    }
}

impl Log {
    fn new(entry: impl Fn(u64) -> Bytes) -> Self {
        Self { entries: (0..LAST.0).map(|n| (Index(n + 1), entry(n))).collect(), snapshot: None }
    }

    /// Each entry has two messages from an idempotent producer.
    fn of_publishes() -> Self {
        Self::new(|seq| {
            let mut records = Records::default();
            records.push(&Envelope::default(), b"a");
            records.push(&Envelope::default(), b"b");
            let producer = Producer { id: "p".to_owned(), epoch: 0, seq };
            let command = PartitionCommand::PublishAs { producer, sizes: records.sizes.clone() };
            frame::encode(1, &command, &records)
        })
    }

    fn salvage(&self, kind: &Kind) -> (Vec<u8>, Vec<String>) {
        let salvaged = salvage::group(kind, self, NOW).unwrap();
        let mut snapshot = Vec::new();
        let mut write = |part: messaging::export::StatePart| {
            snapshot.extend(part.into_bytes());
            Ok(())
        };
        salvaged.export.encode(&mut write).unwrap();
        (snapshot, salvaged.lost)
    }

    /// Returns the first offset, the message count and the first index of each salvaged span.
    fn spans(&self) -> (Vec<(u64, u64, u64)>, Vec<String>) {
        let (snapshot, lost) =
            self.salvage(&Kind::Partition { topic: "t".parse().unwrap(), number: 0 });
        let mut partition = Partition::new();
        partition.restore(&snapshot).unwrap();
        let spans = partition.spans().from(Offset(0), 9);
        (spans.iter().map(|span| (span.first.0, span.count, span.first_index.0)).collect(), lost)
    }
}

#[test]
fn publish_lost_below_snapshot_leaves_exact_gap() {
    let mut log = Log::of_publishes();
    let mut partition = Partition::new();
    for (index, payload) in &log.entries {
        partition.apply(*index, payload);
    }
    log.snapshot = Some(partition.snapshot()());
    assert_eq!(log.spans(), (vec![(0, 4, 1), (6, 4, 4)], vec!["offsets 4 to 5".to_owned()]));
}

#[test]
fn publish_of_uncertain_size_renumbers_later_messages_of_its_producer() {
    let (spans, lost) = Log::of_publishes().spans();
    assert_eq!(spans, [(0, 4, 1), (NOW * 1000, 4, 4)]);
    assert!(lost[0].contains("offset 4;") && lost[0].contains("1800000000000000"), "{lost:?}");
}

#[test]
fn queue_keeps_its_options_and_other_numbered_batches() {
    let mut options = QueueOptions::default();
    options.single_active_consumer = true;
    let log = Log::new(|number| {
        if number == 0 {
            let config = QueueConfig::default();
            let options = options.clone().into();
            return QueueControl::Configure { version: 1, config, options }.payload(1);
        }
        let mut records = Records::default();
        records.push(&Envelope::default(), &number.to_be_bytes());
        let message = Outgoing { size: records.sizes[0], ..Outgoing::default() };
        BatchSequence::new(1, 1, number).payload(1, vec![message], &records)
    });
    let (snapshot, lost) = log.salvage(&Kind::Queue { name: "q".parse().unwrap() });
    let mut queue = Queue::default();
    queue.restore(&snapshot).unwrap();
    assert_eq!(lost, ["message 2"]);
    assert_eq!((queue.len(), queue.options()), (3, &options));
}

#[test]
fn append_lost_below_snapshot_keeps_positions_of_others() {
    let path = || "s".parse().unwrap();
    let mut log = Log::new(|number| {
        let config = StreamConfig { content_type: "a/b".into(), lifetime: Lifetime::Unbounded };
        let content_type = None;
        let seq = None;
        let producer = None;
        let command = match number {
            0 => StreamCommand::Create { path: path(), config, closed: false },
            _ => StreamCommand::Append { path: path(), content_type, seq, producer, close: false },
        };
        frame::encode_with(1, &command, b"abc")
    });
    let mut streams = Streams::default();
    for (index, payload) in &log.entries {
        streams.apply(*index, payload).unwrap();
    }
    log.snapshot = Some(streams.snapshot()());
    let (snapshot, lost) = log.salvage(&Kind::Streams { number: 0 });
    streams.restore(&snapshot).unwrap();
    assert_eq!(lost, ["1 of the appends to `s`"]);
    assert_eq!(streams.retained(), [Index(1)..=Index(2), Index(4)..=Index(5)]);
    let after = streams.get(&path(), 1).unwrap().skip_gap(Position { appends: 2, bytes: 6 });
    assert_eq!(after, Position { appends: 3, bytes: 9 });
}
