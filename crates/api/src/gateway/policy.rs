//! Route policies: timeouts, retries, load balancing, circuit breaking and limits.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Mirror, Share};

/// Load-balancing algorithm over the healthy endpoints.
///
/// `round_robin` uses them in turn. `least_latency` picks the faster of two random endpoints and
/// counts failures as slow responses. `consistent_hash` sends the same client, or the same value of
/// `hash_header`, to the same endpoint unless that endpoint is more than 25% above its share of the
/// load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Balance {
    /// Uses the endpoints in turn.
    RoundRobin,
    /// Picks the faster of two random endpoints. Failures count as slow responses.
    #[default]
    LeastLatency,
    /// Consistent hashing with bounded load, by client address or by `hash_header`.
    ConsistentHash,
}

/// Scope of a rate limit: `"all"`, `"client"` or `{"header": "NAME"}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RateKey {
    /// One limit for all requests of the route.
    All,
    /// One limit per client IP address.
    #[default]
    Client,
    /// One limit per value of this request header. Requests without the header share one limit.
    Header(String),
}

/// Rate limit of a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RateLimitSpec {
    /// Requests allowed per `per_seconds`. At least 1.
    pub requests: u32,
    /// Length of the period in seconds: 1 to 86,400. Default: 1.
    #[serde(default = "one")]
    pub per_seconds: u32,
    /// Largest burst of requests after an idle period. At least 1. Default: `requests`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<u32>,
    /// Scope of the limit. Default: `client`.
    #[serde(default)]
    pub by: RateKey,
    /// If true, the limit applies to the total over all gateways registered in the coordinator.
    /// Each gateway's share adapts to its demand within about 10 seconds. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
}

const fn one() -> u32 {
    1
}

/// Circuit breaker settings for each endpoint of a route. Omitted fields default to the gateway's
/// `[breaker]` settings. Durations are at most 3,600,000 ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BreakerSpec {
    /// Number of consecutive failures that opens the breaker. At least 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consecutive_failures: Option<u32>,
    /// Percentage of failed requests within 10 seconds that opens the breaker: 1 to 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure_percent: Option<u32>,
    /// Minimum number of requests within 10 seconds before the percentages apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_volume: Option<u32>,
    /// Time to the response headers, in milliseconds, above which a request is slow. At least 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_after_ms: Option<u64>,
    /// Percentage of slow requests within 10 seconds that opens the breaker: 1 to 100, or 0 to
    /// ignore slow requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_percent: Option<u32>,
    /// Initial open duration in milliseconds. It doubles on each further trip. At least 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_min_ms: Option<u64>,
    /// Maximum open duration in milliseconds. At least `open_min_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_max_ms: Option<u64>,
    /// Time in milliseconds over which a recovered endpoint returns to its full share of traffic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ramp_ms: Option<u64>,
}

/// Timeouts, retries, load balancing and limits of a route. All fields are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RoutePolicy {
    /// Timeout in milliseconds from the arrival of the request to the response headers, including
    /// retries: 1 to 86,400,000. Default: 15,000, which restarts while the request body keeps flowing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Timeout of a single attempt in milliseconds: 1 to 86,400,000. Default: the remaining time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_try_timeout_ms: Option<u64>,
    /// Maximum number of retries: 0 to 5. Only requests that are safe to retry are retried.
    /// Default: 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// Load-balancing algorithm. Default: `least_latency`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub balance: Option<Balance>,
    /// Request header to hash for `consistent_hash`. Default: the client's IP address is hashed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash_header: Option<String>,
    /// If true, sends a hedged request to a second endpoint when the first attempt exceeds the p95
    /// latency. Applies only to idempotent requests and uses the retry budget. Default: false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hedge: bool,
    /// Circuit breaker overrides. Requires `endpoints` or `dns`, because all routes to a named
    /// service share that service's breakers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub breaker: Option<BreakerSpec>,
    /// Rate limit. Excess requests receive 429 with `Retry-After`. Default: unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<RateLimitSpec>,
    /// If true, enables client-side throttling: while the upstream accepts less than half of the
    /// requests, the gateway rejects some with 503 without forwarding them. Default: false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub throttle: bool,
    /// Maximum number of concurrent requests. At least 1. Up to 100 more wait for 50 ms; the rest
    /// receive 503. Default: no per-route limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u32>,
    /// If true, derives a concurrency limit from the observed latency. Excess requests receive
    /// 503, low-priority requests first (`Priority: u=5` to `u=7`, RFC 9218). Default: false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub adaptive_limit: bool,
    /// Other services that receive a weighted share of the requests. At most 16.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub split: Vec<Share>,
    /// Service that receives mirrored requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<Mirror>,
}
