//! Stops reading from a publisher whose messages the broker cannot store fast enough, and notifies it.
//!
//! Confirms, deliveries and heartbeats continue meanwhile, and TCP slows the publisher down.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use amqp::method::{ConnectionBlocked, ConnectionUnblocked};
use chassis::wire::Reply;
use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};

use super::{Connection, MAX_PENDING_BYTES, Phase};

/// The size of a connection's unfinished commands and publishes at which the broker reads again.
const RESUME_PENDING_BYTES: usize = MAX_PENDING_BYTES / 4 * 3;
/// The length of a pause after which the client gets `connection.blocked`. A fast publisher has many
/// shorter ones.
const BLOCKED_DELAY: Duration = Duration::from_secs(1);
const BLOCKED_REASON: &str = "earlier messages of this connection are waiting to be stored";

/// Keeps the connection layer from handling frames until it is dropped.
pub(super) struct ReadBarrier {
    _lift: oneshot::Sender<()>,
    notice: BlockedNotice,
}

enum BlockedNotice {
    /// The client has not announced the capability.
    Unsupported,
    Scheduled(Pin<Box<Sleep>>),
    Sent,
}

impl Connection {
    /// Returns a reply that keeps the connection layer from handling frames.
    pub(super) fn stop_reading(&mut self) -> Reply {
        let notice = match &self.phase {
            Phase::Open { client, .. } if client.accepts_blocked => {
                BlockedNotice::Scheduled(Box::pin(sleep(BLOCKED_DELAY)))
            }
            _ => BlockedNotice::Unsupported,
        };
        let (lift, lifted) = oneshot::channel();
        self.read_barrier = Some(ReadBarrier { _lift: lift, notice });
        let draining = self.server.broker.node.draining.clone();
        Reply::deferred(async move {
            draining.run_until_cancelled(lifted).await;
            Reply::none()
        })
    }

    /// Resumes reading when enough messages are stored, and sends the notices that are due.
    pub(super) fn poll_read_barrier(&mut self, cx: &mut Context<'_>) {
        let Some(barrier) = &mut self.read_barrier else { return };
        if self.channels.pending_bytes() <= RESUME_PENDING_BYTES {
            if matches!(barrier.notice, BlockedNotice::Sent) {
                ConnectionUnblocked {}.encode(0, self.out.tail());
            }
            self.read_barrier = None;
        } else if let BlockedNotice::Scheduled(delay) = &mut barrier.notice
            && delay.poll_unpin(cx).is_ready()
        {
            ConnectionBlocked { reason: BLOCKED_REASON.to_owned() }.encode(0, self.out.tail());
            barrier.notice = BlockedNotice::Sent;
        }
    }
}
