//! Whoever guesses is slowed down, by the address that it comes from.

use std::net::IpAddr;
use std::time::Duration;

use api::problem::Code;
use resilience::rate::{KeyedLimit, Limited, Quota};

use crate::clock::Clock;
use crate::listen::network;
use crate::problem::Problem;

/// Wrong credentials of one address that are looked at: so many at once, then one every second.
const WRONG_MAX: Quota = Quota { permits: 1, per: Duration::from_secs(1), burst: 20 };
/// Addresses that are counted at the same time.
const ADDRESSES: usize = 4096;

/// Wrong tokens or passwords, counted.
#[derive(Debug)]
pub struct Guesses {
    wrong: KeyedLimit,
    clock: Clock,
}

impl Guesses {
    /// None so far.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        Self { wrong: KeyedLimit::new(WRONG_MAX, ADDRESSES, clock.now()), clock }
    }

    /// For what is right by chance sooner or later: a look at one more of this address.
    ///
    /// # Errors
    ///
    /// 429, if too many were wrong.
    pub fn admit(&self, address: Option<IpAddr>) -> Result<(), Problem> {
        let now = self.clock.now();
        address
            .map_or(Ok(()), |address| self.wrong.check(&network(address), 1, now))
            .map_err(slower)
    }

    /// Counts a wrong one.
    ///
    /// # Errors
    ///
    /// 429, if it is one too many.
    pub fn count(&self, address: Option<IpAddr>) -> Result<(), Problem> {
        let Some(address) = address else { return Ok(()) };
        let taken = self.wrong.try_take(&network(address), 1, self.clock.now());
        taken.map(|_| ()).map_err(slower)
    }
}

fn slower(limited: Limited) -> Problem {
    let detail = "too many failed authentication attempts from this IP address; check the \
         credentials and retry later";
    Problem::new(Code::RateLimited, detail).retry_after(limited.retry_after)
}
