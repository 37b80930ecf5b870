//! Work queues: send, receive, settle, peek, purge and redrive.

pub mod access;
pub(crate) mod lifetime;
pub mod peek;
pub mod receive;
pub mod redrive;
pub mod send;
pub(crate) mod settle;
pub(crate) mod stats;

use std::sync::Arc;

use chassis::config::Correlation;
use futures_util::future::BoxFuture;
use messaging::frame;
use messaging::ids::{Name, RequestId};
use messaging::queue::{QueueCommand, QueueReply};

use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::route::served_by::RequestScope;
use crate::route::{OnFullDisk, Router};
use crate::storage_limits::StorageLimiter;

/// The operations on the messages of queues.
#[derive(Clone)]
pub struct Queues {
    node: Arc<Node>,
    router: Arc<Router>,
    /// The way in which a delivery's span refers to the trace of its publisher.
    correlation: Correlation,
    storage_limiter: Arc<StorageLimiter>,
}

impl Queues {
    pub(crate) fn new(
        router: &Arc<Router>,
        correlation: Correlation,
        storage_limiter: Arc<StorageLimiter>,
    ) -> Self {
        Self { node: router.node.clone(), router: router.clone(), correlation, storage_limiter }
    }

    /// Removes every message of a queue.
    pub fn purge<'a>(
        &'a self,
        queue: &'a Name,
        request: Option<RequestId>,
    ) -> BoxFuture<'a, Result<u64, MessageError>> {
        Box::pin(async move {
            let queue = self.node.directory().queue(queue)?;
            let purge = frame::with_request(self.node.payload(&QueueCommand::Purge), request);
            match self.router.propose(&queue, purge, OnFullDisk::Allow, RequestScope).await? {
                QueueReply::Purged(removed) => Ok(removed),
                _ => Err(LogError::UnexpectedReply.into()),
            }
        })
    }
}
