//! The state of the Kafka listeners.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use broker_core::Broker;
use broker_core::config::Settings;
use chassis::Context;
use chassis::auth::TokenVerifier;
use chassis::budget::Budget;
use chassis::rate_limit::RateLimits;
use messaging::ids::Millis;
use telemetry::metrics::{Counter, Family, Gauge, Histogram, SECONDS};

use crate::batch_sizes::BatchSizes;
use crate::config::KafkaSettings;
use crate::producer_ids::ProducerIds;
use crate::rebalances::Rebalances;
use crate::unserved::UnservedRequests;

/// The time in which an active client gets `NOT_LEADER_OR_FOLLOWER`, backs off and requests metadata.
const REDIRECT_TIME: Duration = Duration::from_millis(500);

/// The state that the connections of all listeners share.
pub(crate) struct Server {
    pub(crate) broker: Arc<Broker>,
    pub(crate) settings: KafkaSettings,
    pub(crate) cluster_id: String,
    /// An absolute path.
    pub(crate) data_dir: PathBuf,
    /// The cluster time at which this broker started.
    pub(crate) started_ms: Millis,
    pub(crate) producer_ids: ProducerIds,
    /// `None` without authentication.
    pub(crate) tokens: Option<TokenVerifier>,
    pub(crate) rate_limits: RateLimits,
    pub(crate) budget: Budget,
    pub(crate) connections: Gauge,
    pub(crate) durations: Family<Histogram>,
    pub(crate) errors: Family<Counter>,
    pub(crate) unserved: UnservedRequests,
    pub(crate) batch_sizes: BatchSizes,
    pub(crate) rebalances: Arc<Rebalances>,
}

impl Server {
    pub(crate) fn new(
        context: &Context<Settings>,
        settings: &KafkaSettings,
        broker: &Arc<Broker>,
    ) -> Self {
        let metrics = &context.metrics;
        let data_dir = &context.config.base.data_dir;
        Self {
            broker: broker.clone(),
            settings: settings.clone(),
            cluster_id: format!("quartet-{:x}", context.config.cluster.members.id()),
            data_dir: std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.clone()),
            started_ms: broker.node.now_ms(),
            producer_ids: ProducerIds::new(),
            tokens: context.token_verifier(),
            rate_limits: context.rate_limits().clone(),
            budget: context.budget().clone(),
            connections: metrics
                .gauge("kafka_server_connections", "Open connections of Kafka clients"),
            durations: metrics.histograms(
                "kafka_server_request_duration_seconds",
                "Duration of Kafka requests, including the waits of fetches and rebalances",
                &["api"],
                SECONDS,
            ),
            errors: metrics.counters(
                "kafka_server_errors",
                "Failed Kafka requests by error code; `Produce` and `Fetch` count each failed partition",
                &["error"],
            ),
            unserved: UnservedRequests::register(metrics),
            batch_sizes: BatchSizes::register(metrics),
            rebalances: Rebalances::register(metrics),
        }
    }

    /// Delays the drain until the clients have had time to learn the new leaders. If its only connection
    /// closes first, librdkafka waits for up to a second before it requests metadata.
    pub(crate) async fn redirect_clients(self: Arc<Self>) {
        self.broker.handed_over().await;
        let has_peers = self.broker.node.directory().brokers.len() > 1;
        if has_peers && self.connections.get() > 0.0 {
            tokio::time::sleep(REDIRECT_TIME).await;
        }
    }
}
