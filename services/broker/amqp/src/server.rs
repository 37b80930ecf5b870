//! The state of the listener.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp::{Exception, ReplyCode};
use broker_core::Broker;
use broker_core::config::Settings;
use broker_core::exchanges::Outcome;
use chassis::Context;
use chassis::auth::TokenVerifier;
use chassis::budget::Budget;
use chassis::rate_limit::RateLimits;
use mutex::Mutex;

use crate::assembly::AssemblyPermits;
use crate::body_limit::max_body_bytes;
use crate::config::AmqpSettings;
use crate::metrics::Metrics;
use crate::stall::LastingStall;
use crate::transaction_memory::TransactionMemory;

/// Minimum time between two log lines with the same reply code. Clients must not be able to flood the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The state that all connections share.
pub(crate) struct Server {
    pub(crate) broker: Arc<Broker>,
    pub(crate) settings: AmqpSettings,
    /// `None` without authentication.
    pub(crate) tokens: Option<TokenVerifier>,
    pub(crate) rate_limits: RateLimits,
    pub(crate) budget: Budget,
    pub(crate) max_body_bytes: u64,
    pub(crate) assembly_permits: AssemblyPermits,
    pub(crate) transaction_memory: Arc<TransactionMemory>,
    pub(crate) stall: LastingStall,
    pub(crate) metrics: Metrics,
    /// The time of the last log line for each reply code.
    logged: Mutex<HashMap<ReplyCode, Instant>>,
}

impl Server {
    pub(crate) fn new(
        context: &Context<Settings>,
        settings: &AmqpSettings,
        broker: &Arc<Broker>,
    ) -> Self {
        let budget_bytes = context.config.base.limits.max_buffered_bytes;
        let max_body_bytes = max_body_bytes(broker.limits.max_message_bytes, budget_bytes);
        let assembly_permits =
            AssemblyPermits::new(context.budget().clone(), budget_bytes, max_body_bytes);
        let metrics = Metrics::register(&context.metrics);
        let transaction_memory = TransactionMemory::new(
            context.budget(),
            context.config.base.limits.max_buffered_bytes,
            metrics.uncommitted_bytes.clone(),
        );
        let stall_timeout = Duration::from_secs(settings.stall_timeout_seconds.into());
        Self {
            broker: Arc::clone(broker),
            settings: settings.clone(),
            tokens: context.token_verifier(),
            rate_limits: context.rate_limits().clone(),
            budget: context.budget().clone(),
            max_body_bytes,
            assembly_permits,
            transaction_memory,
            stall: LastingStall::watch(context, stall_timeout),
            metrics,
            logged: Mutex::default(),
        }
    }

    /// Reports a publish that has failed on a channel without confirms.
    #[cold]
    pub(crate) fn record_loss(&self, outcome: &Outcome) {
        self.metrics.lost.inc();
        // `/readyz` needs no token, so the cause has no names.
        let cause = match outcome {
            Outcome::Overflowed(error) | Outcome::Rejected(error) => error.code().as_str(),
            Outcome::NoExchange(_) => "the exchange does not exist",
            Outcome::Internal(_) => "the exchange is internal",
            Outcome::Unknown => "the leader of a destination has not responded",
            Outcome::Stored | Outcome::Unroutable => return,
        };
        self.broker.losses.record(&"AMQP publishers without confirms", &cause);
    }

    /// Logs the error with which the broker closes a connection.
    pub(crate) fn log_close(&self, peer: SocketAddr, exception: &Exception) {
        let now = self.broker.node.clock.now();
        let mut logged = self.logged.lock();
        if logged.get(&exception.code).is_none_or(|last| now - *last >= LOG_INTERVAL) {
            logged.insert(exception.code, now);
            tracing::info!(%peer, reason = exception.to_string(), "closed an AMQP connection");
        }
    }
}
