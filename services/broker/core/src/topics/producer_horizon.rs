//! The time up to which a partition may have lost the state of idempotent Kafka producers.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use messaging::ids::Millis;
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::directory::{PartitionHandle, RouteTarget};
use crate::error::MessageError;
use crate::features::Feature;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

impl Topics {
    /// Returns true if the partition may have lost the state of a producer that started at
    /// `started_ms`, in cluster time.
    pub fn may_have_lost_producer<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        started_ms: Millis,
    ) -> BoxFuture<'a, Result<bool, MessageError>> {
        Box::pin(async move {
            // The leader may run a release that cannot report its horizon.
            let is_leader = matches!(partition.route.resolve(), Ok(RouteTarget::Leader { .. }));
            if !is_leader && !self.node.supports(Feature::ProducerHorizon).await {
                return Ok(true);
            }
            let horizon_ms = self.router.run(partition, ProducerHorizonQuery).await?;
            Ok(horizon_ms.is_some_and(|horizon_ms| started_ms <= horizon_ms))
        })
    }
}

/// Reads the horizon of a partition on its leader, in cluster time. The partition knows every producer
/// that started later and has written to it. The reply is `None` if it has never lost a producer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ProducerHorizonQuery;

impl Op for ProducerHorizonQuery {
    const KIND: OpKind = OpKind::ProducerHorizon;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Option<Millis>;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Option<Millis>, MessageError> {
        let skew = ctx.node().skew();
        let horizon = move |machine: &mut PartitionMachine| {
            let evicted = machine.state.producers_evicted_until();
            let skipped = machine.state.skipped_until(|wall_ms| skew.to_service(wall_ms));
            evicted.max(skipped)
        };
        Ok(ctx.group.local(horizon).await?)
    }
}
