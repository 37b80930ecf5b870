//! Moves replies to the socket in the order of their requests.

use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::timeout_at;

use super::CloseReason;
use super::reply::{Content, Encoded, Next, Reply};
use super::reply_queue::ReplyQueue;
use super::socket::WriteSocket;
use super::writer::Writer;
use crate::auth::Caller;
use crate::budget::Budget;

pub(super) struct Output {
    pub(super) queue: ReplyQueue,
    pub(super) writer: Writer,
    budget: Budget,
    /// The oldest entry of the queue is a complete reply that waits for the memory budget.
    awaits_memory: bool,
}

impl Output {
    pub(super) fn new(socket: WriteSocket, budget: Budget, timeout: Duration) -> Self {
        let writer = Writer::new(socket, budget.charge(), timeout);
        Self { queue: ReplyQueue::default(), writer, budget, awaits_memory: false }
    }

    /// Returns true if fewer than `limit` bytes wait for the client.
    pub(super) const fn has_capacity(&self, limit: usize) -> bool {
        self.writer.has_capacity(limit.saturating_sub(self.queue.bytes()))
    }

    /// Adds the reply to a request, which is sent after all earlier ones.
    pub(super) fn push_reply(&mut self, content: Content) {
        match content {
            Content::Encoded(encoded) if self.queue.is_empty() => self.writer.append(encoded),
            Content::Encoded(encoded) if encoded.len() == 0 => (),
            content => self.queue.push_back(content),
        }
    }

    /// Adds the output of an event, which waits for no deferred reply unless it is one itself.
    pub(super) fn push_event(&mut self, content: Content) {
        match content {
            Content::Encoded(encoded) => self.writer.append(encoded),
            content => self.queue.push_back(content),
        }
    }

    /// Writes what the socket takes without waiting, unless deferred replies may join the write.
    pub(super) fn try_write(&mut self) -> Result<(), CloseReason> {
        if !self.writer.has_unsent() || !self.queue.is_empty() {
            return Ok(());
        }
        self.writer.write().now_or_never().unwrap_or(Ok(()))
    }

    /// Completes one deferred reply or one write, or waits forever if there is none. It is cancel-safe.
    pub(super) async fn advance(&mut self, caller: &Caller) -> Result<(), CloseReason> {
        let has_reply = !self.queue.is_empty() && self.writer.wants_deferred_reply();
        if !has_reply && !self.writer.has_unsent() {
            return pending().await;
        }
        tokio::select! {
            // The replies that are ready together share one write.
            biased;
            reply = self.queue.next(), if has_reply => self.complete(reply, caller),
            written = self.writer.write(), if self.writer.has_unsent() => written,
        }
    }

    /// Like [`Self::advance`], but fails if the client does not read in time.
    pub(super) async fn advance_in_time(&mut self, caller: &Caller) -> Result<(), CloseReason> {
        let Some(deadline) = self.writer.deadline() else { return self.advance(caller).await };
        timeout_at(deadline.at, self.advance(caller)).await.unwrap_or(Err(deadline.reason))
    }

    /// Keeps sending replies, and returns only if the connection must close.
    pub(super) async fn run(&mut self, caller: &Caller) -> CloseReason {
        loop {
            if let Err(reason) = self.advance_in_time(caller).await {
                return reason;
            }
        }
    }

    /// Sends all replies.
    pub(super) async fn flush(&mut self, caller: &Caller) -> Result<(), CloseReason> {
        while !self.queue.is_empty() || self.writer.has_unsent() {
            self.advance_in_time(caller).await?;
        }
        Ok(())
    }

    /// Passes the result of the oldest deferred reply to the writer.
    fn complete(&mut self, reply: Reply, caller: &Caller) -> Result<(), CloseReason> {
        if caller.is_revoked() {
            self.queue.clear();
            return Err(CloseReason::Revoked);
        }
        let has_waited = std::mem::take(&mut self.awaits_memory);
        let Reply { content, next } = reply;
        let close_reason = match next {
            Next::Continue => None,
            Next::Close(reason) => Some(reason),
            // Later requests have been read as plaintext.
            Next::StartTls => Some(CloseReason::Tls),
        };
        if close_reason.is_some() {
            self.queue.clear();
        }
        match content {
            Content::Encoded(encoded) if has_waited || self.writer.can_hold(&encoded) => {
                self.writer.append_deferred(encoded);
            }
            Content::Encoded(encoded) => self.wait_for_memory(encoded),
            nested => self.queue.push_front(nested),
        }
        close_reason.map_or(Ok(()), Err)
    }

    /// Makes a reply wait briefly for the budget, and closes the connection if that is not enough.
    fn wait_for_memory(&mut self, encoded: Encoded) {
        let mut charge = self.budget.charge();
        self.awaits_memory = true;
        self.queue.push_front(Content::Deferred(Box::pin(async move {
            match charge.wait_for(encoded.len() as u64).await {
                Ok(()) => Reply::new(Content::Encoded(encoded)),
                Err(_) => Reply::close(CloseReason::MemoryBudget),
            }
        })));
    }
}
