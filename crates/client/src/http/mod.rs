//! One HTTP call: endpoint, breaker, deadline, trace context, retries, and an error that says
//! what is known.
//!
//! [`Client::call`] begins one, [`Call::send`] reads the whole answer, [`Call::stream`] hands it
//! over as it comes. An answer that is read whole can still be retried when its connection breaks
//! in the middle, because nobody has seen a byte of it; a stream cannot.
//!
//! A call passes through a tower stack: `LimitLayer` bounds the calls in flight, `RetryLayer`
//! retries within the deadline and the retry budget, and the innermost service sends one attempt
//! with reqwest. The circuit breakers are part of the load balancer instead of a layer, because it
//! must skip an endpoint whose breaker is open.

mod attempt;
mod call;
mod config;
mod failure;
#[cfg(test)]
mod fuzz;
mod ndjson;
mod node_state;
mod path;
mod reply;
mod span;
mod sse;

use std::sync::Arc;

use http::Method;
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
use crate::transport::Transport;
use attempt::AttemptService;
pub use node_state::{NODE_STATE, is_from_running_node};

pub use call::Call;
pub use config::Config;
pub use ndjson::Lines;
pub use path::{Path, Query, encode_key};
pub use reply::{Reply, Streaming};
pub use sse::{Event, EventParser, Events};

/// Which error documents the other side speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// RFC 9457, as all our native APIs.
    Problem,
    /// The JSON gateway of etcd.
    Etcd,
}

/// Calls one service. Clones share connections, breakers and the retry budget.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    service: Limit<Retry<AttemptService>>,
    transport: Transport,
    config: Config,
    dialect: Dialect,
    endpoints: EndpointSet<Url, Peer>,
    source: watch::Receiver<Arc<Vec<Url>>>,
    /// Detail of the latest endpoint failure, reported as the cause while all breakers are open.
    last_failure: watch::Sender<Box<str>>,
}

impl Client {
    /// A client of fixed base URLs: one, or all nodes of a service. A base URL may have a path,
    /// such as the gateway's prefix of a service.
    ///
    /// # Errors
    ///
    /// When a URL is not `http://host[:port][/path]`, or there is none.
    pub fn new(config: Config, base: impl IntoIterator<Item = Url>) -> Result<Self, Error> {
        let base: Vec<Url> = base.into_iter().collect();
        if base.is_empty() {
            return Err(Error::invalid(
                "no URL was given; pass at least one, such as http://host:80",
            ));
        }
        base.iter().try_for_each(check_base)?;
        // The sender may go: what it sent stays readable.
        let (_, source) = watch::channel(Arc::new(base));
        Self::following(config, source)
    }

    /// A client of an endpoint set that changes, such as discovery's.
    ///
    /// # Errors
    ///
    /// When the HTTP client cannot be set up.
    pub fn following(
        config: Config,
        source: watch::Receiver<Arc<Vec<Url>>>,
    ) -> Result<Self, Error> {
        Self::with_dialect(config, source, Dialect::Problem)
    }

    pub(crate) fn with_dialect(
        config: Config,
        mut source: watch::Receiver<Arc<Vec<Url>>>,
        dialect: Dialect,
    ) -> Result<Self, Error> {
        let transport = config.transport();
        let (strategy, breaker) = (config.strategy, config.breaker);
        let balance = balance::Config { strategy, breaker, ..balance::Config::default() };
        let endpoints = EndpointSet::new(balance);
        endpoints.replace(source.borrow_and_update().iter().cloned(), peer);
        let budget = BudgetHandle::new(config.budget, SystemClock);
        let service = ServiceBuilder::new()
            .layer(LimitLayer::new(LimitHandle::new(config.limit)))
            .layer(RetryLayer::new(Retrier::new(config.retry, budget), config.timeout))
            .service(AttemptService);
        let last_failure = watch::Sender::default();
        let shared =
            Shared { service, transport, config, dialect, endpoints, source, last_failure };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Begins a call. The path is put behind the base URL's own.
    pub fn call(&self, method: Method, path: impl Into<Path>) -> Call {
        Call::new(self.clone(), method, path.into())
    }

    /// The base URLs as they are known now.
    #[must_use]
    pub fn endpoints(&self) -> Vec<Url> {
        self.refresh();
        self.shared.endpoints.snapshot().iter().map(|endpoint| endpoint.key.clone()).collect()
    }

    /// Takes over the newest endpoint set. Cheap when nothing changed.
    fn refresh(&self) {
        let newest = self.shared.source.borrow();
        let known = self.shared.endpoints.snapshot();
        let unchanged = newest.len() == known.iter().count()
            && known.iter().all(|endpoint| newest.contains(&endpoint.key));
        if !unchanged {
            self.shared.endpoints.replace(newest.iter().cloned(), peer);
        }
    }
}

/// What is measured of the calls to an endpoint.
fn peer(endpoint: &Url) -> Peer {
    let host = endpoint.host_str().unwrap_or_default();
    Peer::new(host, endpoint.port_or_known_default().unwrap_or_default())
}

/// Validates a base URL. The error omits the URL's credentials and query, which may be secret.
pub(crate) fn check_base(url: &Url) -> Result<(), Error> {
    let plain = matches!(url.scheme(), "http" | "https")
        && url.has_host()
        && url.query().is_none()
        && url.fragment().is_none()
        && url.username().is_empty()
        && url.password().is_none();
    if plain {
        return Ok(());
    }
    // Without a scheme, `user:password@host` parses as the scheme `user` and a path.
    let (scheme, rest) = url.as_str().split_once("://").unwrap_or(("", url.as_str()));
    let rest = rest.split_inclusive(['?', '#']).next().unwrap_or_default();
    let rest = rest.rsplit_once('@').map_or_else(|| rest.to_owned(), |it| format!("***@{}", it.1));
    let url = if scheme.is_empty() { rest } else { format!("{scheme}://{rest}") };
    Err(Error::invalid(format!(
        "`{url}` is not a valid base URL; use http://host:port or https://host:port/prefix, \
         without credentials or a query"
    )))
}
