//! The state of the listener, and the `INFO` that describes it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use broker_core::Broker;
use broker_core::config::Settings;
use chassis::auth::TokenVerifier;
use chassis::problem::Problem;
use chassis::rate_limit::RateLimits;
use chassis::{Caller, Context};
use mutex::Mutex;
use nats::{Info, ServerError};
use tokio_util::sync::CancellationToken;

use crate::config::{AdvertisedAddress, NatsSettings};
use crate::isolation::Isolation;
use crate::metrics::Metrics;
use crate::server_list::{self, ServerList};

/// Minimum time between two reports of the same kind of error. Clients must not be able to flood
/// the log.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The state that all connections share.
pub(crate) struct Server {
    pub(crate) broker: Arc<Broker>,
    pub(crate) settings: NatsSettings,
    pub(crate) rate_limits: RateLimits,
    /// Cancelled `drain.delay_ms` before the connections close.
    pub(crate) shutdown_announced: CancellationToken,
    pub(crate) metrics: Metrics,
    pub(crate) others: ServerList,
    pub(crate) isolation: Arc<Isolation>,
    /// `None` without authentication.
    tokens: Option<TokenVerifier>,
    address: String,
    /// The fields that are the same for all clients at all times.
    constant_info: Info,
    last_client_id: AtomicU64,
    /// The time of the last report for each kind of error.
    reported: Mutex<HashMap<&'static str, Instant>>,
}

impl Server {
    pub(crate) fn new(
        context: &Context<Settings>,
        settings: &NatsSettings,
        broker: &Arc<Broker>,
        address: AdvertisedAddress,
    ) -> Self {
        let tokens = context.token_verifier();
        let base = &context.config.base;
        let mut info = Info::default();
        info.server_id = format!("{:032X}", rand::random::<u128>());
        info.server_name.clone_from(&context.node);
        info.quartet_version = env!("CARGO_PKG_VERSION");
        info.host.clone_from(&address.host);
        info.port = address.port;
        info.max_payload = broker.live.max_message_bytes();
        info.auth_required = tokens.is_some();
        info.tls_required = base.has_tls();
        info.tls_verify = base.requires_client_certificate();
        let isolation_timeout = Duration::from_secs(settings.isolation_timeout_seconds.into());
        Self {
            broker: Arc::clone(broker),
            settings: settings.clone(),
            rate_limits: context.rate_limits().clone(),
            shutdown_announced: context.drain_period().announced().clone(),
            metrics: Metrics::register(&context.metrics),
            others: server_list::start(context, broker),
            isolation: Isolation::start(context, broker, isolation_timeout),
            tokens,
            address: address.to_string(),
            constant_info: info,
            last_client_id: AtomicU64::new(0),
            reported: Mutex::default(),
        }
    }

    pub(crate) fn next_client_id(&self) -> u64 {
        self.last_client_id.fetch_add(1, Relaxed) + 1
    }

    pub(crate) const fn requires_token(&self) -> bool {
        self.tokens.is_some()
    }

    /// As over HTTP, a broker without authentication ignores the token.
    pub(crate) fn authenticate(&self, token: &str, client: IpAddr) -> Result<Caller, Problem> {
        let Some(tokens) = &self.tokens else { return Ok(Caller::default()) };
        tokens.verify(token.trim(), Some(client))
    }

    /// Describes this broker, and the others to which a client can reconnect.
    pub(crate) fn info(&self) -> Info {
        let mut info = self.constant_info.clone();
        info.is_lame_duck =
            self.shutdown_announced.is_cancelled() || self.broker.node.draining.is_cancelled();
        info.connect_urls.clone_from(&self.others.borrow());
        // A single broker names no address, so its clients keep the one that works for them. It may
        // differ from the advertised one, as behind the published port of a container.
        if !info.connect_urls.is_empty() && !info.is_lame_duck {
            info.connect_urls.insert(0, self.address.clone());
        }
        info
    }

    /// Returns the bytes for a client whose address has too many connections.
    pub(crate) fn rejection(&self) -> Vec<u8> {
        let error = ServerError::MaxConnections;
        self.metrics.count_error(&error);
        [self.info().encode(), error.encode()].concat()
    }

    /// Returns true if an error may have a log line and a span.
    pub(crate) fn claim_report(&self, error: &ServerError) -> bool {
        let now = self.broker.node.clock.now();
        let mut reported = self.reported.lock();
        let is_due = reported.get(error.label()).is_none_or(|last| now - *last >= REPORT_INTERVAL);
        if is_due {
            reported.insert(error.label(), now);
        }
        is_due
    }
}
