//! Per-IP rate limit on failed authentication attempts: a burst of 20, then 1 per second.
//!
//! Several users may share an address. The failures for one user name or token therefore have a limit of
//! their own, and use up at most a quarter of the address's limit.

use std::hash::Hash;
use std::net::IpAddr;
use std::time::Duration;

use api::problem::Code;
use resilience::rate::{KeyedLimit, Limited, Quota};

use crate::clock::Clock;
use crate::per_ip_limit::network;
use crate::problem::Problem;

const QUOTA: Quota = Quota { permits: 1, per: Duration::from_secs(1), burst: 20 };
/// The failures of one user that count against the address.
const USER_SHARE: Quota = Quota { permits: 1, per: Duration::from_secs(4), burst: 5 };
const MAX_ADDRESSES: usize = 4096;

/// Counts invalid tokens and passwords per client address.
#[derive(Debug)]
pub struct AuthFailureLimit {
    failures: KeyedLimit,
    user_failures: KeyedLimit,
    user_shares: KeyedLimit,
    clock: Clock,
}

impl AuthFailureLimit {
    /// Creates a limiter with no recorded failures.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        let now = clock.now();
        Self {
            failures: KeyedLimit::new(QUOTA, MAX_ADDRESSES, now),
            user_failures: KeyedLimit::new(QUOTA, MAX_ADDRESSES, now),
            user_shares: KeyedLimit::new(USER_SHARE, MAX_ADDRESSES, now),
            clock,
        }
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

    /// Like [`Self::admit`], for an attempt to authenticate as `user`.
    ///
    /// # Errors
    ///
    /// 429 if the address, or the user at that address, has exhausted its limit.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn admit_user(&self, address: Option<IpAddr>, user: impl Hash) -> Result<(), Problem> {
        self.admit(address)?;
        let Some(network) = address.map(network) else { return Ok(()) };
        self.user_failures.check(&(network, user), 1, self.clock.now()).map_err(rate_limited)
    }

    /// Like [`Self::count`], for an attempt to authenticate as `user`.
    ///
    /// # Errors
    ///
    /// 429 if the address, or the user at that address, has exhausted its limit.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn count_user(&self, address: Option<IpAddr>, user: impl Hash) -> Result<(), Problem> {
        // An exhausted address must not fill the tables of users, where keys would share buckets.
        self.admit(address)?;
        let Some(network) = address.map(network) else { return Ok(()) };
        let key = (network, user);
        let now = self.clock.now();
        self.user_failures.try_take(&key, 1, now).map_err(rate_limited)?;
        if self.user_shares.try_take(&key, 1, now).is_ok() {
            self.count(address)?;
        }
        Ok(())
    }
}

fn rate_limited(limited: Limited) -> Problem {
    let detail = "too many failed authentication attempts from this IP address; check the \
         credentials and retry later";
    Problem::new(Code::RateLimited, detail).retry_after(limited.retry_after)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFFICE: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));

    #[test]
    fn continuous_failures_of_one_user_do_not_limit_another() {
        let clock = Clock::manual(0);
        let limit = AuthFailureLimit::new(clock.clone());
        let counted = || (0..100).filter(|_| limit.count_user(OFFICE, "ada").is_ok()).count();
        assert_eq!(counted(), 20);
        for _ in 0..100 {
            assert!(limit.admit_user(OFFICE, "ada").is_err());
            assert!(limit.admit_user(OFFICE, "bob").is_ok());
            clock.advance(Duration::from_secs(1));
            assert_eq!(counted(), 1);
        }
    }

    #[test]
    fn failures_of_many_users_exhaust_address() {
        for (attempts_per_user, expected) in [(1, 20), (20, 65)] {
            let limit = AuthFailureLimit::new(Clock::manual(0));
            let users = (0..1_000).map(|attempt| attempt / attempts_per_user);
            let counted = users.filter(|user| limit.count_user(OFFICE, user).is_ok());
            assert_eq!(counted.count(), expected);
            assert!(limit.admit_user(OFFICE, "bob").is_err());
        }
    }
}
