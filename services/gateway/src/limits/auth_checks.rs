//! Protects the authentication service of a route whose rate limit is keyed by a header.
//!
//! That limit applies only after the service has admitted a request. Before, the header is missing or
//! unverified, so an anonymous client could use up the quota of a user. Two other limits apply before:
//!
//! - Requests from one address with the same headers and query have the same identity, so they get the
//!   quota of one identity.
//! - A client can evade that by varying its headers. Each address therefore has a larger quota of checks
//!   that do not lead to admission. A check takes its permit in advance, because a flood would otherwise
//!   pass while the first checks are in flight. An admitted request returns the permit.

use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::time::Duration;

use api::gateway::latest::RouteSpec;
use api::gateway::{RateKey, RateLimitSpec};
use api::headers::{ATTEMPT, DEADLINE_MS, GRPC_TIMEOUT, TRACEPARENT, TRACESTATE};
use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderName, HeaderValue};
use resilience::rate::{KeyedLimit, Quota};
use resilience::{Clock as _, SystemClock};

use super::route_limits::{RATE_BUCKETS, policy_header, rate_limited};
use crate::message::headers::is_identity;

/// The quota of an address, as a multiple of the route's limit. Several users may share an address.
const ADDRESS_QUOTA_FACTOR: u32 = 10;
/// Minimum burst of an address, which also limits its concurrent checks.
const MIN_ADDRESS_BURST: u32 = 50;

/// The limits on the calls to a route's authentication service.
#[derive(Debug)]
pub(crate) struct AuthCheckLimit {
    by_credentials: KeyedLimit,
    by_address: KeyedLimit,
    /// The `RateLimit-Policy` header of a rejection.
    policy: HeaderValue,
}

/// The parts of a request from which an authentication service may derive the client's identity.
struct Credentials<'a> {
    client: Option<IpAddr>,
    head: &'a Parts,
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
        let address_quota = Quota {
            permits: identity_quota.permits.saturating_mul(ADDRESS_QUOTA_FACTOR),
            per: identity_quota.per,
            burst: identity_quota.burst.saturating_mul(ADDRESS_QUOTA_FACTOR).max(MIN_ADDRESS_BURST),
        };
        let now = SystemClock.now();
        Self {
            by_credentials: KeyedLimit::new(identity_quota, RATE_BUCKETS, now),
            by_address: KeyedLimit::new(address_quota, RATE_BUCKETS, now),
            policy: policy_header(limit),
        }
    }

    /// Takes the permits for one check, or rejects the request with `Retry-After`.
    pub(crate) fn acquire(&self, head: &Parts, client: Option<IpAddr>) -> Result<(), Problem> {
        let now = SystemClock.now();
        let rejection = |limited| rate_limited(limited, &self.policy);
        // An exhausted address must not fill the table of credentials, where keys would share buckets.
        self.by_address.check(&client, 1, now).map_err(rejection)?;
        self.by_credentials.try_take(&Credentials { client, head }, 1, now).map_err(rejection)?;
        self.by_address.try_take(&client, 1, now).map_err(rejection)?;
        Ok(())
    }

    /// Reports that the service and the route's rate limit have admitted a request.
    pub(crate) fn admitted(&self, client: Option<IpAddr>) {
        self.by_address.refund(&client, 1, SystemClock.now());
    }
}

impl Hash for Credentials<'_> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.client.hash(hasher);
        self.head.uri.authority().hash(hasher);
        self.head.uri.query().hash(hasher);
        for (name, value) in &self.head.headers {
            if !varies_per_request(name) {
                name.hash(hasher);
                value.hash(hasher);
            }
        }
    }
}

/// Returns true for a header that differs between the requests of one client, and is no credential.
fn varies_per_request(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        ATTEMPT
            | DEADLINE_MS
            | GRPC_TIMEOUT
            | TRACEPARENT
            | TRACESTATE
            | "content-length"
            | "idempotency-key"
            | "sec-websocket-key"
            | "x-request-id"
    )
}
