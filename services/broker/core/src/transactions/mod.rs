//! The coordinators of Kafka's transactions. `docs/design/kafka-transactions.md` has the design.
//!
//! The transactional IDs are sharded over the partitions of a hidden topic, and the leader of each runs a
//! [`kafka::transaction::Coordinator`]: see `crate::coordinator`.
//!
//! **Invariant:** only a coordinator decides the outcome of a transaction. A participant that it has not
//! reached stays open until the search for orphans finds it.

mod hold;
mod metrics;
mod orphans;
mod participants;
mod shard;

use std::sync::Arc;
use std::time::Duration;

use erased::boxed;
use futures_util::future::{BoxFuture, try_join_all};
use kafka::ErrorCode;
use kafka::transaction::{Change, Description, Filter, MAX_WAIT_MS, Outcome, Reply, Request};
use runtime::Spawn as _;
use serde::{Deserialize, Serialize};
use telemetry::metrics::Registry;

use crate::catalog::CatalogAdmin;
use crate::config::TransactionSettings;
use crate::consumer_groups::ConsumerGroups;
use crate::coordinator::{self, CoordinatorTopic};
use crate::directory::{PartitionHandle, TRANSACTIONS_TOPIC};
use crate::error::{AdminError, LogError, MessageError};
use crate::features::Feature;
use crate::route::served_by::ServedBy;
use crate::route::{Op, OpContext, OpKind, Router, RunsOn};
use crate::topics::Topics;
use metrics::TransactionMetrics;
use participants::{OPEN_TIMEOUT, ParticipantRouter};
use shard::{ShardContext, TransactionShard};

/// The running transaction coordinators of this broker.
pub(crate) type Shards = coordinator::Shards<TransactionShard>;

/// The failure of a request to a coordinator.
#[derive(Debug, thiserror::Error)]
pub enum TransactionError {
    #[error("the transaction coordinator has replied with {}", .0.name())]
    Rejected(ErrorCode),
    /// No coordinator has replied, and the outcome is unknown.
    #[error(transparent)]
    Unavailable(#[from] MessageError),
}

impl TransactionError {
    fn unexpected_reply() -> Self {
        Self::Unavailable(LogError::UnexpectedReply.into())
    }
}

/// Routes the requests for a transactional ID to its coordinator.
#[derive(Clone)]
pub struct Transactions {
    router: Arc<Router>,
    topic: CoordinatorTopic,
    participants: ParticipantRouter,
    metrics: Arc<TransactionMetrics>,
    pub(crate) shards: Arc<Shards>,
}

impl Transactions {
    pub(crate) fn new(
        router: &Arc<Router>,
        catalog: Arc<CatalogAdmin>,
        topics: Topics,
        groups: ConsumerGroups,
        settings: &TransactionSettings,
        registry: &Registry,
    ) -> Self {
        let participants = ParticipantRouter { node: router.node.clone(), topics, groups };
        let metrics = Arc::new(TransactionMetrics::new(registry));
        let context = ShardContext {
            participants: participants.clone(),
            metrics: metrics.clone(),
            retention: Duration::from_secs(settings.id_retention_seconds.into()),
        };
        Self {
            router: router.clone(),
            topic: CoordinatorTopic::new(TRANSACTIONS_TOPIC, &router.node, catalog),
            participants,
            metrics,
            shards: Arc::new(Shards::new(context)),
        }
    }

    /// Starts the background work. A broker without a Kafka listener needs it too.
    pub(crate) fn spawn_jobs(&self) {
        let node = &self.router.node;
        node.tasks.spawn_until(
            "transaction_metrics",
            node.stop.clone(),
            self.clone().sample_shards(),
        );
        node.jobs.spawn("orphan_transactions", |job| self.clone().end_orphans(job));
    }

    /// Returns the partitions of the hidden topic. There are none before the first transactional ID.
    pub fn partitions(&self) -> BoxFuture<'_, Result<Vec<Arc<PartitionHandle>>, MessageError>> {
        self.topic.partitions()
    }

    /// Returns the partition that stores a transactional ID, and creates the hidden topic if necessary.
    pub fn find_or_create<'a>(
        &'a self,
        id: &'a str,
    ) -> BoxFuture<'a, Result<Arc<PartitionHandle>, AdminError>> {
        Box::pin(async move {
            if let Some(partition) = self.topic.find(id).await? {
                return Ok(partition);
            }
            self.router.node.require(Feature::Transactions).await?;
            self.topic.find_or_create(id).await
        })
    }

    /// Changes a transactional ID.
    #[boxed]
    pub async fn change(&self, id: &str, change: Change) -> Result<Reply, TransactionError> {
        self.call_for_id(id, Request::Change { id: id.to_owned(), change }).await
    }

    /// Like [`Self::change`], but fails unless this broker leads the ID's `partition`.
    ///
    /// A coordinator that has stalled can find a request that its producer has long retried elsewhere.
    /// If it forwarded an `EndTxn`, that could commit a part of the producer's next transaction.
    pub fn change_as_leader<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        id: &'a str,
        change: Change,
    ) -> BoxFuture<'a, Result<Reply, TransactionError>> {
        Box::pin(async move {
            let call = TransactionCall(Request::Change { id: id.to_owned(), change });
            let outcome = self.router.run_as_leader(partition, call, self.shards.clone()).await?;
            outcome.map_err(TransactionError::Rejected)
        })
    }

    /// Returns a transactional ID with its latest transaction.
    #[boxed]
    pub async fn describe(&self, id: &str) -> Result<Description, TransactionError> {
        match self.call_for_id(id, Request::Describe { id: id.to_owned() }).await? {
            Reply::Described(description) => Ok(description),
            _ => Err(TransactionError::unexpected_reply()),
        }
    }

    /// Returns the transactional IDs of some `partitions` that pass the filter.
    pub fn list<'a>(
        &'a self,
        partitions: &'a [Arc<PartitionHandle>],
        filter: &'a Filter,
    ) -> BoxFuture<'a, Result<Vec<Description>, TransactionError>> {
        Box::pin(async move {
            let lists = partitions.iter().map(|partition| self.list_partition(partition, filter));
            Ok(try_join_all(lists).await?.into_iter().flatten().collect())
        })
    }

    async fn list_partition(
        &self,
        partition: &Arc<PartitionHandle>,
        filter: &Filter,
    ) -> Result<Vec<Description>, TransactionError> {
        let mut listed = Vec::<Description>::new();
        loop {
            let after = listed.last().map(|last| last.id.clone()).unwrap_or_default();
            match self.call(partition, Request::List { filter: filter.clone(), after }).await? {
                Reply::Listed(page) if page.is_empty() => return Ok(listed),
                Reply::Listed(page) => listed.extend(page),
                _ => return Err(TransactionError::unexpected_reply()),
            }
        }
    }

    async fn call_for_id(&self, id: &str, request: Request) -> Result<Reply, TransactionError> {
        let partition = self.topic.find(id).await?;
        let unknown = TransactionError::Rejected(ErrorCode::TransactionalIdNotFound);
        self.call(&partition.ok_or(unknown)?, request).await
    }

    /// Executes a request on the leader of a partition of the hidden topic.
    fn call<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        request: Request,
    ) -> BoxFuture<'a, Result<Reply, TransactionError>> {
        Box::pin(async move {
            let call = TransactionCall(request);
            let shards = self.shards.clone();
            let outcome =
                self.router.run_with(partition, call, shards, &mut ServedBy::None).await?;
            outcome.map_err(TransactionError::Rejected)
        })
    }
}

/// A request to the coordinator of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TransactionCall(Request);

impl Op<Arc<Shards>> for TransactionCall {
    const KIND: OpKind = OpKind::TransactionCall;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = PartitionHandle;
    type Reply = Outcome;

    async fn run(
        self,
        ctx: OpContext<PartitionHandle, Arc<Shards>>,
    ) -> Result<Outcome, MessageError> {
        let OpContext { router, handle, group, led, state: shards, .. } = ctx;
        let ctx = OpContext::new(&router, &handle, group, led, ());
        let Self(request) = self;
        let is_change = matches!(request, Request::Change { .. });
        if matches!(request, Request::Change { change: Change::End { .. }, .. }) {
            // The decision must not get an earlier stamp than a record that another broker has stored.
            Box::pin(router.exchange_time()).await;
        }
        let outcome = shards.call(&ctx, request).await?;
        // A successful change has been written in this term. Any other reply may be that of a deposed
        // leader, which could fence a valid producer, or miss a commit that a hold should have delayed.
        if !(is_change && outcome.is_ok()) {
            // The request has run, so the router must not send it again.
            ctx.confirm().await.map_err(|_| LogError::Indeterminate)?;
        }
        Ok(outcome)
    }

    fn wait_ms(&self) -> u64 {
        MAX_WAIT_MS + OPEN_TIMEOUT.as_secs() * 1_000
    }
}
