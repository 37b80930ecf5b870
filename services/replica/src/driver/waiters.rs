//! Keeps, serves and times out [blocking writes](crate::blocking_write).
//!
//! A waiter runs right after the write that has woken it, so both usually share an fsync.
//!
//! **Invariant:** no other write runs while a waiter may be ready, so none overtakes it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::appended::Appended;
use super::input::Retries;
use super::{BURST_BYTES, Driver, Proposal, Result};
use crate::blocking_write::{Attempt, BlockingProcedure, BlockingWrite};
use crate::write::{Effects, Placement, WriteError};

/// The time after which a procedure appends no further step, so that other clients get their turn.
const STEPS_TIME_MS: u64 = 10;

impl Driver {
    /// Runs a blocking write for the first time, and keeps it if it finds nothing.
    pub(super) fn propose_blocking(
        &mut self,
        write: BlockingWrite,
        retries: Retries,
        now_ms: u64,
    ) -> Result<()> {
        if write.is_cancelled() {
            return Ok(());
        }
        self.start_attempt(retries);
        let attempt = self
            .may_write()
            .and_then(|()| write.procedure.attempt(&mut Appended::new(self, now_ms), now_ms));
        if let Some(misses) = self.misses.finish() {
            self.set_aside(Proposal::Blocking(Box::new(write)), misses, retries);
            return Ok(());
        }
        match attempt {
            Ok(Attempt::Blocked { keys, timeout, registration }) => {
                if let Err(error) = self.append_effects(registration, Placement::SharedEntry) {
                    let error = self.handle_corruption(error)?;
                    self.complete(write, Err(error));
                    return Ok(());
                }
                let deadline = timeout.and_then(|timeout| write.arrived_at.checked_add(timeout));
                self.waiters.push(write, keys, deadline);
            }
            Ok(Attempt::Done(effects)) => self.complete(write, Ok(effects)),
            Err(error) => {
                let error = self.handle_corruption(error)?;
                self.complete(write, Err(error));
            }
        }
        Ok(())
    }

    /// Returns whether a waiter must run before the next proposal. While the node rejects writes, as
    /// during a switchover, the waiters keep their places.
    pub(super) fn has_waiter_to_serve(&mut self) -> bool {
        self.waiters.has_candidates() && self.may_write().is_ok()
    }

    /// Runs the oldest waiter whose key has changed.
    pub(super) fn serve_waiter(&mut self) {
        let Some((candidate, write)) = self.waiters.next_candidate() else { return };
        if write.is_cancelled() {
            self.waiters.remove(candidate.waiter);
            return;
        }
        let procedure = Arc::clone(&write.procedure);
        let Some(effects) = self.attempt_again(&*procedure, &candidate.awaited.key).transpose()
        else {
            self.waiters.dismiss(&candidate);
            return;
        };
        if let Some(write) = self.waiters.remove(candidate.waiter) {
            self.complete(write, effects);
        }
    }

    /// Returns `None` if the procedure must keep waiting although `key` has changed.
    fn attempt_again(
        &mut self,
        procedure: &dyn BlockingProcedure,
        key: &Bytes,
    ) -> Result<Option<Effects>, WriteError> {
        let now_ms = self.time.now_ms();
        self.read_time.start_write();
        let mut state = Appended::new(self, now_ms);
        if !procedure.is_ready(&mut state, key)? {
            return Ok(None);
        }
        match procedure.attempt(&mut state, now_ms)? {
            Attempt::Done(effects) => Ok(Some(effects)),
            Attempt::Blocked { .. } => Ok(None),
        }
    }

    /// Serves the waiters between two steps of a procedure that has started at `started_ms`. Returns
    /// false if the procedure must end, and leaves the remaining waiters to the burst.
    pub(super) fn serve_waiters_between_steps(&mut self, started_ms: u64) -> bool {
        while self.as_primary.unlogged_bytes < BURST_BYTES
            && self.time.now_ms() < started_ms + STEPS_TIME_MS
            && self.may_write().is_ok()
        {
            if !self.waiters.has_candidates() {
                return true;
            }
            self.serve_waiter();
        }
        false
    }

    /// Ends the waits whose timeout has passed, and all waits if this node can no longer serve them.
    pub(super) fn end_waits(&mut self) {
        while !self.waiters.is_empty()
            && let Some(error) = self.lasting_write_error()
            && let Some(write) = self.waiters.remove_oldest()
        {
            self.complete(write, Err(error));
        }
        if self.waiters.next_deadline().is_none() {
            return;
        }
        let now = Instant::now();
        while let Some(write) = self.waiters.remove_expired(now) {
            // Like any write that changes nothing, it gets its reply only from a confirmed primary.
            self.complete(write, Ok(Effects::default()));
        }
    }

    /// Returns the reason why this node rejects writes, unless that passes soon.
    fn lasting_write_error(&mut self) -> Option<WriteError> {
        self.may_write().err().filter(|error| !error.is_transient())
    }

    /// Claims a write and appends its effects, unless its client has gone.
    fn complete(&mut self, write: BlockingWrite, effects: Result<Effects, WriteError>) {
        let level = write.ack;
        let Some(responder) = write.claim() else { return };
        let result =
            effects.and_then(|effects| self.append_effects(effects, Placement::SharedEntry));
        self.respond(result, level, responder);
    }
}
