//! The state of the Kafka listener.

use std::sync::Arc;
use std::time::Duration;

use broker_core::Broker;
use chassis::auth::TokenVerifier;
use chassis::budget::Budget;
use chassis::rate_limit::RateLimits;
use messaging::ids::Millis;
use telemetry::metrics::{Counter, Family, Gauge, Histogram};

use super::KafkaSettings;
use super::producer_ids::ProducerIds;

/// The state that all connections share.
pub(crate) struct Server {
    pub(crate) broker: Arc<Broker>,
    pub(crate) settings: KafkaSettings,
    pub(crate) cluster_id: String,
    /// The cluster time at which this broker started.
    pub(crate) started_ms: Millis,
    pub(crate) producer_ids: ProducerIds,
    /// `None` without authentication.
    pub(crate) tokens: Option<TokenVerifier>,
    pub(crate) rate_limits: RateLimits,
    pub(crate) budget: Budget,
    /// The limit on authentication, and on the transfer of one request or response.
    pub(crate) transfer_timeout: Duration,
    pub(crate) connections: Gauge,
    pub(crate) durations: Family<Histogram>,
    pub(crate) errors: Family<Counter>,
}
