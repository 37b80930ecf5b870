//! Rejects a reused key before a request with several destinations stores anything.
//!
//! Only the groups that have stored the first request know its key. Without this check, the other groups
//! would store their parts of a request that fails. The check writes nothing, and skips a group that does
//! not reply, because each group compares the digests again when it applies its part.

use std::sync::Arc;
use std::time::Duration;

use erased::join_all;
use futures_util::future::{BoxFuture, join};
use serde::{Deserialize, Serialize};

use super::{PublishKey, compares_whole_requests};
use crate::directory::{PartitionHandle, QueueHandle};
use crate::error::MessageError;
use crate::route::served_by::ServedBy;
use crate::route::{GroupHandle as _, Op, OpContext, OpKind, Router, RunsOn};

/// The longest time for which an unresponsive broker delays the other parts of a request.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The groups in which one request stores messages.
#[derive(Default)]
pub(crate) struct ReuseCheck {
    pub(crate) queues: Vec<Arc<QueueHandle>>,
    /// Each with the key in the form in which it stores it.
    pub(crate) partitions: Vec<(Arc<PartitionHandle>, PublishKey)>,
}

impl ReuseCheck {
    /// Fails if a different request holds `key` in one of the groups.
    pub(crate) fn run<'a>(
        self,
        router: &'a Arc<Router>,
        key: &'a PublishKey,
    ) -> BoxFuture<'a, Result<(), MessageError>> {
        Box::pin(async move {
            if !compares_whole_requests(&router.node) {
                return Ok(());
            }
            let mut queues = Vec::new();
            for queue in &self.queues {
                queues.push(is_reused(router, queue, QueueKeyReuse(key.clone())));
            }
            let mut partitions = Vec::new();
            for (partition, key) in &self.partitions {
                if !router.is_down(partition) {
                    partitions.push(is_reused(router, partition, PartitionKeyReuse(key.clone())));
                }
            }
            let (in_queues, in_partitions) = join(join_all(queues), join_all(partitions)).await;
            if in_queues.contains(&true) || in_partitions.contains(&true) {
                return Err(MessageError::IdempotencyMismatch);
            }
            Ok(())
        })
    }
}

async fn is_reused<O: Op<Reply = bool>>(router: &Arc<Router>, group: &Arc<O::On>, op: O) -> bool {
    let mut served_by = ServedBy::None;
    let query = router.try_replicas(group, &op, &mut served_by);
    let reply = if group.route().led().is_some() {
        query.await
    } else {
        tokio::time::timeout(PEER_TIMEOUT, query).await.unwrap_or(Ok(false))
    };
    reply.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot check an Idempotency-Key before the write");
        false
    })
}

/// Queries whether another request holds a key in a queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct QueueKeyReuse(PublishKey);

impl Op for QueueKeyReuse {
    const KIND: OpKind = OpKind::QueueKeyReuse;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = bool;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<bool, MessageError> {
        let Self(PublishKey { key, digest }) = self;
        let now = ctx.node().now_ms();
        Ok(ctx.group.local(move |machine| machine.state.is_key_reused(&key, digest, now)).await?)
    }
}

/// Queries whether another request holds a key in a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionKeyReuse(PublishKey);

impl Op for PartitionKeyReuse {
    const KIND: OpKind = OpKind::PartitionKeyReuse;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = bool;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<bool, MessageError> {
        let Self(PublishKey { key, digest }) = self;
        let now = ctx.node().now_ms();
        Ok(ctx.group.local(move |machine| machine.state.is_key_reused(&key, digest, now)).await?)
    }
}
