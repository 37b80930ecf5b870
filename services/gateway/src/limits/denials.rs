//! Charges a denied request to its session, on a route whose rate limit several users share.
//!
//! A limit by address or for all clients applies before the route's authentication service. If the service
//! does not admit a request, its permit returns to the shared bucket, and only the same session has one
//! request less. A client can evade that by varying its credentials, so the refunds have a limit too.

use std::net::IpAddr;
use std::time::Instant;

use resilience::rate::{KeyedLimit, Limited, Quota};

use super::credentials::SessionKey;

/// The quota of an address, as a multiple of the route's limit. Several users may share an address.
const ADDRESS_QUOTA_FACTOR: u32 = 10;
/// Minimum burst of an address.
const MIN_ADDRESS_BURST: u32 = 50;

/// Returns the quota of denied requests of one address, on a route whose limit is `route`.
pub(super) fn address_quota(route: Quota) -> Quota {
    Quota {
        permits: route.permits.saturating_mul(ADDRESS_QUOTA_FACTOR),
        per: route.per,
        burst: route.burst.saturating_mul(ADDRESS_QUOTA_FACTOR).max(MIN_ADDRESS_BURST),
    }
}

/// The denied requests of one route, in the tokens of its rate limit.
#[derive(Debug)]
pub(super) struct DenialLedger {
    burst: u32,
    by_session: KeyedLimit,
    refunds: KeyedLimit,
}

/// The tokens that a request has taken from a shared bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Charge {
    /// The key of the bucket, which is `None` in a limit for all clients.
    pub bucket: Option<IpAddr>,
    pub session: SessionKey,
    pub tokens: u32,
}

impl DenialLedger {
    pub(super) fn new(route: Quota, keys: usize, now: Instant) -> Self {
        Self {
            burst: route.burst,
            by_session: KeyedLimit::new(route, keys, now),
            refunds: KeyedLimit::new(address_quota(route), keys, now),
        }
    }

    /// Checks that the denials of a session do not exceed the `remaining` tokens of the shared bucket.
    pub(super) fn check(
        &self,
        session: SessionKey,
        remaining: u32,
        now: Instant,
    ) -> Result<(), Limited> {
        self.by_session.check(&session, self.burst.saturating_sub(remaining), now)
    }

    /// Moves a charge to its session. Returns false if it must stay in the shared bucket.
    pub(super) fn transfer(&self, charge: Charge, now: Instant) -> bool {
        self.refunds.try_take(&charge.bucket, charge.tokens, now).is_ok()
            && self.by_session.try_take(&charge.session, charge.tokens, now).is_ok()
    }
}
