//! Applies a client's rate limit to its connection, by delaying its commands.
//!
//! The protocol has no error that all clients retry, and an error in the middle of a pipeline or a
//! transaction would leave the application with a partial result.

use chassis::rate_limit::{Pause, RateLimiter, Resource};
use redis::Batch;

/// The rate limit of one connection.
#[derive(Default)]
pub(super) struct Throttle {
    /// `None` for an anonymous client.
    pub(super) limiter: Option<RateLimiter>,
    /// The bytes of requests that are parsed but not yet part of a batch.
    uncharged_bytes: u64,
    pause: Option<Pause>,
}

impl Throttle {
    /// Returns the number of commands that may run together.
    pub(super) fn max_commands(&self) -> usize {
        let burst = self.limiter.as_ref().and_then(|limiter| limiter.burst(Resource::Requests));
        burst.unwrap_or(usize::MAX)
    }

    pub(super) const fn count_input(&mut self, bytes: usize) {
        self.uncharged_bytes += bytes as u64;
    }

    /// Charges a batch. It must wait for the debt that preceded it, but not for its own.
    pub(super) fn charge_batch(&mut self, batch: &Batch) {
        let bytes = std::mem::take(&mut self.uncharged_bytes);
        let Some(limiter) = self.limiter.as_ref().filter(|limiter| limiter.is_enabled()) else {
            return;
        };
        // Connection pools and Sentinel clients use a single `PING` as their health probe.
        let is_probe = batch.names().eq(["ping"]);
        if !is_probe {
            self.pause = limiter.pause(Resource::ALL);
            limiter.charge(Resource::Requests, batch.names().len() as u64);
        }
        limiter.charge(Resource::Bytes, bytes);
    }

    pub(super) fn charge_replies(&self, bytes: usize) {
        if let Some(limiter) = &self.limiter {
            limiter.charge(Resource::Bytes, bytes as u64);
        }
    }

    /// Makes the remaining commands of a batch wait for the debt of its replies so far.
    pub(super) fn pause_for_replies(&mut self) {
        if let Some(limiter) = &self.limiter {
            self.pause = limiter.pause(&[Resource::Bytes]);
        }
    }

    /// Returns the pause that the next command must wait for.
    pub(super) fn active_pause(&mut self) -> Option<&Pause> {
        self.pause.take_if(|pause| pause.remaining().is_zero());
        self.pause.as_ref()
    }
}
