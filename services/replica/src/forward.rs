//! HTTP client that forwards a request by one hop, with the caller's deadline and trace context.

use std::sync::Arc;
use std::time::Duration;

use api::headers;
use bytes::Bytes;
use chassis::Context;
use client::http::{Call, Config, Path, Query, Reply, Streaming};
use client::{Outcome, TlsConfig};
use http::{HeaderMap, Method};
use resilience::retry::Repeat;

use crate::config::{Member, Settings};
use crate::membership::Membership;
use crate::node_clients::NodeClients;

/// Holds a page of keys that has the largest Redis string in base64.
const MAX_REPLY_BYTES: usize = 1 << 30;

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

/// The current nodes of a group.
pub(crate) trait NodeList: Send + Sync {
    /// Returns the voting members other than this node.
    fn voters(&self) -> Vec<Member>;

    fn client_url(&self, name: &str) -> Option<String>;
}

impl NodeList for Membership {
    fn voters(&self) -> Vec<Member> {
        self.roster().other_voters().map(Member::from).collect()
    }

    fn client_url(&self, name: &str) -> Option<String> {
        let roster = self.roster();
        roster.contacts().find(|member| member.name == name).map(|member| member.url.clone())
    }
}

/// Clients for the public listeners of other nodes.
pub(crate) struct Forwarder {
    node: String,
    pub(crate) members: Box<dyn NodeList>,
    clients: NodeClients,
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
    pub(crate) fn new(context: &Context<Settings>, membership: Membership) -> Self {
        let replication = &context.config.replication;
        // After `no-leader`, another node may become the primary, so the handler retries instead.
        let retries =
            if replication.awaits_primary() { 0 } else { Config::default().retry.retries_max };
        Self::for_members(&context.node, &context.trust, Box::new(membership), retries)
    }

    /// Creates a forwarder from `node` to `members`. A request that was certainly not executed is
    /// retried up to `retries` times.
    pub(crate) fn for_members(
        node: &str,
        trust: &Arc<TlsConfig>,
        members: Box<dyn NodeList>,
        retries: u32,
    ) -> Self {
        let mut config = Config { trust: Arc::clone(trust), ..Config::default() };
        config.retry.retries_max = retries;
        config.max_reply_bytes = MAX_REPLY_BYTES;
        Self { node: node.to_owned(), members, clients: NodeClients::new(config) }
    }

    /// Returns a random member.
    pub(crate) fn any(&self) -> Option<String> {
        let voters = self.members.voters();
        let index = rand::random_range(0..voters.len().max(1));
        voters.into_iter().nth(index).map(|member| member.name)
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
        let url = self.members.client_url(primary);
        let Some(client) = url.and_then(|url| self.clients.get(&url)) else {
            let detail = format!(
                "the primary `{primary}` is not in this node's member list; retry, or use the same list on every node"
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
