//! HTTP client with load balancing, circuit breakers, retries, deadlines and trace propagation.
//!
//! [`Client::call`] creates a call. [`Call::send`] buffers the whole response, and [`Call::stream`]
//! returns it as a stream. A buffered response can be retried if the connection breaks during the
//! body, because the caller has seen none of it. A stream cannot.
//!
//! A call passes through a tower stack: `LimitLayer` bounds the calls in flight, `RetryLayer`
//! retries within the deadline and the retry budget, and the innermost service sends one attempt
//! with reqwest. The circuit breakers are part of the load balancer instead of a layer, because it
//! must skip an endpoint whose breaker is open.

mod attempt;
mod call;
mod config;
mod directory;
mod failure;
mod forward;
#[cfg(test)]
mod fuzz;
mod ndjson;
mod node_state;
mod path;
mod reply;
mod span;
mod span_policy;
mod sse;

use std::sync::{Arc, OnceLock};

use resilience::SystemClock;
use resilience::balance::{self, EndpointSet};
use resilience::budget::BudgetHandle;
use resilience::limit::{Limit, LimitHandle, LimitLayer};
use resilience::retry::{Retrier, Retry, RetryLayer};
use telemetry::client::Peer;
use tokio::sync::watch;
use tower::ServiceBuilder;
use url::Url;

use crate::Error;
use crate::credentials::TokenFile;
use crate::resend::KeyGenerator;
use crate::transport::Transport;
use attempt::AttemptService;
pub use node_state::{NODE_STATE, is_from_running_node};

pub(crate) use directory::{Directory, Service};
pub(crate) use span_policy::{InBackground, SpanPolicy};

pub use call::Call;
pub use config::Config;
pub use forward::{ForwardRequest, Forwarder};
/// Re-exported because [`Client::call`] takes it.
pub use http::Method;
pub use ndjson::Lines;
pub use path::{Path, Query, encode_key};
pub use reply::{Reply, Streaming};
pub use sse::{Event, EventParser, Events};

/// The format of a server's error responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorFormat {
    /// RFC 9457 problem details, as in all native APIs.
    Problem,
    /// The gRPC errors of etcd's JSON API.
    Etcd,
    /// Any response of an application behind the gateway. Its failures are not the gateway's.
    Application,
}

/// The level of detail of the spans of messages, as in the services' `telemetry.detail`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    Full,
    /// A `send` span covers its first attempt, and an ack is an event of the `process` span.
    Compact,
}

/// HTTP client of one service. Clones share connections, breakers and the retry budget.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    waits_for_rate_limit: bool,
    detail: Detail,
    /// Set if the endpoints may be nodes of other services.
    directory: Option<Arc<Directory>>,
}

#[derive(Debug)]
struct Shared {
    service: Limit<Retry<AttemptService>>,
    transport: Transport,
    config: Config,
    /// Takes precedence over `config.authorization`.
    token_file: OnceLock<Arc<TokenFile>>,
    error_format: ErrorFormat,
    keys: KeyGenerator,
    endpoints: EndpointSet<Url, Peer>,
    source: watch::Receiver<Arc<Vec<Url>>>,
    /// Detail of the latest endpoint failure, reported as the cause while all breakers are open.
    last_failure: watch::Sender<Box<str>>,
}

impl Client {
    /// Creates a client for a fixed list of base URLs, usually the nodes of one service. A base URL
    /// may have a path, such as the gateway's prefix for the service.
    ///
    /// # Errors
    ///
    /// Fails if there is no URL, or a URL is not of the form `http[s]://host[:port][/path]`.
    pub fn new(config: Config, base: impl IntoIterator<Item = Url>) -> Result<Self, Error> {
        let base: Vec<Url> = base.into_iter().collect();
        if base.is_empty() {
            return Err(Error::invalid(
                "no URL was given; pass at least one, such as http://host:80",
            ));
        }
        base.iter().try_for_each(check_base)?;
        // The sender can be dropped, because the receiver retains the last value.
        let (_, source) = watch::channel(Arc::new(base));
        Self::following(config, source)
    }

    /// Creates a client for a changing list of base URLs, such as one from service discovery.
    ///
    /// # Errors
    ///
    /// Fails if the HTTP client cannot be set up.
    pub fn following(
        config: Config,
        source: watch::Receiver<Arc<Vec<Url>>>,
    ) -> Result<Self, Error> {
        Self::with_error_format(config, source, ErrorFormat::Problem)
    }

    pub(crate) fn with_error_format(
        config: Config,
        mut source: watch::Receiver<Arc<Vec<Url>>>,
        error_format: ErrorFormat,
    ) -> Result<Self, Error> {
        let transport = config.transport();
        let balance = balance::Config {
            strategy: config.strategy,
            breaker: config.breaker,
            ..balance::Config::default()
        };
        let endpoints = EndpointSet::new(balance);
        endpoints.replace(source.borrow_and_update().iter().cloned(), peer_metrics);
        let budget = BudgetHandle::new(config.budget, SystemClock);
        let service = ServiceBuilder::new()
            .layer(LimitLayer::new(LimitHandle::new(config.limit)))
            .layer(RetryLayer::new(Retrier::new(config.retry, budget), config.timeout))
            .service(AttemptService);
        let last_failure = watch::Sender::default();
        let shared = Shared {
            service,
            transport,
            config,
            token_file: OnceLock::new(),
            error_format,
            keys: KeyGenerator::default(),
            endpoints,
            source,
            last_failure,
        };
        let shared = Arc::new(shared);
        Ok(Self { shared, waits_for_rate_limit: false, detail: Detail::Full, directory: None })
    }

    /// Makes this client and its clones send the current token of `file`. Only the first call has an
    /// effect. This item is internal to Quartet.
    #[doc(hidden)]
    pub fn set_token_file(&self, file: &Arc<TokenFile>) {
        let _ = self.shared.token_file.set(Arc::clone(file));
    }

    pub(crate) fn with_detail(self, detail: Detail) -> Self {
        Self { detail, ..self }
    }

    pub(crate) const fn detail(&self) -> Detail {
        self.detail
    }

    /// Makes a call that exceeds the client's rate limit wait for `Retry-After` and retry until its
    /// timeout, even if the retry policy allows no further attempt.
    #[must_use]
    pub fn waiting_for_rate_limit(self) -> Self {
        Self { waits_for_rate_limit: true, ..self }
    }

    /// Creates a call. `path` is appended to the path of the base URL.
    pub fn call(&self, method: Method, path: impl Into<Path>) -> Call {
        Call::new(self.clone(), method, path.into())
    }

    /// Returns the current base URLs.
    #[must_use]
    pub fn endpoints(&self) -> Vec<Url> {
        self.refresh();
        self.shared.endpoints.snapshot().iter().map(|endpoint| endpoint.key.clone()).collect()
    }

    /// Updates the load balancer if the endpoint list has changed.
    fn refresh(&self) {
        let latest = self.shared.source.borrow();
        let current = self.shared.endpoints.snapshot();
        let unchanged = latest.len() == current.iter().count()
            && current.iter().all(|endpoint| latest.contains(&endpoint.key));
        if !unchanged {
            self.shared.endpoints.replace(latest.iter().cloned(), peer_metrics);
        }
    }
}

fn peer_metrics(endpoint: &Url) -> Peer {
    let host = endpoint.host_str().unwrap_or_default();
    Peer::new(host, endpoint.port_or_known_default().unwrap_or_default())
}

/// Validates a base URL. The error omits the URL's credentials and query, which may be secret.
pub(crate) fn check_base(url: &Url) -> Result<(), Error> {
    let is_valid = matches!(url.scheme(), "http" | "https")
        && url.has_host()
        && url.query().is_none()
        && url.fragment().is_none()
        && url.username().is_empty()
        && url.password().is_none();
    if is_valid {
        return Ok(());
    }
    // Without a scheme, `user:password@host` parses as the scheme `user` and a path.
    let (scheme, rest) = url.as_str().split_once("://").unwrap_or(("", url.as_str()));
    let rest = rest.split_inclusive(['?', '#']).next().unwrap_or_default();
    let rest = match rest.rsplit_once('@') {
        Some((_credentials, after_credentials)) => format!("***@{after_credentials}"),
        None => rest.to_owned(),
    };
    let url = if scheme.is_empty() { rest } else { format!("{scheme}://{rest}") };
    Err(Error::invalid(format!(
        "`{url}` is not a valid base URL; use http://host:port or https://host:port/prefix, \
         without credentials or a query"
    )))
}
