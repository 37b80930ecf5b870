//! Status of upstream endpoints: health, circuit breakers, connection pools and availability.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Health of an endpoint.
///
/// An endpoint is `ejected` if its circuit breaker is open or half-open, its health check fails, or
/// it is an outlier. While fewer than half of a service's endpoints are healthy, only the breaker
/// withholds traffic. A node of a conflicting cluster, or with a duplicate name, is also `ejected`
/// and never receives traffic; `last_failure` has the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EndpointHealth {
    /// The endpoint receives traffic.
    Healthy,
    /// The endpoint is excluded by its breaker, its health check or outlier detection.
    Ejected,
}

/// State of a circuit breaker: `closed` (normal operation), `open` (requests are rejected),
/// `half_open` (one probe is allowed) or `recovering` (traffic is ramping up).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BreakerState {
    /// Requests pass.
    Closed,
    /// Requests are rejected.
    Open,
    /// One probe request is allowed.
    HalfOpen,
    /// The endpoint receives a growing share of its traffic.
    Recovering,
}

/// Origin of an endpoint: `static` (settings, routes file or route) or `discovered` (registered in
/// the coordinator).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EndpointSource {
    /// The gateway's configuration, or a route.
    Static,
    /// Registered in the coordinator.
    Discovered,
}

/// Connection pool of one endpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PoolView {
    /// Number of open connections, in use or idle.
    pub open: u64,
    /// Number of idle connections.
    pub idle: u64,
    /// Maximum number of connections (`pool.max_connections`).
    pub max: u64,
    /// Number of requests waiting for a connection.
    pub waiting: u64,
}

/// State of one endpoint, as observed by this gateway.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EndpointView {
    /// URL of the endpoint: `http://host:port` or `https://host:port`.
    pub endpoint: String,
    /// Name of the registered instance. Absent for static endpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// Origin of the endpoint.
    pub source: EndpointSource,
    /// Health of the endpoint.
    pub health: EndpointHealth,
    /// State of the endpoint's circuit breaker.
    pub breaker: BreakerState,
    /// Milliseconds until an ejected endpoint receives its next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// Number of requests whose response is not yet complete.
    pub in_flight: u64,
    /// Moving average of the time to the response headers in milliseconds, with failures counted as
    /// slow. `null` before the first response.
    pub latency_ewma_ms: Option<f64>,
    /// Number of attempts since the endpoint was added.
    pub requests: u64,
    /// Number of failed attempts since the endpoint was added.
    pub failures: u64,
    /// Cause of the most recent failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,
    /// Connection pool statistics.
    pub pool: PoolView,
}

/// An upstream service and its endpoints.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UpstreamView {
    /// Name of the service, or `route:<name>` for a route with `endpoints` or `dns`.
    pub service: String,
    /// Number of retries that the retry budget currently allows.
    pub budget_left: u64,
    /// Delay in milliseconds before a hedged request is sent: the p95 latency. `null` until there
    /// are enough samples.
    #[serde(default)]
    pub hedge_after_ms: Option<f64>,
    /// Endpoints sorted by address.
    pub endpoints: Vec<EndpointView>,
}

/// Availability of a service, as observed by this gateway. A service is available while at least
/// one of its endpoints is healthy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AvailabilityView {
    /// Name of the service, or `route:<name>` for a route with `endpoints` or `dns`.
    pub service: String,
    /// True if the service is currently available.
    pub available: bool,
    /// Fraction of the observed time in which the service was available, from 0 to 1: MTBF / (MTBF
    /// + MTTR).
    pub availability: Option<f64>,
    /// Mean time between failures in seconds. `null` if there was no outage.
    pub mtbf_seconds: Option<f64>,
    /// Mean time to repair in seconds. `null` if there was no outage.
    pub mttr_seconds: Option<f64>,
    /// Total observation time in seconds, excluding the gateway's own downtime.
    pub observed_seconds: f64,
    /// Number of outages.
    pub outages: u64,
    /// The last 100 outages, newest first.
    pub last_outages: Vec<OutageView>,
}

/// A period in which a service was unavailable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutageView {
    /// Start of the outage, in RFC 3339 format (UTC).
    pub from: String,
    /// End of the outage, in RFC 3339 format (UTC). `null` while it is ongoing.
    pub until: Option<String>,
}

/// Availability of all upstream services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AvailabilityList {
    /// Services sorted by name.
    pub services: Vec<AvailabilityView>,
}

/// All upstream services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UpstreamList {
    /// Upstreams sorted by name.
    pub upstreams: Vec<UpstreamView>,
}
