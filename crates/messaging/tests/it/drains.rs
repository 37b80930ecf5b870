//! The number of replicas in small clusters and during drains.

use consensus::NodeId;
use messaging::catalog::{
    BlockedReplicas, BrokerRegistration, Catalog, CatalogCommand, CatalogRejection,
    ReplicationFactor,
};
use messaging::config::{QueueConfig, Retention};
use messaging::frame::{Records, encode};

use crate::plan_model::Cluster;

const DRAINED: NodeId = NodeId(1);
const DRAIN: CatalogCommand = CatalogCommand::SetDraining { node: DRAINED, on: true };

fn replica_counts(catalog: &Catalog) -> Vec<usize> {
    catalog.groups().values().map(|placement| placement.replicas.len()).collect()
}

fn put_queue(asked: Option<u8>) -> CatalogCommand {
    let copies = ReplicationFactor { asked, default: 3 };
    CatalogCommand::PutQueue { name: "q".parse().unwrap(), config: QueueConfig::default(), copies }
}

/// Creates a queue, a partition, an added partition and a stream group.
fn create_each_kind(cluster: &mut Cluster) {
    let copies = ReplicationFactor::default();
    cluster.apply(&put_queue(None));
    for partitions in [Some(1), Some(2)] {
        let name = "t".parse().unwrap();
        let retention = Retention::default();
        cluster.apply(&CatalogCommand::PutTopic { name, partitions, retention, copies });
    }
    cluster.apply(&CatalogCommand::FoundStreams { groups: 1, copies });
}

#[test]
fn new_groups_have_two_replicas_on_two_brokers_and_during_drains() {
    for (brokers, draining) in [(2, 0), (2, 1), (3, 1), (3, 2)] {
        let mut cluster = Cluster::new(brokers, 1);
        for node in (1..=draining).map(NodeId) {
            cluster.apply(&CatalogCommand::SetDraining { node, on: true });
        }
        create_each_kind(&mut cluster);
        assert_eq!(replica_counts(&cluster.catalog), [2; 4], "{draining} of {brokers}");
        assert!(cluster.catalog.groups().values().all(|group| group.preferred.0 > draining));
        cluster.settle(4).unwrap();
        assert_eq!(replica_counts(&cluster.catalog), [2; 4], "{draining} of {brokers}");
    }
}

#[test]
fn creation_is_rejected_while_only_one_of_several_brokers_is_up() {
    let mut cluster = Cluster::new(2, 1);
    cluster.apply(&CatalogCommand::SetUp { node: NodeId(2), up: false });
    let put = encode(cluster.now, &put_queue(None), &Records::default());
    assert_eq!(cluster.catalog.apply(&put), Err(CatalogRejection::NoBrokers));
    cluster.apply(&put_queue(Some(1)));
    assert_eq!(replica_counts(&cluster.catalog), [1]);
}

#[test]
fn log_of_earlier_release_replays_with_its_single_replica() {
    let mut cluster = Cluster::new(0, 1);
    for node in [1, 2] {
        let announced = BrokerRegistration {
            name: format!("b{node}"),
            client_url: "http://c".to_owned(),
            peer_url: "http://p".to_owned(),
            zone: String::new(),
            version: 14,
        };
        cluster.apply(&CatalogCommand::Announce { node: NodeId(node), announced });
    }
    cluster.apply(&put_queue(None));
    assert_eq!(replica_counts(&cluster.catalog), [1]);
    cluster.settle(2).unwrap();
    assert_eq!(replica_counts(&cluster.catalog), [2]);
}

#[test]
fn drain_keeps_replicas_until_another_broker_can_take_them() {
    let mut cluster = Cluster::new(3, 1);
    cluster.put(0, &[3; 5]);
    cluster.apply(&DRAIN);
    cluster.settle(4).unwrap();
    assert_eq!((cluster.moves, cluster.catalog.blocked_replicas(DRAINED).without_receiver), (0, 5));

    cluster.announce(4);
    assert_eq!(cluster.catalog.blocked_replicas(DRAINED), BlockedReplicas::default());
    cluster.settle(8).unwrap();
    assert_eq!(replica_counts(&cluster.catalog), [3; 5]);
    assert_eq!(cluster.catalog.load().of(DRAINED).replicas, 0);
}

#[test]
fn reducing_drain_removes_only_replicas_that_no_broker_can_take() {
    for (brokers, remaining) in [(2, 1), (3, 2), (4, 3)] {
        let mut cluster = Cluster::new(brokers, 1);
        cluster.put(0, &[3; 20]);
        cluster.apply(&CatalogCommand::DrainReducing { node: DRAINED });
        assert_eq!(cluster.catalog.blocked_replicas(DRAINED), BlockedReplicas::default());
        cluster.settle(30).unwrap();
        assert_eq!(replica_counts(&cluster.catalog), [remaining; 20]);
        assert_eq!(cluster.catalog.load().of(DRAINED).replicas, 0);
        assert!(cluster.moves <= 20, "a replica was removed and added again");
    }
}

#[test]
fn plain_drain_revokes_consent_to_fewer_replicas() {
    let mut cluster = Cluster::new(3, 1);
    cluster.put(0, &[3]);
    cluster.apply(&CatalogCommand::DrainReducing { node: DRAINED });
    cluster.apply(&DRAIN);
    cluster.settle(2).unwrap();
    assert_eq!(replica_counts(&cluster.catalog), [3]);
}

#[test]
fn drain_reports_groups_that_would_lose_their_majority() {
    let mut cluster = Cluster::new(3, 1);
    cluster.put(0, &[3]);
    cluster.apply(&CatalogCommand::SetUp { node: NodeId(2), up: false });
    cluster.apply(&CatalogCommand::DrainReducing { node: DRAINED });
    assert_eq!(cluster.catalog.blocked_replicas(DRAINED).without_majority, 1);
}
