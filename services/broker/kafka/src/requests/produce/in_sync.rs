//! The topic setting `min.insync.replicas`.

use broker_core::directory::{NodeId, PartitionHandle, TopicHandle};
use kafka::{Error, ErrorCode};

use crate::client::Client;

/// The value of `acks` with which a producer waits for all in-sync replicas.
const ACKS_ALL: i16 = -1;

impl Client {
    /// Rejects a write with `acks=all` while fewer replicas are up than the topic demands.
    pub(super) fn check_in_sync_replicas(
        &self,
        topic: &TopicHandle,
        partition: &PartitionHandle,
        acks: i16,
    ) -> Result<(), Error> {
        let demanded = topic.settings.min_insync_replicas() as usize;
        if acks != ACKS_ALL || demanded == 1 {
            return Ok(());
        }
        let replicas = partition.replica_nodes();
        // As in Kafka, the setting cannot demand more replicas than the partition has.
        let demanded = demanded.min(replicas.len());
        // No write commits without a majority, so the liveness probes need not be consulted for one.
        if demanded <= replicas.len() / 2 + 1 {
            return Ok(());
        }
        let broker = self.broker();
        let directory = broker.node.directory();
        let is_up = |node: &NodeId| {
            directory.brokers.get(node).is_some_and(|view| broker.cluster.is_up(*node, view))
        };
        let up = replicas.into_iter().filter(is_up).count();
        if up < demanded {
            let message =
                format_args!("{up} replicas are up, but min.insync.replicas is {demanded}");
            return Err(ErrorCode::NotEnoughReplicas.with(message));
        }
        Ok(())
    }
}
