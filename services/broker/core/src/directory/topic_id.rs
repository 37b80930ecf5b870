//! The IDs by which Kafka clients name topics.
//!
//! An ID is derived and not stored, so the topics of every release have one. Its second half is the
//! group of the topic's first partition, which the cluster never reuses. Its first half is a hash of
//! the name and the creation time, which distinguishes the topics of different clusters.

use std::sync::Arc;

use consensus::GroupId;
use messaging::catalog::Topic;
use messaging::ids::{Name, stable_hash};

use super::{Directory, TopicHandle};

/// Returns the ID of a topic. A re-created or restored topic has another one.
pub fn kafka_topic_id(name: &Name, topic: &Topic) -> [u8; 16] {
    let hash = stable_hash(name.as_str().as_bytes()) ^ stable_hash(&topic.created_ms.to_le_bytes());
    // With a leading zero bit, the base64 form cannot start with a dash, which tools take for a flag.
    let high = u128::from(hash >> 1);
    let low = u128::from(topic.partitions[0].0);
    ((high << 64) | low).to_be_bytes()
}

impl TopicHandle {
    /// See [`kafka_topic_id`].
    pub fn kafka_id(&self) -> [u8; 16] {
        kafka_topic_id(&self.name, &self.entry)
    }
}

impl Directory {
    /// Returns the topic with this [ID](kafka_topic_id), which may be an internal one.
    pub fn topic_by_kafka_id(&self, id: [u8; 16]) -> Option<Arc<TopicHandle>> {
        let group = GroupId(u64::from_be_bytes(*id.last_chunk()?));
        let topic = self.partition_in(group)?.topic_in(self)?;
        (topic.kafka_id() == id).then_some(topic)
    }
}
