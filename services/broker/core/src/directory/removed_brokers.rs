//! The removed brokers that a transactional Kafka producer may still have cached as a coordinator.

use std::sync::Arc;

use super::{Directory, KafkaAddress, NamedKafkaAddresses, NodeId, TRANSACTIONS_TOPIC};

const MAX_REMOVED_BROKERS: usize = 16;

/// A former broker as Kafka clients saw it.
#[derive(Debug)]
pub struct RemovedBroker {
    pub kafka_id: i32,
    /// The cluster time at which it was marked down, or else removed.
    pub down_since_ms: u64,
    default: Option<KafkaAddress>,
    named: NamedKafkaAddresses,
}

impl RemovedBroker {
    /// Returns the address of its listener of this name, or of its default listener.
    pub fn address(&self, listener: Option<&str>) -> Option<&KafkaAddress> {
        listener.map_or(self.default.as_ref(), |name| self.named.get(name))
    }
}

impl Directory {
    /// Remembers a broker that is about to leave `brokers`, if the cluster has transactions.
    pub(crate) fn note_removal(&mut self, node: NodeId, named: NamedKafkaAddresses, now_ms: u64) {
        let Some(view) = self.brokers.get(&node) else { return };
        if !self.topics.contains_key(TRANSACTIONS_TOPIC) {
            return;
        }
        let removed = RemovedBroker {
            kafka_id: view.kafka.id,
            down_since_ms: if view.is_up { now_ms } else { view.since_ms },
            default: view.kafka.address.clone().map(|(host, port)| KafkaAddress { host, port }),
            named,
        };
        self.removed_brokers.insert(0, Arc::new(removed));
        self.removed_brokers.truncate(MAX_REMOVED_BROKERS);
    }
}
