//! Deletes queues. One that may have dead letters is retired instead, and its leader deletes it after
//! they have [moved](crate::moves).

use std::sync::Arc;

use bytes::Bytes;
use consensus::GroupId;
use futures_util::future::BoxFuture;
use messaging::catalog::{CatalogCommand, Changed, QueueChange};
use messaging::ids::Name;

use super::configure::ConfigureQueue;
use super::pending_moves::MOVE_WAIT;
use super::{CatalogAdmin, CatalogWrite};
use crate::directory::QueueHandle;
use crate::error::AdminError;
use crate::features::Feature;
use crate::node::Node;
use crate::route::GroupHandle;

impl CatalogAdmin {
    /// Deletes a queue at an operator's request.
    pub(super) fn delete_queue(&self, name: Name) -> BoxFuture<'_, Result<Changed, AdminError>> {
        Box::pin(async move {
            if let Some(group) = self.group_to_retire(&name).await? {
                delete_queues(&self.node, vec![(name, group)]).await?;
                await_dead_letters(&self.node, group).await;
                return Ok(Changed::Deleted);
            }
            let command = CatalogCommand::DeleteQueue { name };
            self.commit(CatalogWrite { command, expected: None }).await
        })
    }

    /// Returns the group of a queue if its deletion must retire it. A queue that has lost its quorum may never
    /// move its dead letters, so it is not retired.
    pub(super) async fn group_to_retire(&self, name: &Name) -> Result<Option<GroupId>, AdminError> {
        let directory = self.node.current_directory().await?;
        let Some(queue) = directory.queues.get(name) else { return Ok(None) };
        let must_retire = queue.has_dead_letter_target()
            && !queue.is_retired()
            && self.node.supports(Feature::Outbox).await
            && self.has_quorum(queue).await;
        Ok(must_retire.then(|| queue.id()))
    }

    /// Returns true if a majority of the queue's replicas is healthy, or if its leader responds anyway.
    async fn has_quorum(&self, queue: &Arc<QueueHandle>) -> bool {
        self.has_healthy_majority(&**queue)
            || self.router.run(queue, ConfigureQueue { revision: 0 }).await.is_ok()
    }

    pub(super) fn has_healthy_majority(&self, group: &impl GroupHandle) -> bool {
        let peers = &self.router.peers;
        let is_serving = |node| {
            if node == self.node.id() {
                !group.route().is_corrupt()
            } else {
                peers.name(node).is_some() && !peers.is_unresponsive(node)
            }
        };
        let replicas = &group.route().placement().replicas;
        let healthy =
            replicas.iter().filter(|replica| !replica.damaged && is_serving(replica.node));
        healthy.count() > replicas.len() / 2
    }
}

/// Deletes or retires the queues that still have these groups, and waits until the directory shows that.
pub(crate) async fn delete_queues(
    node: &Node,
    queues: Vec<(Name, GroupId)>,
) -> Result<(), AdminError> {
    remove_queues(node, &QueueChange::Delete { queues }).await
}

/// Commits a change that deletes or retires queues, and waits until the directory shows it.
pub(crate) async fn remove_queues(node: &Node, change: &QueueChange) -> Result<(), AdminError> {
    let payload = if node.try_supports(Feature::Outbox).await? {
        change.retiring_payload(node.now_ms())
    } else {
        change.payload(node.now_ms())
    };
    commit_removal(node, payload).await
}

/// Deletes a retired queue with all its messages.
pub(crate) async fn delete_retired(node: &Node, queue: &QueueHandle) -> Result<(), AdminError> {
    let delete = QueueChange::Delete { queues: vec![(queue.name.clone(), queue.id())] };
    commit_removal(node, delete.payload(node.now_ms())).await
}

/// Waits briefly until a deleted queue has moved its dead letters, so that the client finds them next.
pub(crate) async fn await_dead_letters(node: &Node, group: GroupId) {
    let mut directory = node.directory.subscribe();
    let is_gone = directory.wait_for(|directory| !directory.groups.contains_key(&group));
    // After a timeout, the dead letters move in the background.
    let _ = tokio::time::timeout(MOVE_WAIT, is_gone).await;
}

/// Commits an entry even if the disk is full, and waits until the directory shows it.
async fn commit_removal(node: &Node, payload: Bytes) -> Result<(), AdminError> {
    node.catalog.propose_freeing(payload).await?.reply?;
    let revision = node.local_catalog().await?.revision();
    node.wait_for_revision(revision).await.map_err(|error| AdminError::Incomplete(error.into()))
}
