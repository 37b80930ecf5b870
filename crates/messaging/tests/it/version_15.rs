//! The entries and snapshots of version 15 keep their encoding.

use consensus::{Index, NodeId};
use messaging::catalog::{Catalog, CatalogCommand, ReplicationFactor};
use messaging::config::{QueueConfig, Retention};
use messaging::frame::{self, Records};
use messaging::partition::Partition;
use messaging::queue::{Outgoing, Queue, final_send_payload};

use crate::plan_model::Cluster;
use crate::retained_keys::{NOW, moved_publish, queue, records, send, source};

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/fixtures/{name}-v15.bin", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn dead_letter(message: u64) -> Outgoing {
    Outgoing { size: records().sizes[0], source: Some(source(message)), ..Outgoing::default() }
}

#[test]
fn entries_keep_their_encoding() {
    let drain = CatalogCommand::DrainReducing { node: NodeId(1) };
    let drain = frame::encode(NOW, &drain, &Records::default());
    let final_send = final_send_payload(NOW, vec![dead_letter(1)], &records());
    assert_eq!([drain, final_send].concat(), fixture("entries"));
}

#[test]
fn catalog_snapshot_has_reducing_drain_and_former_partition_count() {
    let name = "t".parse().unwrap();
    let mut cluster = Cluster::new(2, 1);
    for partitions in [Some(1), Some(3)] {
        cluster.apply(&CatalogCommand::PutTopic {
            name: "t".parse().unwrap(),
            partitions,
            retention: Retention::default(),
            copies: ReplicationFactor::default(),
        });
    }
    cluster.apply(&CatalogCommand::DrainReducing { node: NodeId(1) });
    let snapshot = cluster.catalog.snapshot()();
    assert_eq!(snapshot[0], 15);
    assert_eq!(snapshot[..16], fixture("catalog-snapshot")[..16], "{snapshot:?}");
    for snapshot in [snapshot, fixture("catalog-snapshot")] {
        let mut catalog = Catalog::default();
        catalog.restore(&snapshot).unwrap();
        assert!(catalog.reduces_replicas(NodeId(1)) && !catalog.reduces_replicas(NodeId(2)));
        let growth = catalog.topic_growth(&name);
        assert!(growth.former_counts(cluster.now).eq([1]));
        assert_eq!(growth.former_counts(cluster.now + 360_000).count(), 0);
        assert_eq!([1, 3].map(|count| growth.stored_key("k".into(), count)), ["k", "k\x043"]);
    }
}

#[test]
fn partition_snapshot_has_sources_of_moved_messages() {
    let mut original = Partition::new();
    original.apply(Index(1), &moved_publish(7));
    assert_eq!(original.snapshot()(), fixture("partition-snapshot"));
    let mut partition = Partition::new();
    partition.restore(&fixture("partition-snapshot")).unwrap();
    partition.apply(Index(2), &moved_publish(7));
    assert_eq!(partition.messages(), 1);
    partition.apply(Index(3), &moved_publish(8));
    assert_eq!(partition.messages(), 2);
}

#[test]
fn queue_snapshot_has_sources_and_final_send_exceeds_capacity() {
    let mut original = queue(QueueConfig { max_messages: 1, ..QueueConfig::default() });
    original.apply(Index(2), &send(NOW, None, dead_letter(7)));
    assert_eq!(original.snapshot()(), fixture("queue-snapshot"));
    let mut queue = Queue::new();
    queue.restore(&fixture("queue-snapshot")).unwrap();
    queue.apply(Index(3), &final_send_payload(NOW, vec![dead_letter(7)], &records()));
    queue.apply(Index(4), &send(NOW, None, dead_letter(8)));
    assert_eq!(queue.len(), 1);
    queue.apply(Index(5), &final_send_payload(NOW, vec![dead_letter(8)], &records()));
    assert_eq!(queue.len(), 2);
}
