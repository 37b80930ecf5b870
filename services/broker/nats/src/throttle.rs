//! Applies a client's rate limit to its connection. Nothing is rejected: the broker stops reading until
//! the client has paid off its debt.
//!
//! Each publish and each subscription counts as a request, with its bytes. Deliveries do not count,
//! because they cannot wait for a subscriber.

use chassis::rate_limit::{Pause, RateLimiter, Resource};

/// The rate limit of one connection, which is checked and charged once per batch.
pub(crate) struct Throttle {
    /// `None` for an anonymous client.
    limiter: Option<RateLimiter>,
    /// The requests that the current batch may have. 0 until it has been admitted.
    allowance: usize,
    requests: usize,
    bytes: usize,
}

impl Throttle {
    pub(crate) const fn new(limiter: Option<RateLimiter>) -> Self {
        Self { limiter, allowance: 0, requests: 0, bytes: 0 }
    }

    /// Returns true if the next request needs a call of [`Self::admit`].
    pub(crate) const fn is_exhausted(&self) -> bool {
        self.requests >= self.allowance
    }

    /// Allows further requests, or returns the pause that the client's debt requires.
    pub(crate) fn admit(&mut self) -> Result<(), Pause> {
        self.charge();
        let Some(limiter) = &self.limiter else {
            self.allowance = usize::MAX;
            return Ok(());
        };
        if let Some(pause) = limiter.pause(Resource::ALL) {
            return Err(pause);
        }
        self.allowance = limiter.burst(Resource::Requests).unwrap_or(usize::MAX);
        Ok(())
    }

    pub(crate) const fn count_request(&mut self, bytes: usize) {
        self.requests += 1;
        self.bytes += bytes;
    }

    /// Charges the counted requests, and ends their allowance.
    pub(crate) fn charge(&mut self) {
        if let Some(limiter) = &self.limiter
            && self.requests > 0
        {
            limiter.charge(Resource::Requests, self.requests as u64);
            limiter.charge(Resource::Bytes, self.bytes as u64);
        }
        self.allowance = 0;
        self.requests = 0;
        self.bytes = 0;
    }
}
