//! Memory test: a key of a compacted partition takes at most 250 bytes of heap.

use consensus::Index;
use messaging::frame::{self, RecordSize, Records};
use messaging::partition::{Key, KeyedRecord, Partition, PartitionCommand};
use peak_alloc::PeakAlloc;

#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;

const KEYS: u64 = 100_000;
const MAX_BYTES_PER_KEY: u64 = 250;

/// Publishes [`KEYS`] messages from log index `from` on. `key` chooses each message's key.
fn publish(partition: &mut Partition, from: u64, now: u64, mut key: impl FnMut(u64) -> u64) {
    for number in 0..KEYS {
        let mut bytes = [0; 16];
        // Spread the keys like hashes.
        let spread = key(number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        bytes[..8].copy_from_slice(&spread.to_be_bytes());
        let size = RecordSize { envelope: 50, body: 50 };
        let records = vec![KeyedRecord { key: Key(bytes), size }];
        let idempotency_key = None;
        let producer = None;
        let command = PartitionCommand::PublishKeyed { idempotency_key, producer, records };
        let payload = frame::encode(now, &command, &Records::default());
        partition.apply(Index(from + number), &payload);
    }
}

/// A single test, because the heap counter is shared by the whole process.
#[test]
fn key_costs_at_most_250_bytes() {
    let before = HEAP.current_usage();
    let check = |partition: &Partition, phase: &str| {
        let each = (HEAP.current_usage() - before) as u64 / partition.messages();
        println!("{phase}: {each} bytes a key");
        assert!(each <= MAX_BYTES_PER_KEY, "{phase}: {each} bytes a key");
    };
    let mut partition = Partition::new();
    publish(&mut partition, 1, 1, |number| number);
    assert_eq!(partition.messages(), KEYS);
    check(&partition, "once each");

    let mut rng = sim::Rng::new(1);
    for round in 1..5 {
        publish(&mut partition, 1 + round * KEYS, 1 + round * 60_000, |_| rng.range(0..KEYS));
    }
    let trim = frame::encode(10_000_000, &PartitionCommand::Trim, &Records::default());
    while partition.messages() != KEYS {
        partition.apply(Index(u64::MAX / 2), &trim);
    }
    check(&partition, "after many changes");

    let snapshot = partition.snapshot()();
    println!("{} bytes a key in a snapshot", snapshot.len() as u64 / KEYS);
    drop(partition);
    let mut restored = Partition::new();
    restored.restore(&snapshot).unwrap();
    drop(snapshot);
    check(&restored, "restored");
}
