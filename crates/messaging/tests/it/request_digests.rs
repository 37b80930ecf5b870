//! Idempotency keys that carry the digest of their request, beside those of earlier releases.

use bytes::Bytes;
use consensus::Index;
use messaging::dedup::payload_with_digest;
use messaging::frame::{self, Envelope, Records};
use messaging::partition::{IDEMPOTENCY_WINDOW_MS, Partition, PartitionCommand, PartitionReply};

const NOW: u64 = 1_000;

fn publish(key: String) -> Bytes {
    let mut records = Records::default();
    records.push(&Envelope::default(), b"body");
    let command =
        PartitionCommand::Publish { idempotency_key: Some(key), sizes: records.sizes.clone() };
    frame::encode(NOW, &command, &records)
}

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn retry_is_recognized_across_entry_versions_and_snapshots() {
    let mut original = Partition::new();
    let old = original.apply(Index(1), &publish("old".into()));
    let entry = payload_with_digest("new", 1, publish);
    let new = original.apply(Index(2), &entry);
    assert_eq!(entry, fixture("request-digest-entry-v14.bin"));
    for snapshot in [original.snapshot()(), fixture("request-digest-snapshot.bin")] {
        let mut partition = Partition::new();
        partition.restore(&snapshot).unwrap();
        assert_eq!(partition.apply(Index(3), &payload_with_digest("old", 1, publish)), old);
        assert_eq!(partition.apply(Index(4), &publish("new".into())), new);
        assert_eq!(partition.apply(Index(5), &entry), new);
        assert_eq!(partition.messages(), 2);
    }
}

#[test]
fn other_request_is_rejected_after_snapshot_until_window_ends() {
    let mut original = Partition::new();
    original.apply(Index(1), &payload_with_digest("k", 1, publish));
    let mut partition = Partition::new();
    partition.restore(&original.snapshot()()).unwrap();
    let other = payload_with_digest("k", 2, publish);
    assert_eq!(partition.apply(Index(2), &other), PartitionReply::OtherMessages);
    assert!(partition.is_key_reused("k", 2, NOW));
    assert!(!partition.is_key_reused("k", 1, NOW));
    assert!(!partition.is_key_reused("k", 2, NOW + IDEMPOTENCY_WINDOW_MS));
}
