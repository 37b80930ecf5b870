//! Finds the leader of a partition, for protocols whose clients connect to it themselves.

use std::sync::Arc;
use std::time::Duration;

use consensus::NodeId;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::directory::{PartitionHandle, RouteTarget};
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};

/// The longest search for the leader of a partition that has no replica on this broker.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

impl Topics {
    /// Returns the last known leader of a partition, which may be out of date.
    pub fn known_leader(&self, partition: &PartitionHandle) -> Option<NodeId> {
        partition.route.leader(self.node.id())
    }

    /// Returns the leader of a partition. A broker without a replica queries the other brokers.
    pub async fn find_leader(&self, partition: &Arc<PartitionHandle>) -> Option<NodeId> {
        let is_remote = matches!(partition.route.resolve(), Ok(RouteTarget::Remote));
        if is_remote {
            let search = self.reach_leader(partition);
            if !matches!(tokio::time::timeout(SEARCH_TIMEOUT, search).await, Ok(Ok(()))) {
                return None;
            }
        }
        self.known_leader(partition)
    }

    fn reach_leader<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
    ) -> BoxFuture<'a, Result<(), MessageError>> {
        Box::pin(self.router.run(partition, FindLeader))
    }
}

/// Reaches the leader of a partition, so that the route knows it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FindLeader;

impl Op for FindLeader {
    const KIND: OpKind = OpKind::FindLeader;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, _: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        Ok(())
    }
}
