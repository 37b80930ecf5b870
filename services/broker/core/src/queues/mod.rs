//! Work queues: send, receive, settle, peek and purge.

pub mod access;
pub(crate) mod dead_letter_sources;
pub(crate) mod lifetime;
pub(crate) mod outbox;
pub mod peek;
pub mod receive;
pub mod send;
pub(crate) mod settle;
pub(crate) mod stats;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use messaging::ids::{Name, RequestId};
use messaging::queue::{QueueCommand, QueueReply};

use crate::catalog::pending_moves::{MOVE_WAIT, POLL_INTERVAL};
use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::route::served_by::RequestScope;
use crate::route::{OnFullDisk, Router};
use crate::storage_limits::StorageLimiter;

pub use stats::QueueStats;

/// The operations on the messages of queues.
#[derive(Clone)]
pub struct Queues {
    pub(crate) node: Arc<Node>,
    pub(crate) router: Arc<Router>,
    pub(crate) storage_limiter: Arc<StorageLimiter>,
}

impl Queues {
    pub(crate) fn new(router: &Arc<Router>, storage_limiter: Arc<StorageLimiter>) -> Self {
        Self { node: router.node.clone(), router: router.clone(), storage_limiter }
    }

    /// Removes every message of a queue, after its dead letters have had time to move.
    pub fn purge<'a>(
        &'a self,
        queue: &'a Name,
        request: Option<RequestId>,
    ) -> BoxFuture<'a, Result<u64, MessageError>> {
        Box::pin(async move {
            let queue = self.node.directory().queue(queue)?;
            if queue.has_dead_letter_target() {
                // After a timeout, the purge also removes the dead letters.
                let _ = tokio::time::timeout(MOVE_WAIT, self.await_dead_letters(&queue)).await;
            }
            let purge = self.node.with_request(self.node.payload(&QueueCommand::Purge), request);
            match self.router.propose(&queue, purge, OnFullDisk::Allow, RequestScope).await? {
                QueueReply::Purged(removed) => Ok(removed),
                _ => Err(LogError::UnexpectedReply.into()),
            }
        })
    }

    async fn await_dead_letters(&self, queue: &Arc<QueueHandle>) {
        while let Ok(stats) = self.queue_stats(queue).await
            && stats.depths.iter().any(|depth| depth.doomed > 0)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
