//! Finds the offsets at the ends of partitions and at a time, for Kafka clients.

mod search;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use raft_node::Group;
use serde::{Deserialize, Serialize};

use super::Topics;
use super::batches::{FindOffset, FoundOffset};
use super::fetch::{Bounds, Isolation};
use crate::directory::PartitionHandle;
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::route::confirm::confirmed_leaders;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;
use search::TimeSearch;

/// The number of partitions from which one confirmation of all leaders costs less than their barriers.
const MIN_CONFIRMED_TOGETHER: usize = 16;
/// Maximum number of partitions of one request that are queried concurrently.
const CONCURRENCY: usize = 64;

/// An offset of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OffsetTarget {
    /// The start of the log.
    Start,
    /// The offset after the last record.
    End,
    /// The first record whose timestamp is at least this Unix time.
    Time(u64),
    /// The first record with the largest timestamp.
    MaxTimestamp,
}

/// Finds an offset on the leader of a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct OffsetQuery {
    pub target: OffsetTarget,
    pub isolation: Isolation,
}

impl OffsetQuery {
    /// Runs on a replica that is known to be up to date.
    pub(super) async fn execute(
        self,
        node: &Node,
        group: &Group<PartitionMachine>,
    ) -> Result<FoundOffset, LogError> {
        let bounds = group.local(|machine| Bounds::of(&machine.state)).await?;
        let end = bounds.end_for(self.isolation);
        let search = TimeSearch::new(group, bounds.start..end, node.skew());
        match self.target {
            OffsetTarget::Start => Ok(FoundOffset::at(bounds.start)),
            OffsetTarget::End => Ok(FoundOffset::at(end)),
            OffsetTarget::Time(unix_ms) => Box::pin(search.first_since(unix_ms)).await,
            OffsetTarget::MaxTimestamp => Box::pin(search.newest()).await,
        }
    }
}

impl Op for OffsetQuery {
    const KIND: OpKind = OpKind::ListOffset;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = FoundOffset;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<FoundOffset, MessageError> {
        ctx.confirm().await?;
        Ok(self.execute(ctx.node(), &ctx.group).await?)
    }
}

impl Topics {
    /// Runs each query on the leader of its partition, and returns the results in the same order.
    pub fn list_offsets(
        &self,
        queries: Vec<(Arc<PartitionHandle>, OffsetQuery)>,
    ) -> BoxFuture<'_, Vec<Result<FoundOffset, MessageError>>> {
        Box::pin(async move {
            let is_upgraded = self.stores_batches().await;
            let mut confirmed = Vec::new();
            if is_upgraded && queries.len() >= MIN_CONFIRMED_TOGETHER {
                let partitions =
                    queries.iter().map(|(partition, _)| Some(partition.clone())).collect();
                confirmed = confirmed_leaders::<PartitionHandle>(&self.router, partitions).await;
            }
            confirmed.resize_with(queries.len(), || None);
            let mut lookups = Vec::with_capacity(queries.len());
            for ((partition, query), replica) in queries.iter().zip(confirmed) {
                lookups.push(async move {
                    match replica {
                        Some(ctx) => Ok(query.execute(&self.node, &ctx.group).await?),
                        None => self.query_leader(partition, *query, is_upgraded).await,
                    }
                });
            }
            stream::iter(lookups).buffered(CONCURRENCY).collect().await
        })
    }

    fn query_leader<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        query: OffsetQuery,
        is_upgraded: bool,
    ) -> BoxFuture<'a, Result<FoundOffset, MessageError>> {
        // A leader of an earlier release has only this operation, and no transactions.
        let compatible = match query.target {
            OffsetTarget::Start => Some(FindOffset::Start),
            OffsetTarget::End => Some(FindOffset::End),
            OffsetTarget::Time(unix_ms) => Some(FindOffset::Time(unix_ms)),
            OffsetTarget::MaxTimestamp => None,
        };
        match compatible {
            Some(find) if !is_upgraded => self.find_offset(partition, find),
            _ => Box::pin(self.router.run(partition, query)),
        }
    }
}
