//! Closes a connection so that the client receives its last replies.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::time::{sleep, timeout};

use super::listener::Settings;
use super::output::Output;
use super::push::PushQueue;
use super::reader::Reader;
use super::reply::Content;
use super::{CloseReason, Reply};
use crate::auth::Caller;

/// The limit on each wait for a client that has gone or has lost its right to the connection, and on
/// the lingering close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that handles no further request.
pub(super) struct Closing {
    pub(super) reason: CloseReason,
    pub(super) reader: Reader,
    pub(super) output: Output,
    pub(super) caller: Caller,
    pub(super) address: SocketAddr,
    pub(super) settings: Arc<Settings>,
}

impl Closing {
    /// Reports the reason, and completes the replies that the client is still owed.
    pub(super) async fn finish_replies(&mut self, pushes: Option<PushQueue>) {
        self.settings.log.report(self.reason, Some(self.address));
        self.reader.input.clear();
        self.output.queue.cancel_blocking();
        if self.client_reads() && self.reason != CloseReason::Revoked {
            if let Some(Ok(messages)) = pushes.map(|pushes| pushes.take_messages()) {
                self.output.writer.append(messages);
            }
            self.complete_deferred_replies().await;
        }
        self.output.queue.clear();
    }

    async fn complete_deferred_replies(&mut self) {
        let completed = async {
            while !self.output.queue.is_empty() {
                // The final flush meets the same error, if it concerns the socket.
                if self.output.advance_in_time(&self.caller).await.is_err() {
                    break;
                }
            }
        };
        let abandoned = async {
            self.reader.discard().await;
            sleep(CLOSE_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = completed => (),
            () = abandoned => (),
        }
    }

    /// Sends the remaining bytes and the protocol's `farewell`, and performs the lingering close.
    pub(super) async fn finish(mut self, farewell: Reply) {
        if !self.client_reads() {
            return;
        }
        if let Content::Encoded(encoded) = farewell.content {
            self.output.writer.append(encoded);
        }
        // A client that sends its whole pipeline before it reads would otherwise never read.
        let discarding = async {
            self.reader.discard().await;
            pending().await
        };
        let flushed = tokio::select! {
            biased;
            flushed = self.output.flush(&self.caller) => flushed,
            () = flush_limit(self.reason, &self.settings) => Err(CloseReason::SlowReader),
            () = discarding => Ok(()),
        };
        match flushed {
            Ok(()) => drop(timeout(CLOSE_TIMEOUT, self.linger()).await),
            // Each connection is reported at most once.
            Err(reason) if self.reason.is_ordinary() => {
                self.settings.log.report(reason, Some(self.address));
            }
            Err(_) => (),
        }
    }

    /// Waits for the client to close its side. Closing a socket with unread data sends a reset, which
    /// would discard the last replies.
    async fn linger(&mut self) {
        if self.output.writer.socket.shutdown().await.is_ok() {
            self.reader.discard().await;
        }
    }

    const fn client_reads(&self) -> bool {
        !matches!(self.reason, CloseReason::SlowReader | CloseReason::Unresponsive)
    }
}

/// Resolves when the last bytes are given up, even if the client is still reading them.
async fn flush_limit(reason: CloseReason, settings: &Settings) {
    if matches!(reason, CloseReason::Revoked | CloseReason::LoginTimeout) {
        return sleep(CLOSE_TIMEOUT).await;
    }
    let Some(drain_timeout) = settings.options.drain_timeout else { return pending().await };
    settings.drain.started.cancelled().await;
    sleep(drain_timeout).await;
}
