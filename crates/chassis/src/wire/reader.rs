//! The reading side of a connection, with its idle and request timeouts.

use std::io;
use std::time::Duration;

use futures_util::FutureExt as _;

use super::CloseReason;
use super::deadline::{Deadline, Stopwatch};
use super::input::{Capacity, Input, Read};
use super::socket::ReadSocket;
use crate::budget::Budget;
use crate::chunk_reader::read_chunk;

pub(super) struct Reader {
    pub(super) socket: ReadSocket,
    pub(super) input: Input,
    has_ended: bool,
    /// Measures the wait for the next request, or for the rest of one.
    waiting: Stopwatch,
}

impl Reader {
    pub(super) fn new(socket: ReadSocket, budget: Budget) -> Self {
        Self { socket, input: Input::new(budget), has_ended: false, waiting: Stopwatch::default() }
    }

    /// Returns true if the client has closed its side. The input may still have requests.
    pub(super) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Waits for input, and then reads what else has arrived, up to `batch_bytes`. The requests of a
    /// pipeline can then be executed together. It is cancel-safe.
    ///
    /// The input must have [capacity](Input::reserve).
    pub(super) async fn receive(
        &mut self,
        batch_bytes: usize,
        retained: usize,
    ) -> Result<(), CloseReason> {
        let result = self.input.read_from(&mut self.socket).await;
        let mut read = self.record(result)?;
        while read == Read::Full
            && !self.input.awaits_frame()
            && self.input.reserve(batch_bytes, retained) == Capacity::Available
            && let Some(result) = self.input.read_from(&mut self.socket).now_or_never()
        {
            read = self.record(result)?;
        }
        Ok(())
    }

    fn record(&mut self, result: io::Result<Read>) -> Result<Read, CloseReason> {
        let read = match result.map_err(|error| CloseReason::of_io_error(&error)) {
            Ok(read) => read,
            // The requests that have arrived before a reset are still executed.
            Err(CloseReason::ClientClosed) => Read::End,
            Err(reason) => return Err(reason),
        };
        self.has_ended = read == Read::End;
        // A frame holds its memory until it is complete, so a trickle must not extend its time.
        if !self.input.awaits_frame() {
            self.waiting.reset();
        }
        Ok(read)
    }

    /// Returns the deadline of the current wait for the client's input.
    pub(super) fn deadline(&mut self, limit: Duration, reason: CloseReason) -> Option<Deadline> {
        self.waiting.deadline(limit, reason)
    }

    /// Records that the connection is not waiting for the client's input.
    pub(super) const fn stop_waiting(&mut self) {
        self.waiting.reset();
    }

    /// Discards input until the client closes its side. It is cancel-safe.
    pub(super) async fn discard(&mut self) {
        while !self.has_ended {
            self.has_ended = match read_chunk(&mut self.socket).await {
                Ok(chunk) => chunk.is_empty(),
                Err(_) => true,
            };
        }
    }
}
