//! The end of a connection.
//!
//! **Invariant:** the channels store their publishes and acks, and the exclusive queues are deleted,
//! before the client gets `connection.close` or `connection.close-ok`, unless that times out.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use amqp::method::{ConnectionClose, ConnectionCloseOk, ConnectionOpen};
use amqp::{Exception, ReplyCode};
use broker_core::sessions;
use chassis::payload::Parts;
use chassis::wire::CloseReason;
use futures_util::future::OptionFuture;
use tokio::time::timeout;

use super::{Connection, Phase};
use crate::channel::Deliveries;
use crate::channel_set::ChannelSet;
use crate::errors::forced;
use crate::trace;

/// The time for which a closing connection waits for its channels, and then for its exclusive queues.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The same on a stalled broker, whose clients should move to another one.
const STALLED_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The time for which the exclusive queues of a broken connection wait for its channels. Its client
/// reconnects immediately, and declares them again.
const EXCLUSIVE_RELEASE_DELAY: Duration = Duration::from_millis(100);

/// The last frame of a connection.
pub(super) enum Farewell {
    CloseOk,
    Close(Exception),
}

impl Connection {
    /// Finishes the connection's work, and appends its last frames to the output.
    pub(super) async fn shut_down(&mut self, reason: CloseReason) {
        if reason == CloseReason::Revoked {
            self.channels.discard_commands();
        }
        self.finish_work().await;
        if reason == CloseReason::Revoked {
            self.out.clear();
        }
        if self.farewell.is_none()
            && !matches!(self.phase, Phase::AwaitingHeader)
            && let Some(exception) = explain(reason)
        {
            self.count(&exception);
            self.farewell = Some(Farewell::Close(exception));
        }
        match &self.farewell {
            Some(Farewell::CloseOk) => ConnectionCloseOk {}.encode(0, self.out.tail()),
            Some(Farewell::Close(error)) => ConnectionClose::from(error).encode(0, self.out.tail()),
            None => (),
        }
    }

    /// Finishes the commands of all channels, and deletes the exclusive queues.
    async fn finish_work(&mut self) {
        let node = &self.server.broker.node;
        // A short stall must not cost a client its last messages, but it must not delay a shutdown.
        let is_stalled = self.server.stall.current().is_some()
            || node.draining.is_cancelled() && node.progress.stall().is_some();
        let limit = if is_stalled { STALLED_CLOSE_TIMEOUT } else { CLOSE_TIMEOUT };
        self.channels.set_deliveries(Deliveries::Paused);
        self.channels.close_all(self.out.tail());
        let is_orderly = matches!(self.farewell, Some(Farewell::CloseOk));
        // The last rejections must reach an exclusive queue before it is deleted.
        let may_dead_letter = matches!(&self.phase, Phase::Open { owner: Some(owner), .. } if owner.has_dead_letter_target());
        self.await_channels(if is_orderly || may_dead_letter {
            limit
        } else {
            EXCLUSIVE_RELEASE_DELAY
        })
        .await;
        if is_orderly && !self.channels.is_empty() {
            let detail = "timed out while storing the last messages and acks; some may be lost";
            self.close_with(Exception::new(ReplyCode::InternalError, detail));
            self.channels = ChannelSet::default();
        }
        let Phase::Open { owner, .. } = &mut self.phase else { return };
        let deleting = OptionFuture::from(owner.take().map(sessions::Session::close));
        // After a timeout, the core deletes the queues in the background.
        let _ = tokio::join!(timeout(limit, deleting), self.await_channels(limit));
        self.channels = ChannelSet::default();
    }

    /// Waits until all channels have closed, for at most `limit`.
    async fn await_channels(&mut self, limit: Duration) {
        let mut output = Parts::default();
        let closed = poll_fn(|cx| {
            self.poll_channels(cx);
            // The channels are not polled while much output waits.
            output.append(&mut self.out);
            if self.channels.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        });
        let _ = timeout(limit, closed).await;
        self.out = output;
    }

    /// Ends the connection with an error that no span has recorded yet.
    pub(super) fn fail(&mut self, exception: Exception) -> CloseReason {
        trace::failure(self.endpoints, "connection", &exception);
        self.close_with(exception)
    }

    /// Makes `exception` the last frame, unless an earlier error is. Returns the reason for the close.
    pub(super) fn close_with(&mut self, exception: Exception) -> CloseReason {
        self.read_barrier = None;
        let is_open = matches!(self.phase, Phase::Open { .. });
        let reason = match exception.code {
            ReplyCode::AccessRefused => CloseReason::LoginFailed,
            ReplyCode::NotAllowed if !is_open && exception.method == ConnectionOpen::ID => {
                CloseReason::LoginFailed
            }
            ReplyCode::FrameError
            | ReplyCode::SyntaxError
            | ReplyCode::CommandInvalid
            | ReplyCode::ChannelError
            | ReplyCode::UnexpectedFrame => CloseReason::Malformed,
            _ => CloseReason::Finished,
        };
        if !matches!(self.farewell, Some(Farewell::Close(_))) {
            self.report(&exception);
            self.farewell = Some(Farewell::Close(exception));
        }
        reason
    }

    pub(super) fn report(&self, exception: &Exception) {
        self.count(exception);
        self.server.log_close(self.endpoints.client, exception);
    }

    pub(super) fn count(&self, exception: &Exception) {
        self.server.metrics.errors.with(&[&exception.code.number().to_string()]).inc();
    }
}

/// Returns the error for a client whose connection the connection layer ends.
fn explain(reason: CloseReason) -> Option<Exception> {
    Some(forced(match reason {
        CloseReason::Draining => "the broker is shutting down; connect to another one",
        CloseReason::Revoked => "the token has expired or was revoked",
        CloseReason::IdleTimeout => "missed heartbeats from the client",
        CloseReason::LoginTimeout => "the handshake did not complete in time",
        CloseReason::RequestTimeout => "the rest of a frame or message did not arrive in time",
        CloseReason::MemoryBudget => "limits.max_buffered_bytes is exhausted; reconnect later",
        _ => return None,
    }))
}
