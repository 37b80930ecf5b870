//! Per-IP rate limit on failed authentication attempts: a burst of 20, then 1 per second.

use std::net::IpAddr;
use std::time::Duration;

use api::problem::Code;
use resilience::rate::{KeyedLimit, Limited, Quota};

use crate::clock::Clock;
use crate::per_ip_limit::network;
use crate::problem::Problem;

const QUOTA: Quota = Quota { permits: 1, per: Duration::from_secs(1), burst: 20 };
const MAX_ADDRESSES: usize = 4096;

/// Counts invalid tokens and passwords per client address.
#[derive(Debug)]
pub struct AuthFailureLimit {
    failures: KeyedLimit,
    clock: Clock,
}

impl AuthFailureLimit {
    /// Creates a limiter with no recorded failures.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        Self { failures: KeyedLimit::new(QUOTA, MAX_ADDRESSES, clock.now()), clock }
    }

    /// Checks the limit without counting an attempt. Call it before verifying a guessable secret,
    /// such as a password.
    ///
    /// # Errors
    ///
    /// 429 if the address has exhausted its limit.
    pub fn admit(&self, address: Option<IpAddr>) -> Result<(), Problem> {
        let Some(address) = address else { return Ok(()) };
        self.failures.check(&network(address), 1, self.clock.now()).map_err(rate_limited)
    }

    /// Counts a failed attempt.
    ///
    /// # Errors
    ///
    /// 429 if the address has exhausted its limit.
    pub fn count(&self, address: Option<IpAddr>) -> Result<(), Problem> {
        let Some(address) = address else { return Ok(()) };
        let taken = self.failures.try_take(&network(address), 1, self.clock.now());
        taken.map(|_| ()).map_err(rate_limited)
    }
}

fn rate_limited(limited: Limited) -> Problem {
    let detail = "too many failed authentication attempts from this IP address; check the \
         credentials and retry later";
    Problem::new(Code::RateLimited, detail).retry_after(limited.retry_after)
}
