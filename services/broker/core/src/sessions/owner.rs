//! Frees the name of an exclusive queue whose owner is gone, without waiting for the sweeper.
//!
//! A client that loses its connection reconnects at once, often to another broker, and declares the
//! same exclusive queue again.

use std::time::Duration;

use consensus::NodeId;
use messaging::catalog::{CATALOG, QueueChange};
use serde::{Deserialize, Serialize};

use super::{SessionId, Sessions};
use crate::catalog::{delete_queues, remove_queues};
use crate::directory::QueueHandle;
use crate::error::AdminError;
use crate::retry::Backoff;
use crate::route::{OpKind, PeerRequest};

/// The time for which the owner's broker may not have noticed yet that the connection has ended.
const CLOSE_GRACE: Duration = Duration::from_millis(250);
/// The time to establish whether the owner's broker runs, which suffices for the catalog to mark it
/// down. If it stays unknown, the owner keeps its queue.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const BACKOFF: Backoff = Backoff::constant_ms(50);

/// Asks a broker whether one of its sessions is open.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SessionQuery {
    session: SessionId,
}

impl PeerRequest for SessionQuery {
    const KIND: OpKind = OpKind::SessionQuery;
    const IDEMPOTENT: bool = true;
    type Reply = bool;
}

impl SessionQuery {
    pub(crate) fn execute(self, sessions: &Sessions) -> bool {
        sessions.is_open(self.session)
    }
}

enum OwnerState {
    Open,
    Closed,
    /// The owner's broker has stopped, was removed, or is marked down.
    BrokerDown,
}

impl Sessions {
    /// Deletes an exclusive queue if its owner is gone. Returns false if the owner keeps it.
    pub(super) async fn release_if_abandoned(
        &self,
        queue: &QueueHandle,
        owner: SessionId,
    ) -> Result<bool, AdminError> {
        // Read first, so that an eviction spares the queues that the broker creates after a restart.
        let before = self.node.local_catalog().await?.next_group();
        let state = tokio::time::timeout(QUERY_TIMEOUT, self.owner_state(owner)).await;
        match state.unwrap_or(OwnerState::Open) {
            OwnerState::Open => return Ok(false),
            OwnerState::Closed => {
                delete_queues(&self.node, vec![(queue.name.clone(), queue.id())]).await?;
            }
            OwnerState::BrokerDown => {
                let evict = QueueChange::Evict { broker: owner.broker(), before };
                remove_queues(&self.node, &evict).await?;
            }
        }
        Ok(self.node.directory().queue_in(queue.id()).is_none())
    }

    async fn owner_state(&self, session: SessionId) -> OwnerState {
        let broker = session.broker();
        let grace_end = self.node.clock.now() + CLOSE_GRACE;
        loop {
            let is_open = if broker == self.node.id() {
                Ok(self.is_open(session))
            } else {
                self.router.call(broker, CATALOG, &SessionQuery { session }).await
            };
            match is_open {
                Ok(false) => return OwnerState::Closed,
                Ok(true) if self.node.clock.now() >= grace_end => return OwnerState::Open,
                Err(_) if self.is_down(broker).await => return OwnerState::BrokerDown,
                Ok(true) | Err(_) => BACKOFF.sleep().await,
            }
        }
    }

    /// A timeout is no proof, because only the link between the two brokers may have failed.
    async fn is_down(&self, broker: NodeId) -> bool {
        if self.router.has_stopped(broker) {
            return true;
        }
        let Ok(catalog) = self.node.local_catalog().await else { return false };
        catalog.brokers().get(&broker).is_none_or(|entry| !entry.up)
    }
}
