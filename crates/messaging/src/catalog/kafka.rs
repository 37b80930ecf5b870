//! The catalog's state and commands for Kafka clients, which have entry version 9.

use bytes::Bytes;
use consensus::NodeId;
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::{
    Catalog, CatalogRejection, CatalogReply, Changed, ChangedItem, MAX_BROKER_TEXT,
    ReplicationFactor,
};
use crate::config::Retention;
use crate::frame::{self, Decoded, Records};
use crate::ids::{Millis, Name};

/// Takes the place of the variant index, so that no [`CatalogCommand`](super::CatalogCommand)
/// decodes from the entry.
const TAG: u8 = 125;

/// The hash function that selects the partition of a key. It is fixed when a topic is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KeyHash {
    /// [`stable_hash`](crate::ids::stable_hash).
    #[default]
    Fnv,
    /// That of Kafka's Java client.
    Murmur2,
}

/// A broker as Kafka clients see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KafkaBroker {
    /// A small number that is never reused.
    pub id: i32,
    /// The advertised host and port, if the broker has a Kafka listener.
    pub address: Option<(String, u16)>,
}

/// A change of the catalog. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KafkaCommand {
    /// Sets or removes the advertised address of a broker.
    Advertise { node: NodeId, address: Option<(String, u16)> },
    /// Creates a topic. The reply for an existing one is [`Changed::Unchanged`].
    CreateTopic {
        name: Name,
        partitions: u32,
        retention: Retention,
        copies: ReplicationFactor,
        compacted: bool,
        key_hash: KeyHash,
    },
}

/// A command as the log stores it, after [`TAG`].
#[derive(Serialize, Deserialize)]
struct Tagged<C> {
    tag: u8,
    command: C,
}

impl frame::Command for Tagged<&KafkaCommand> {
    fn since(&self) -> u8 {
        KafkaCommand::VERSION
    }
}

impl KafkaCommand {
    /// The entry version that introduced these commands, topic names of more than 80 bytes, and
    /// [record sequences](crate::partition::RecordSequence).
    pub const VERSION: u8 = 9;

    /// Encodes the log entry.
    #[must_use]
    pub fn payload(&self, stamp: Millis) -> Bytes {
        frame::encode(stamp, &Tagged { tag: TAG, command: self }, &Records::default())
    }
}

/// A snapshot stores it before the rest of the catalog, unless it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KafkaState {
    /// The highest broker ID so far. Brokers get IDs once any of them has a listener.
    last_id: i32,
    pub(super) brokers: OrdMap<NodeId, KafkaBroker>,
    pub(super) murmur2_topics: OrdSet<Name>,
}

impl Catalog {
    /// Returns the Kafka identity of a broker.
    #[must_use]
    pub fn kafka_broker(&self, node: NodeId) -> Option<&KafkaBroker> {
        self.kafka.brokers.get(&node)
    }

    /// Returns the key hash of a topic.
    #[must_use]
    pub fn key_hash(&self, topic: &Name) -> KeyHash {
        if self.kafka.murmur2_topics.contains(topic) { KeyHash::Murmur2 } else { KeyHash::Fnv }
    }

    /// Applies an entry that is not a [`CatalogCommand`](super::CatalogCommand).
    pub(super) fn apply_kafka(&mut self, payload: &[u8]) -> CatalogReply {
        let Ok(Decoded { stamp, command: Tagged { tag: TAG, command }, .. }) =
            frame::decode(payload)
        else {
            return Err(CatalogRejection::NotUnderstood);
        };
        self.state.now = self.state.now.max(stamp);
        match command {
            KafkaCommand::Advertise { node, address } => self.advertise(node, address),
            KafkaCommand::CreateTopic { name, .. } if self.state.topics.contains_key(&name) => {
                Ok(Changed::Unchanged)
            }
            KafkaCommand::CreateTopic {
                name,
                partitions,
                retention,
                copies,
                compacted,
                key_hash,
            } => {
                self.put_topic(name.clone(), Some(partitions), retention, Some(compacted), copies)?;
                if key_hash == KeyHash::Murmur2 {
                    self.kafka.murmur2_topics.insert(name);
                }
                Ok(Changed::Created)
            }
        }
    }

    fn advertise(&mut self, node: NodeId, address: Option<(String, u16)>) -> CatalogReply {
        if address.as_ref().is_some_and(|(host, _)| host.len() > MAX_BROKER_TEXT) {
            return Err(CatalogRejection::BrokerText);
        }
        if !self.state.brokers.contains_key(&node) {
            return Err(CatalogRejection::NoBroker(node));
        }
        self.assign_kafka_ids();
        let Some(broker) = self.kafka.brokers.get_mut(&node) else { return Ok(Changed::Unchanged) };
        if broker.address == address {
            return Ok(Changed::Unchanged);
        }
        broker.address = address;
        self.touch(ChangedItem::Broker(node));
        Ok(Changed::Updated)
    }

    /// Gives each broker without an ID the next one, in the order of their names.
    pub(super) fn assign_kafka_ids(&mut self) {
        let mut without_id = Vec::new();
        for (node, broker) in &self.state.brokers {
            if self.kafka_broker(*node).is_none() {
                without_id.push((&broker.announced.name, *node));
            }
        }
        // IDs follow the order of the broker names.
        without_id.sort_unstable();
        for (_, node) in without_id {
            self.kafka.last_id += 1;
            self.kafka.brokers.insert(node, KafkaBroker { id: self.kafka.last_id, address: None });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::CatalogCommand;
    use super::super::apply::testing::{announce, apply, name, put_topic, with_brokers};
    use super::*;

    fn commands() -> [KafkaCommand; 2] {
        let retention = Retention::default();
        let copies = ReplicationFactor::default();
        let partitions = 2;
        let compacted = true;
        let key_hash = KeyHash::Murmur2;
        [
            KafkaCommand::Advertise { node: NodeId(2), address: Some(("host".into(), 9092)) },
            KafkaCommand::CreateTopic {
                name: name("T"),
                partitions,
                retention,
                copies,
                compacted,
                key_hash,
            },
        ]
    }

    /// Existing logs and snapshots contain the bytes of these fixtures.
    #[test]
    fn entry_version_9_and_its_snapshot_are_stable() {
        let mut catalog = with_brokers(2);
        let entries = commands().map(|command| command.payload(5));
        assert!(entries.iter().all(|entry| catalog.apply(entry).is_ok()));
        assert_eq!(entries.concat(), include_bytes!("../../tests/fixtures/catalog-entries-v9.bin"));
        let mut restored = Catalog::default();
        restored.restore(include_bytes!("../../tests/fixtures/catalog-snapshot-v9.bin")).unwrap();
        assert_eq!((&restored.kafka, restored.topics()), (&catalog.kafka, catalog.topics()));
        assert_eq!(restored.key_hash(&name("T")), KeyHash::Murmur2);
    }

    #[test]
    fn broker_ids_and_key_hash_are_not_inherited() {
        let mut catalog = with_brokers(3);
        assert_eq!(catalog.snapshot()()[0], 4, "a catalog without Kafka keeps its version");
        let [advertise, create] = commands().map(|command| command.payload(5));
        catalog.apply(&advertise).unwrap();
        apply(&mut catalog, &CatalogCommand::Forget { node: NodeId(3) }).unwrap();
        apply(&mut catalog, &announce(4)).unwrap();
        let ids =
            [1, 2, 3, 4].map(|node| catalog.kafka_broker(NodeId(node)).map(|broker| broker.id));
        assert_eq!(ids, [Some(1), Some(2), None, Some(4)]);

        catalog.apply(&create).unwrap();
        apply(&mut catalog, &CatalogCommand::DeleteTopic { name: name("T") }).unwrap();
        apply(&mut catalog, &put_topic("T", None)).unwrap();
        assert_eq!(catalog.apply(&create), Ok(Changed::Unchanged));
        assert_eq!(catalog.key_hash(&name("T")), KeyHash::Fnv);
    }
}
