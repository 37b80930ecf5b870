//! Sends messages that belong to no write over the [message bus](crate::pubsub), from any node.

use std::time::{Duration, Instant};

use chassis::progress::Cause;
use tokio::time::{sleep, timeout_at};

use super::ReplicaHandle;
use crate::pubsub::frames::Broadcast;
use crate::pubsub::{Connectivity, Forwarding};
use crate::view::{RoleState, View};

/// Poll interval while a link is congested, or while the bus has yet to follow a change of role.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The reason why a node cannot use the bus. Only `Indeterminate` may have reached a subscriber.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum BusError {
    #[error("this node has no connection to a primary, which Pub/Sub needs")]
    Disconnected,
    #[error("Pub/Sub is unavailable until the primary runs a release later than 0.2.0")]
    Unsupported,
    #[error("too many messages are waiting for another node; retry shortly")]
    Congested,
    #[error("the outcome is unknown: the primary did not confirm the command in time")]
    Indeterminate,
}

impl ReplicaHandle {
    /// Returns whether this node is a primary that has probably not been replaced. One that has lost
    /// its majority must not keep its clients.
    pub(crate) fn is_acting_primary(&self, view: &View) -> bool {
        let shared = &self.shared;
        matches!(view.role_state, RoleState::Primary { fenced_by: None, .. })
            && !(shared.promotion.elects() && shared.progress.is_stalled_by(Cause::Quorum))
    }

    /// Publishes `broadcast` after the newest entry whose Redis client may have got its reply. Returns
    /// false unless this node is the acting primary, and its bus has followed the promotion.
    fn publish_as_primary(&self, broadcast: &Broadcast) -> bool {
        let shared = &self.shared;
        let view = shared.view.borrow();
        let is_primary = self.is_acting_primary(&view);
        let epoch = view.epoch;
        let after = shared.config.redis.announced_index(view.commit, view.visible.index);
        // The driver cannot publish a view while this one is borrowed.
        drop(view);
        is_primary
            && shared.bus.connectivity().is_connected_in(epoch)
            && shared.bus.publish(epoch, broadcast, after)
    }

    /// Returns when the primary has delivered `broadcast`, and has queued it for the other nodes.
    pub(crate) async fn broadcast(
        &self,
        broadcast: &Broadcast,
        deadline: Instant,
    ) -> Result<(), BusError> {
        let bus = &self.shared.bus;
        if self.may_ack_without_quorum() && !bus.needs_pause() && self.publish_as_primary(broadcast)
        {
            return Ok(());
        }
        // Boxed, to keep the future of the usual case small.
        Box::pin(self.broadcast_after_wait(broadcast, deadline)).await
    }

    async fn broadcast_after_wait(
        &self,
        broadcast: &Broadcast,
        deadline: Instant,
    ) -> Result<(), BusError> {
        let bus = &self.shared.bus;
        loop {
            self.wait_for_bus(deadline).await?;
            let failure = match bus.forward(broadcast) {
                Forwarding::Sent(accepted) => {
                    let accepted = timeout_at(deadline.into(), accepted).await;
                    return accepted.ok().and_then(Result::ok).ok_or(BusError::Indeterminate);
                }
                Forwarding::Congested => BusError::Congested,
                Forwarding::NoLink if bus.needs_pause() => BusError::Congested,
                Forwarding::NoLink => {
                    if self.is_confirmed_primary(deadline).await
                        && self.publish_as_primary(broadcast)
                    {
                        return Ok(());
                    }
                    BusError::Disconnected
                }
            };
            if self.shared.clock.now() >= deadline {
                return Err(failure);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns whether the lease is valid, or a leadership check succeeds. After a pause of this process,
    /// another primary may have all the subscribers.
    async fn is_confirmed_primary(&self, deadline: Instant) -> bool {
        self.may_ack_without_quorum() || self.check_leadership(deadline).await.is_ok()
    }

    /// Waits until this node receives the messages of the current epoch, and returns the generation.
    pub(crate) async fn wait_for_bus(&self, deadline: Instant) -> Result<u64, BusError> {
        let mut connectivity = self.shared.bus.watch_connectivity();
        let is_settled = |state: &Connectivity| {
            *state == Connectivity::Unsupported || state.is_connected_in(self.view().epoch)
        };
        match timeout_at(deadline.into(), connectivity.wait_for(is_settled)).await {
            Ok(Ok(state)) => match *state {
                Connectivity::Connected { generation, .. } => Ok(generation),
                Connectivity::Disconnected { .. } => Err(BusError::Disconnected),
                Connectivity::Unsupported => Err(BusError::Unsupported),
            },
            Ok(Err(_)) | Err(_) => Err(BusError::Disconnected),
        }
    }
}
