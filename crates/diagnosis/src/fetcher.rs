//! `GET` requests to individual nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::http::{Client, Config, Path, Query, Reply};
use client::{Error, TlsConfig, Url};
use erased::boxed;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::{HeaderValue, Method};
use mutex::Mutex;
use serde::de::DeserializeOwned;

/// Maximum number of cached clients. The cache is cleared when it is full.
const MAX_CLIENTS: usize = 1_024;
/// Maximum size of a response body.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// Sends each request once, without retries or circuit breakers, so that the result describes the
/// node at that moment. Clones share their connections.
#[derive(Clone)]
pub struct Fetcher {
    trust: Arc<TlsConfig>,
    timeout: Duration,
    authorization: Option<HeaderValue>,
    clients: Arc<Mutex<BTreeMap<String, Client>>>,
}

impl Fetcher {
    /// Creates a fetcher that sends no credentials.
    #[must_use]
    pub fn new(trust: Arc<TlsConfig>, timeout: Duration) -> Self {
        Self { trust, timeout, authorization: None, clients: Arc::default() }
    }

    /// Returns a fetcher that sends this `Authorization` header.
    #[must_use]
    pub fn with_authorization(&self, authorization: Option<HeaderValue>) -> Self {
        Self { authorization, ..self.clone() }
    }

    /// Returns a fetcher with another timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Requests `target`, a percent-encoded path with an optional query, below the URL `base`.
    ///
    /// # Errors
    ///
    /// If there is no response, or its status is not a success.
    #[boxed]
    pub async fn get(&self, base: &str, target: &str) -> Result<Reply, Error> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let call = self.client(base)?.call(Method::GET, Path::encoded(path));
        let mut call = call.query(Query::raw(query)).accept("application/json");
        if let Some(authorization) = &self.authorization {
            call = call.authorization(authorization.clone());
        }
        Box::pin(call.timeout(self.timeout).send()).await
    }

    /// Like [`Self::get`], and parses the body.
    ///
    /// # Errors
    ///
    /// As for [`Self::get`], or if the body is not a `T`.
    pub async fn json<T: DeserializeOwned>(&self, base: &str, target: &str) -> Result<T, Error> {
        self.get(base, target).await?.json()
    }

    /// Returns true if the node sends any HTTP response to a liveness probe.
    pub async fn responds(&self, base: &str) -> bool {
        has_response(&self.with_authorization(None).get(base, "/livez").await)
    }

    /// Returns the first node that reports itself ready, or else one that responds at all.
    #[boxed]
    pub async fn first_ready(&self, nodes: Vec<String>) -> Option<String> {
        let anonymous = self.with_authorization(None);
        let mut probes = FuturesUnordered::new();
        for node in nodes {
            let anonymous = &anonymous;
            probes.push(async move { (anonymous.get(&node, "/readyz").await, node) });
        }
        let mut fallback = None;
        while let Some((result, node)) = probes.next().await {
            if result.is_ok() {
                return Some(node);
            }
            if has_response(&result) {
                fallback = Some(node);
            }
        }
        fallback
    }

    fn client(&self, base: &str) -> Result<Client, Error> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(base) {
            return Ok(client.clone());
        }
        let url = Url::parse(base)
            .map_err(|error| Error::invalid(format!("`{base}` is not a URL: {error}")))?;
        let mut config = Config {
            trust: Arc::clone(&self.trust),
            max_reply_bytes: MAX_RESPONSE_BYTES,
            ..Config::default()
        };
        config.retry.retries_max = 0;
        config.breaker.consecutive_failures = u32::MAX;
        config.breaker.min_volume = u32::MAX;
        let client = Client::new(config, [url])?;
        if clients.len() >= MAX_CLIENTS {
            clients.clear();
        }
        clients.insert(base.to_owned(), client.clone());
        Ok(client)
    }
}

/// Returns true if the server responded, with any status.
pub(crate) fn has_response<T>(result: &Result<T, Error>) -> bool {
    result.as_ref().err().is_none_or(|error| error.status.is_some())
}

/// Formats an error with the status and the problem code of its response.
#[must_use]
pub fn describe(error: &Error) -> String {
    match error.status {
        Some(status) => format!("{} ({} {})", error.detail, status.as_u16(), error.code),
        None => error.detail.to_string(),
    }
}
