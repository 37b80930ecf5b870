//! The switchover from a primary that has been told to stop.
//!
//! It runs before the node closes any listener, so the writes in flight are committed, and the other
//! members forward to the successor by the time that this node exits.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use replication::MemberId;
use tokio::time::{sleep, timeout};

use super::election::STRAGGLER_TIMEOUT;
use super::{MemberStatus, Promotion, PromotionError, Result};
use crate::config::Role;
use crate::peer::rpc::MemberOp;
use crate::pubsub::Bus;

/// Time after which the node stops without a successor, and leaves the election to the others.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which the node waits until it follows its successor. Only then can it name that to clients.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(2);
/// Time in which the last forwarded requests arrive, and Sentinel clients get `+switch-master`.
const LINGER: Duration = Duration::from_millis(250);

impl Promotion {
    /// Keeps this node from becoming the primary, and passes that role on if it has it.
    pub(crate) async fn prepare_stop(&self, bus: &Bus) {
        self.is_stopping.store(true, Relaxed);
        let deadline = self.clock.now() + SWITCHOVER_TIMEOUT;
        match timeout(SWITCHOVER_TIMEOUT, self.transfer_role(bus, deadline)).await {
            Ok(Ok(())) => (),
            Ok(Err(error)) => tracing::info!(%error, "stopping without a switchover"),
            Err(_elapsed) => tracing::warn!("the switchover did not complete before the stop"),
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    async fn transfer_role(&self, bus: &Bus, deadline: Instant) -> Result<()> {
        // A campaign in progress may still make this node the primary.
        drop(self.campaign_lock.lock().await);
        if self.view.borrow().role != Role::Primary {
            return Ok(());
        }
        let Some(successor) = self.choose_successor().await else {
            return Err(PromotionError::NoSuccessor("no healthy member is connected".to_owned()));
        };
        tracing::info!(to = self.members.name(successor), "switching over before the stop");
        bus.announce_handover();
        let promoted = self.request(successor, |wait_ms| MemberOp::Lead { wait_ms }, deadline);
        promoted.await.map_err(PromotionError::NoSuccessor)?;
        let mut views = self.view.clone();
        let follows = views.wait_for(|view| view.role != Role::Primary && view.is_connected());
        let _ = timeout(FOLLOW_TIMEOUT, follows).await;
        sleep(LINGER).await;
        Ok(())
    }

    /// Returns the healthy member that has acknowledged the most, and among equals the first to reply.
    async fn choose_successor(&self) -> Option<MemberId> {
        if !self.view.borrow().is_connected() {
            return None;
        }
        let statuses = self.poll_until(STRAGGLER_TIMEOUT, can_take_over).await;
        let view = self.view.borrow();
        if view.role != Role::Primary {
            return None;
        }
        let healthy = statuses.iter().filter(|status| can_take_over(status));
        healthy.map(|status| status.member).min_by_key(|member| Reverse(view.durable_on(*member)))
    }
}

const fn can_take_over(status: &MemberStatus) -> bool {
    status.follows && !status.is_impaired && !status.is_filling
}
