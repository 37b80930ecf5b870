//! HTTP client that forwards a request by one hop, with the caller's deadline and trace context.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::headers;
use bytes::Bytes;
use chassis::StartError;
use client::http::{Call, Client, Config, Path, Query, Reply, Streaming};
use client::{Outcome, TlsConfig, Url};
use http::{HeaderMap, Method};
use resilience::retry::Repeat;

use crate::config::{Member, Replication};

/// End-to-end headers, which determine the meaning of a request. The others apply to one hop: with
/// a browser's `User-Agent`, the next node would check the member's host name against
/// `browser.hosts`.
const FORWARDED_HEADERS: [&str; 8] = [
    "accept",
    "authorization",
    "content-type",
    "if-match",
    "if-none-match",
    headers::IDEMPOTENCY_KEY,
    headers::LAST_EVENT_ID,
    headers::SESSION,
];

/// Clients for the public listeners of other nodes.
#[derive(Clone)]
pub(crate) struct Forwarder {
    node: String,
    members: BTreeMap<String, Client>,
}

/// A client's request, as received.
pub(crate) struct ForwardedRequest {
    pub(crate) method: Method,
    pub(crate) path: Path,
    pub(crate) query: Option<String>,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl ForwardedRequest {
    pub(crate) fn new(parts: &http::request::Parts, path: Path, body: Bytes) -> Self {
        let query = parts.uri.query().map(str::to_owned);
        Self { method: parts.method.clone(), path, query, headers: parts.headers.clone(), body }
    }
}

impl Forwarder {
    pub(crate) fn new(
        node: &str,
        replication: &Replication,
        trust: &Arc<TlsConfig>,
    ) -> Result<Self, StartError> {
        // After `no-leader`, another node may become the primary, so the handler retries instead.
        let retries =
            if replication.awaits_primary() { 0 } else { Config::default().retry.retries_max };
        Self::for_members(node, trust, &replication.others(node), retries)
    }

    /// Creates a forwarder from `node` to `members`. A request that was certainly not executed is
    /// retried up to `retries` times.
    pub(crate) fn for_members(
        node: &str,
        trust: &Arc<TlsConfig>,
        members: &[Member],
        retries: u32,
    ) -> Result<Self, StartError> {
        let mut config = Config { trust: Arc::clone(trust), ..Config::default() };
        config.retry.retries_max = retries;
        let mut clients = BTreeMap::new();
        for member in members {
            let client = http_client(config.clone(), &member.url, "invalid member URL")?;
            clients.insert(member.name.clone(), client);
        }
        Ok(Self { node: node.to_owned(), members: clients })
    }

    /// Returns a random member.
    pub(crate) fn any(&self) -> Option<&str> {
        let index = rand::random_range(0..self.members.len().max(1));
        self.members.keys().nth(index).map(String::as_str)
    }

    /// Returns whether a peer has forwarded this request, which rules out another hop.
    pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
        headers.contains_key(headers::FORWARDED_BY)
    }

    /// Sends the request to `primary`. It is not retried if its outcome is unknown.
    pub(crate) async fn send(
        &self,
        primary: &str,
        request: ForwardedRequest,
        timeout: Duration,
    ) -> Result<Reply, client::Error> {
        self.call(primary, request, timeout)?.send().await
    }

    /// Like [`Self::send`], for a streaming response.
    pub(crate) async fn stream(
        &self,
        node: &str,
        request: ForwardedRequest,
        timeout: Duration,
    ) -> Result<Streaming, client::Error> {
        self.call(node, request, timeout)?.stream().await
    }

    fn call(
        &self,
        primary: &str,
        request: ForwardedRequest,
        timeout: Duration,
    ) -> Result<Call, client::Error> {
        let Some(client) = self.members.get(primary) else {
            let detail = format!(
                "the primary `{primary}` is not in this node's member list; use the same list on every node"
            );
            let code = api::problem::Code::NoLeader;
            return Err(client::Error::local(code, Outcome::NotDone, detail));
        };
        Ok(client
            .call(request.method, request.path)
            .query(Query::raw(request.query.unwrap_or_default()))
            .header(headers::FORWARDED_BY, &self.node)
            .copy_from(&request.headers, &FORWARDED_HEADERS, request.body)
            .timeout(timeout)
            .repeat(Repeat::Unsafe))
    }
}

/// Creates a client for one node. `context` starts the error message.
pub(crate) fn http_client(config: Config, url: &str, context: &str) -> Result<Client, StartError> {
    let failed = |error: String| StartError::new(format!("{context} `{url}`: {error}"));
    let url: Url = url.parse().map_err(|error| failed(format!("{error}")))?;
    Client::new(config, [url]).map_err(|error| failed(error.to_string()))
}
