//! The topic setting `min.insync.replicas`.

use std::sync::Arc;
use std::time::Duration;

use broker_core::directory::{NodeId, PartitionHandle, TopicHandle};
use kafka::{Error, ErrorCode};

use crate::client::Client;

/// The value of `acks` with which a producer waits for all in-sync replicas.
const ACKS_ALL: i16 = -1;
/// Maximum wait for the replicas beyond the majority. It is below the request timeouts of the clients.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);

/// A number of replicas that must have a batch, and that exceeds the majority which commits it.
pub(super) struct ReplicaDemand {
    partition: Arc<PartitionHandle>,
    count: usize,
}

impl Client {
    /// Rejects a write with `acks=all` while fewer replicas are up than the topic demands. Returns `None`
    /// if the commit of the write satisfies the topic.
    pub(super) fn check_in_sync_replicas(
        &self,
        topic: &TopicHandle,
        partition: &Arc<PartitionHandle>,
        acks: i16,
    ) -> Result<Option<ReplicaDemand>, Error> {
        let demanded = topic.settings.min_insync_replicas() as usize;
        if acks != ACKS_ALL || demanded == 1 {
            return Ok(None);
        }
        let replicas = partition.replica_nodes();
        // As in Kafka, the setting cannot demand more replicas than the partition has.
        let demanded = demanded.min(replicas.len());
        // No write commits without a majority, so the liveness probes need not be consulted for one.
        if demanded <= replicas.len() / 2 + 1 {
            return Ok(None);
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
        Ok(Some(ReplicaDemand { partition: Arc::clone(partition), count: demanded }))
    }
}

impl ReplicaDemand {
    /// Waits until enough replicas have a committed batch.
    pub(super) async fn await_replicas(self, client: &Client) -> Result<(), Error> {
        let Self { partition, count } = self;
        if client.broker().topics.await_replicas(&partition, count, REPLICA_TIMEOUT).await {
            return Ok(());
        }
        let message = format_args!(
            "a majority has the batch, but fewer replicas than the min.insync.replicas of {count}"
        );
        Err(ErrorCode::NotEnoughReplicasAfterAppend.with(message))
    }
}
