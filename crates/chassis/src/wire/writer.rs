//! The writing side of a connection, with the memory and the timeout of its unsent bytes.

use std::future::poll_fn;
use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;

use super::CloseReason;
use super::deadline::{Deadline, Stopwatch};
use super::reply::Encoded;
use super::send_buffer::SendBuffer;
use super::socket::WriteSocket;
use crate::budget::{Charge, SMALL_BYTES, Tier, billable};

pub(super) struct Writer {
    pub(super) socket: WriteSocket,
    buffer: SendBuffer,
    /// The bytes of `buffer` up to the end of the last deferred reply.
    deferred_bytes: usize,
    /// The buffer has bytes, or TLS still holds records of them.
    has_unsent: bool,
    charge: Charge,
    /// The budget has had no capacity for the buffer.
    is_over_budget: bool,
    /// Measures the wait for the client to read.
    waiting: Stopwatch,
    timeout: Duration,
}

impl Writer {
    pub(super) fn new(socket: WriteSocket, charge: Charge, timeout: Duration) -> Self {
        Self {
            socket,
            buffer: SendBuffer::default(),
            deferred_bytes: 0,
            has_unsent: false,
            charge,
            is_over_budget: false,
            waiting: Stopwatch::default(),
            timeout,
        }
    }

    pub(super) const fn has_unsent(&self) -> bool {
        self.has_unsent
    }

    pub(super) const fn unsent_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns true if fewer than `limit` bytes wait. A deferred reply does not count, because only one
    /// is in memory at a time.
    pub(super) const fn has_capacity(&self, limit: usize) -> bool {
        self.buffer.len() - self.deferred_bytes < limit && !self.is_over_budget
    }

    /// Returns true if the last deferred reply is nearly sent, so that the next one may be produced.
    pub(super) const fn wants_deferred_reply(&self) -> bool {
        self.deferred_bytes as u64 <= SMALL_BYTES
    }

    /// Returns true if the budget has capacity for `encoded` in addition to the buffer.
    pub(super) fn can_hold(&mut self, encoded: &Encoded) -> bool {
        let bytes = billable((self.buffer.len() + encoded.len()) as u64);
        if !self.charge.try_resize_with(bytes, encoded.shared_parts(), Tier::Overdraft) {
            return false;
        }
        // `append` shares them again.
        for part in encoded.shared_parts() {
            self.charge.unshare(part);
        }
        true
    }

    fn update_charge(&mut self) {
        self.is_over_budget = !self.charge.try_overdraw(self.buffer.len() as u64);
    }

    pub(super) fn append(&mut self, encoded: Encoded) {
        for part in encoded.shared_parts() {
            self.charge.share_in(part, Tier::Overdraft);
        }
        self.buffer.append(encoded);
        self.has_unsent |= self.buffer.len() > 0;
        self.update_charge();
    }

    /// Appends the result of a deferred reply, all of which the client must read within the timeout.
    pub(super) fn append_deferred(&mut self, encoded: Encoded) {
        // An empty result only ends a wait, and must not put a deadline on earlier output.
        if encoded.len() == 0 {
            return;
        }
        self.append(encoded);
        self.deferred_bytes = self.buffer.len();
        self.waiting.reset();
    }

    /// Restarts the timeout because the client has shown activity. A deferred reply may be large and
    /// holds its memory until it is sent, so a trickle must not extend its time.
    pub(super) const fn record_progress(&mut self) {
        if self.deferred_bytes == 0 {
            self.waiting.reset();
        }
    }

    pub(super) fn deadline(&mut self) -> Option<Deadline> {
        if !self.has_unsent {
            return None;
        }
        self.waiting.deadline(self.timeout, CloseReason::SlowReader)
    }

    /// Writes once, and flushes if that has emptied the buffer. It is cancel-safe.
    pub(super) async fn write(&mut self) -> Result<(), CloseReason> {
        let failed = |error: io::Error| CloseReason::of_io_error(&error);
        if self.buffer.len() > 0 {
            let written = poll_fn(|cx| self.buffer.poll_write(&mut self.socket, cx)).await;
            match written.map_err(failed)? {
                0 => return Err(CloseReason::ClientClosed),
                len => self.advance(len),
            }
        }
        if self.buffer.len() == 0 {
            self.socket.flush().await.map_err(failed)?;
            self.has_unsent = false;
            self.waiting.reset();
        }
        Ok(())
    }

    fn advance(&mut self, len: usize) {
        let before = self.buffer.len();
        for part in self.buffer.completed_by(len) {
            self.charge.unshare(part);
        }
        self.buffer.advance(len);
        let freed = before - self.buffer.len();
        self.deferred_bytes = self.deferred_bytes.saturating_sub(freed);
        self.update_charge();
        self.record_progress();
    }
}
