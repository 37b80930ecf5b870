//! Protects the authentication service of a route whose rate limit is keyed by a header.
//!
//! That limit applies only after the service has admitted a request. Before, the header is missing or
//! unverified, so an anonymous client could use up the quota of a user. Two other limits apply before:
//!
//! - Requests from one address with the same headers and query have the same identity, so they get the
//!   quota of one identity.
//! - A client can evade that by varying its headers. Each address therefore has a larger quota of checks
//!   that the service denies. A check takes its permit in advance, because a flood would otherwise pass
//!   while the first checks are in flight. Any other result returns the permit.
//!
//! **Invariant:** one session cannot exhaust the quota of its address. It takes only a share of that quota,
//! and its further checks come from an overflow quota.

use std::net::IpAddr;
use std::time::Duration;

use api::gateway::latest::RouteSpec;
use api::gateway::{RateKey, RateLimitSpec};
use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderName, HeaderValue};
use resilience::rate::{KeyedLimit, Limited, Quota, RateLimit};
use resilience::{Clock as _, SystemClock};

use super::credentials::{Credentials, SessionKey};
use super::denials::address_quota;
use super::route_limits::{RATE_BUCKETS, policy_header, rate_limited};
use crate::message::headers::is_identity;
use crate::recent::RecentMap;

/// The number of sessions that can together exhaust the quota of their address.
const SHARES: u32 = 5;

/// The limits on the calls to a route's authentication service.
#[derive(Debug)]
pub(crate) struct AuthCheckLimit {
    identity_quota: Quota,
    /// Not a [`KeyedLimit`], whose buckets one user could fill by varying the query.
    by_credentials: RecentMap<RateLimit>,
    by_session: KeyedLimit,
    by_address: KeyedLimit,
    overflow_by_address: KeyedLimit,
    admitted_sessions: RecentMap<()>,
    /// The `RateLimit-Policy` header of a rejection.
    policy: HeaderValue,
}

/// The permit of one check. Dropping it counts the check as denied.
pub(crate) struct CheckPermit {
    client: Option<IpAddr>,
    session: SessionKey,
    source: PermitSource,
}

/// The quotas from which a permit was taken.
#[derive(Clone, Copy)]
enum PermitSource {
    /// The session has been admitted before, so the denials of other clients do not limit it.
    Session,
    SessionAndAddress,
    Overflow,
}

impl AuthCheckLimit {
    /// Returns `None` unless the route has a rate limit that must wait for its authentication service.
    pub(crate) fn of_route(route: &RouteSpec) -> Option<Self> {
        let auth = route.auth.as_ref().filter(|auth| auth.forward.is_some())?;
        let limit = route.policy.rate_limit.as_ref()?;
        let RateKey::Header(key) = &limit.by else { return None };
        let verifies_token = auth.tokens.is_some() || auth.jwt.is_some();
        let is_from_token =
            verifies_token && key.parse::<HeaderName>().is_ok_and(|key| is_identity(&key));
        (!is_from_token).then(|| Self::new(limit))
    }

    fn new(limit: &RateLimitSpec) -> Self {
        let identity_quota = Quota {
            permits: limit.requests,
            per: Duration::from_secs(limit.per_seconds.into()),
            burst: limit.burst.unwrap_or(limit.requests),
        };
        let address = address_quota(identity_quota);
        let shares = |count: u32| Quota {
            permits: address.permits / SHARES * count,
            per: address.per,
            burst: address.burst / SHARES * count,
        };
        let now = SystemClock.now();
        Self {
            identity_quota,
            by_credentials: RecentMap::default(),
            by_session: KeyedLimit::new(shares(1), RATE_BUCKETS, now),
            by_address: KeyedLimit::new(address, RATE_BUCKETS, now),
            overflow_by_address: KeyedLimit::new(shares(SHARES - 1), RATE_BUCKETS, now),
            admitted_sessions: RecentMap::default(),
            policy: policy_header(limit),
        }
    }

    /// Takes the permit for one check, or rejects the request with `Retry-After`.
    pub(crate) fn acquire(
        &self,
        head: &Parts,
        client: Option<IpAddr>,
    ) -> Result<CheckPermit, Problem> {
        let now = SystemClock.now();
        let rejection = |limited| rate_limited(limited, &self.policy);
        let session = SessionKey::new(&head.headers, client);
        let source = self.take(client, session).map_err(rejection)?;
        let permit = CheckPermit { client, session, source };
        let identical = self.by_credentials.with(Credentials { client, head }, |limit| {
            limit.get_or_insert_with(|| RateLimit::new(self.identity_quota, now)).try_take(1, now)
        });
        if let Err(limited) = identical {
            self.refund(&permit);
            return Err(rejection(limited));
        }
        Ok(permit)
    }

    fn take(&self, client: Option<IpAddr>, session: SessionKey) -> Result<PermitSource, Limited> {
        let now = SystemClock.now();
        if self.by_session.try_take(&session, 1, now).is_err() {
            self.overflow_by_address.try_take(&client, 1, now)?;
            return Ok(PermitSource::Overflow);
        }
        if self.admitted_sessions.with(session, |entry| entry.is_some()) {
            return Ok(PermitSource::Session);
        }
        if let Err(limited) = self.by_address.try_take(&client, 1, now) {
            self.by_session.refund(&session, 1, now);
            return Err(limited);
        }
        Ok(PermitSource::SessionAndAddress)
    }

    /// Returns the permit of a check that the service has not denied.
    pub(crate) fn refund(&self, permit: &CheckPermit) {
        let now = SystemClock.now();
        match permit.source {
            PermitSource::Session => self.by_session.refund(&permit.session, 1, now),
            PermitSource::SessionAndAddress => {
                self.by_session.refund(&permit.session, 1, now);
                self.by_address.refund(&permit.client, 1, now);
            }
            PermitSource::Overflow => self.overflow_by_address.refund(&permit.client, 1, now),
        }
    }

    /// Reports that the service and the route's rate limit have admitted a request.
    pub(crate) fn admitted(&self, permit: &CheckPermit) {
        self.admitted_sessions.with(permit.session, |entry| *entry = Some(()));
    }
}
