//! Admission control for one route: rate limit, client-side throttling, and adaptive and fixed
//! concurrency limits.
//!
//! The limits keep their state across route table updates, unless their own route changes.

use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;

use api::gateway::{RateKey, RateLimitSpec, RoutePolicy};
use api::problem::Code;
use chassis::problem::Problem;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use resilience::adaptive::{self, AdaptiveHandle, Priority, Ticket};
use resilience::limit::{self, LimitHandle, Slot};
use resilience::rate::{Allowed, KeyedLimit, Limited, Quota};
use resilience::throttle::{self, ThrottleHandle};
use resilience::{Clock, SystemClock};

use crate::limits::credentials::SessionKey;
use crate::limits::denials::{Charge, DenialLedger};
use crate::limits::shared_limits::QuotaShare;
use crate::message::grpc;
use crate::message::headers::text;

/// Number of rate limit buckets per route, which take 128 KiB. With more active clients, some share
/// a bucket.
pub(super) const RATE_BUCKETS: usize = 4096;

/// Maximum number of requests that wait for a concurrency permit.
const MAX_PENDING: usize = 100;
/// Maximum time that a request waits for a concurrency permit.
const PENDING_TIMEOUT: Duration = Duration::from_millis(50);

const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");
const RATE_LIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
const PRIORITY: HeaderName = HeaderName::from_static("priority");

/// Response extension: the client determined the status or the duration of this response, so the
/// adaptive limit and the throttle must not learn from it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientCaused;

#[derive(Debug)]
pub(crate) struct RouteLimits {
    rate: Option<RateLimit>,
    throttle: Option<ThrottleHandle>,
    concurrency: Option<LimitHandle>,
    adaptive: Option<AdaptiveHandle>,
}

#[derive(Debug)]
struct RateLimit {
    limit: KeyedLimit,
    by: BucketKey,
    quota: Quota,
    /// Created by the first denial.
    denials: OnceLock<DenialLedger>,
    /// This gateway's share, if the limit is global.
    share: Option<QuotaShare>,
    /// The `RateLimit-Policy` header of every response.
    policy: HeaderValue,
}

#[derive(Debug)]
enum BucketKey {
    All,
    Client,
    Header(HeaderName),
}

/// Proof that a request has passed the rate limit, with the headers for its response.
#[derive(Debug)]
pub(crate) struct RatePermit {
    /// The `RateLimit` header.
    remaining: HeaderValue,
    /// The `RateLimit-Policy` header.
    policy: HeaderValue,
    /// Set if a denial returns the permit.
    charge: Option<Charge>,
}

/// The permits of an admitted request, held until its response headers arrive.
#[derive(Debug)]
pub(crate) struct Admission {
    rate: Option<RatePermit>,
    throttle: ThrottleTicket,
    ticket: Option<Ticket>,
    #[expect(dead_code, reason = "released when dropped")]
    permit: Option<Slot>,
}

/// A request that the throttle let through. It counts as accepted unless the upstream rejects it or
/// fails, so that cancelled requests and the gateway's own limits do not throttle other clients.
#[derive(Debug, Default)]
struct ThrottleTicket(Option<ThrottleHandle>);

impl ThrottleTicket {
    fn rejected(mut self) {
        self.0 = None;
    }
}

impl Drop for ThrottleTicket {
    fn drop(&mut self) {
        if let Some(throttle) = &self.0 {
            throttle.accepted();
        }
    }
}

impl RouteLimits {
    /// Returns `None` if the policy has no limit.
    pub(crate) fn new(policy: &RoutePolicy) -> Option<Self> {
        let concurrency = policy.max_in_flight.map(|max| {
            let max_in_flight = max as usize;
            LimitHandle::new(limit::Config {
                max_in_flight,
                max_waiting: MAX_PENDING,
                wait_timeout: PENDING_TIMEOUT,
            })
        });
        let rate = policy.rate_limit.as_ref().map(RateLimit::new);
        let throttle = policy.throttle.then(|| ThrottleHandle::new(throttle::Config::default()));
        let adaptive = policy
            .adaptive_limit
            .then(|| AdaptiveHandle::new(adaptive::Config::default(), SystemClock));
        let has_limit =
            rate.is_some() || throttle.is_some() || concurrency.is_some() || adaptive.is_some();
        has_limit.then_some(Self { rate, throttle, concurrency, adaptive })
    }

    /// Returns this gateway's share, if the route has a global rate limit.
    pub(crate) fn share(&self) -> Option<&QuotaShare> {
        self.rate.as_ref()?.share.as_ref()
    }

    /// Admits a request, or rejects it with `Retry-After`.
    pub(crate) async fn admit(
        &self,
        headers: &HeaderMap,
        client: Option<IpAddr>,
    ) -> Result<Admission, Problem> {
        let rate =
            self.rate.as_ref().map(|rate| rate.try_acquire(headers, client, None)).transpose()?;
        self.admit_with_permit(headers, rate).await
    }

    /// Applies only the rate limit, on a route with an authentication service. Returns `None` if the route has none.
    pub(crate) fn acquire_rate_permit(
        &self,
        headers: &HeaderMap,
        client: Option<IpAddr>,
    ) -> Result<Option<RatePermit>, Problem> {
        let Some(rate) = &self.rate else { return Ok(None) };
        let is_per_user = matches!(rate.by, BucketKey::Header(_));
        let session = (!is_per_user).then(|| SessionKey::new(headers, client));
        rate.try_acquire(headers, client, session).map(Some)
    }

    /// Reports that a request was denied after [`Self::acquire_rate_permit`].
    pub(crate) fn denied(&self, permit: &RatePermit) {
        let Some(rate) = &self.rate else { return };
        let Some(charge) = permit.charge else { return };
        let now = SystemClock.now();
        let denials = rate.denials.get_or_init(|| DenialLedger::new(rate.quota, RATE_BUCKETS, now));
        if denials.transfer(charge, now) {
            rate.limit.refund(&charge.bucket, charge.tokens, now);
        }
    }

    /// Applies the other limits to a request that has passed [`Self::acquire_rate_permit`].
    pub(crate) async fn admit_with_permit(
        &self,
        headers: &HeaderMap,
        rate: Option<RatePermit>,
    ) -> Result<Admission, Problem> {
        let busy = |error: &(dyn std::error::Error + 'static)| {
            Problem::from_error(Code::Overloaded, error).retry_after(Duration::from_secs(1))
        };
        if let Some(throttle) = &self.throttle {
            throttle.try_send().map_err(|error| busy(&error))?;
        }
        let throttle = ThrottleTicket(self.throttle.clone());
        let ticket = match &self.adaptive {
            Some(limit) => {
                let ticket = limit.begin(priority(headers), MAX_PENDING, PENDING_TIMEOUT).await;
                Some(ticket.map_err(|error| busy(&error))?)
            }
            None => None,
        };
        let permit = match &self.concurrency {
            Some(concurrency) => Some(concurrency.acquire().await.map_err(|error| busy(&error))?),
            None => None,
        };
        Ok(Admission { rate, throttle, ticket, permit })
    }
}

impl RateLimit {
    fn new(spec: &RateLimitSpec) -> Self {
        let burst = spec.burst.unwrap_or(spec.requests);
        let per = Duration::from_secs(spec.per_seconds.into());
        let share = spec.shared.then(|| QuotaShare::new(spec));
        let count = |count| if spec.shared { QuotaShare::tokens(count) } else { count };
        let quota = Quota { permits: count(spec.requests), per, burst: count(burst) };
        let by = match &spec.by {
            RateKey::All => BucketKey::All,
            RateKey::Client => BucketKey::Client,
            // The name was validated before the route was stored.
            RateKey::Header(name) => name.parse().map_or(BucketKey::Client, BucketKey::Header),
        };
        let clients = if matches!(by, BucketKey::All) { 1 } else { RATE_BUCKETS };
        let limit = KeyedLimit::new(quota, clients, SystemClock.now());
        Self { limit, by, quota, denials: OnceLock::new(), share, policy: policy_header(spec) }
    }

    fn try_acquire(
        &self,
        headers: &HeaderMap,
        client: Option<IpAddr>,
        session: Option<SessionKey>,
    ) -> Result<RatePermit, Problem> {
        let now = SystemClock.now();
        let cost = self.share.as_ref().map_or(1, QuotaShare::cost);
        let bucket = if matches!(self.by, BucketKey::All) { None } else { client };
        let result = match &self.by {
            BucketKey::All | BucketKey::Client => self.limit.try_take(&bucket, cost, now),
            BucketKey::Header(name) => {
                self.limit.try_take(&headers.get(name).map(HeaderValue::as_bytes), cost, now)
            }
        };
        let Allowed { remaining, full_after } =
            result.map_err(|limited| rate_limited(limited, &self.policy))?;
        if let Some(session) = session
            && let Some(denials) = self.denials.get()
            && let Err(limited) = denials.check(session, remaining, now)
        {
            self.limit.refund(&bucket, cost, now);
            return Err(rate_limited(limited, &self.policy));
        }
        let charge = session.map(|session| Charge { bucket, session, tokens: cost });
        let remaining = text(&format_rate_limit(remaining / cost, full_after));
        Ok(RatePermit { remaining, policy: self.policy.clone(), charge })
    }
}

/// Returns the `RateLimit-Policy` header of a limit.
pub(super) fn policy_header(spec: &RateLimitSpec) -> HeaderValue {
    text(&format!("\"route\";q={};w={}", spec.requests, spec.per_seconds))
}

/// Returns the response to a request that exceeds the limit with this `policy`.
pub(super) fn rate_limited(limited: Limited, policy: &HeaderValue) -> Problem {
    Problem::from_error(Code::RateLimited, &limited)
        .retry_after(limited.retry_after)
        .with_header(RATE_LIMIT, format_rate_limit(0, limited.retry_after))
        .with_header(RATE_LIMIT_POLICY, policy.to_str().unwrap_or_default())
}

impl Admission {
    /// Adds the rate limit headers to the response, and reports the outcome to the throttle and the
    /// adaptive limit.
    pub(crate) fn on_response<B>(self, response: &mut Response<B>) {
        let is_client_caused = response.extensions().get::<ClientCaused>().is_some();
        if self.throttle.0.is_some() && !is_client_caused && !is_accepted(response) {
            self.throttle.rejected();
        }
        let headers = response.headers_mut();
        if let Some(RatePermit { remaining, policy, .. }) = self.rate {
            headers.insert(RATE_LIMIT, remaining);
            headers.insert(RATE_LIMIT_POLICY, policy);
        }
        if let Some(ticket) = self.ticket
            && !is_client_caused
        {
            ticket.done();
        }
    }

    /// Ends a request that got no response because the upstream failed.
    pub(crate) fn upstream_failed(self) {
        self.throttle.rejected();
    }
}

/// Returns true unless the upstream shed the request. Other errors count as accepted.
fn is_accepted<B>(response: &Response<B>) -> bool {
    let rejected = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE];
    !rejected.contains(&response.status()) && !grpc::is_shed(response.headers())
}

/// Formats `RateLimit` as in draft-ietf-httpapi-ratelimit-headers: the remaining quota, and the
/// seconds until it resets.
fn format_rate_limit(remaining: u32, reset: Duration) -> String {
    format!("\"route\";r={remaining};t={}", reset.as_secs_f64().ceil())
}

/// Parses the urgency of a `Priority` header (RFC 9218): `u=0` to `u=7`, by default 3.
pub(crate) fn priority(headers: &HeaderMap) -> Priority {
    let header = headers.get(PRIORITY).and_then(|value| value.to_str().ok());
    let urgency = header.into_iter().flat_map(|header| header.split(',')).find_map(|item| {
        let digit = item.trim().strip_prefix("u=")?;
        digit.parse().ok().filter(|urgency| *urgency <= 7)
    });
    Priority::from_urgency(urgency.unwrap_or(3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(policy: &str) -> RouteLimits {
        RouteLimits::new(&serde_json::from_str(policy).unwrap()).unwrap()
    }

    #[test]
    fn policy_without_limit_has_no_admission_stage() {
        let policy = serde_json::from_str(r#"{"retries":1,"hedge":true}"#).unwrap();
        assert!(RouteLimits::new(&policy).is_none());
    }

    fn from(user: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(HeaderName::from_static("x-user"), HeaderValue::from_static(user))])
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limit_is_separate_per_header_value() {
        let limits = limits(
            r#"{"rate_limit": {"requests": 2, "per_seconds": 60, "by": {"header": "x-user"}}}"#,
        );
        let mut response = Response::new(());
        limits.admit(&from("ann"), None).await.unwrap().on_response(&mut response);
        assert_eq!(response.headers()["ratelimit"], "\"route\";r=1;t=30");
        assert_eq!(response.headers()["ratelimit-policy"], "\"route\";q=2;w=60");
        limits.admit(&from("ann"), None).await.unwrap();
        let rejected = limits.admit(&from("ann"), None).await.unwrap_err();
        assert_eq!(rejected.code(), Code::RateLimited);
        assert!(limits.admit(&from("bob"), None).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn global_rate_limit_follows_share() {
        let limits = limits(
            r#"{"rate_limit": {"requests": 7, "per_seconds": 60, "by": "all", "shared": true}}"#,
        );
        let no_headers = HeaderMap::new();
        let mut response = Response::new(());
        limits.share().unwrap().set(1.0 / 3.0);
        limits.admit(&no_headers, None).await.unwrap().on_response(&mut response);
        assert_eq!(response.headers()["ratelimit"], "\"route\";r=1;t=26");
        assert!(limits.admit(&no_headers, None).await.is_ok());
        assert!(limits.admit(&no_headers, None).await.is_err());
        limits.share().unwrap().set(1.0);
        assert!(limits.admit(&no_headers, None).await.is_ok(), "this gateway has the whole limit");
    }

    #[tokio::test(start_paused = true)]
    async fn concurrency_limit_rejects_excess_requests() {
        let limits = limits(r#"{"max_in_flight": 1}"#);
        let first = limits.admit(&HeaderMap::new(), None).await.unwrap();
        let rejected = limits.admit(&HeaderMap::new(), None).await.unwrap_err();
        assert_eq!(rejected.code(), Code::Overloaded);
        drop(first);
        assert!(limits.admit(&HeaderMap::new(), None).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn throttle_sends_less_to_shedding_upstream() {
        let limits = limits(r#"{"throttle": true}"#);
        let no_headers = HeaderMap::new();
        let sent = async |status| {
            let mut sent = 0;
            for _ in 0..1_000 {
                match limits.admit(&no_headers, None).await {
                    Ok(admission) => {
                        sent += 1;
                        let mut response = Response::new(());
                        *response.status_mut() = status;
                        admission.on_response(&mut response);
                    }
                    Err(rejected) => assert_eq!(rejected.code(), Code::Overloaded),
                }
            }
            sent
        };
        // A 500 counts as accepted.
        assert_eq!(sent(StatusCode::INTERNAL_SERVER_ERROR).await, 1_000);
        assert!(sent(StatusCode::SERVICE_UNAVAILABLE).await > 900, "half of all were accepted");
        let sent = sent(StatusCode::TOO_MANY_REQUESTS).await;
        assert!((500..950).contains(&sent), "{sent}");
    }

    #[tokio::test(start_paused = true)]
    async fn throttle_ignores_cancelled_requests_but_counts_upstream_failures() {
        let cancelled = limits(r#"{"throttle": true}"#);
        let failed = limits(r#"{"throttle": true}"#);
        let no_headers = HeaderMap::new();
        let mut sent = 0;
        for _ in 0..1_000 {
            drop(cancelled.admit(&no_headers, None).await.unwrap());
            if let Ok(admission) = failed.admit(&no_headers, None).await {
                admission.upstream_failed();
                sent += 1;
            }
        }
        assert!(sent < 200, "{sent}");
    }

    #[test]
    fn priority_header_is_parsed_per_rfc_9218() {
        let priority = |header: &'static str| {
            priority(&HeaderMap::from_iter([(PRIORITY, HeaderValue::from_static(header))]))
        };
        assert_eq!(priority("u=1, i"), Priority::Critical);
        assert_eq!(priority("i,u=7"), Priority::Background);
        assert_eq!([priority("u=9"), priority("high")], [Priority::Normal; 2]);
    }
}
