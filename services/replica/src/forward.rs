//! Passing a request on to the primary: one hop, with the caller's deadline and trace.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::headers;
use bytes::Bytes;
use chassis::StartError;
use client::http::{Call, Client, Config, Path, Query, Reply, Streaming};
use client::{Outcome, Trust, Url};
use http::{HeaderMap, Method};
use resilience::retry::Repeat;

use crate::config::{Member, Replication};

/// Headers that decide what a request means. The rest belongs to this hop: with a browser's `User-Agent`,
/// the next node would check the member's host name against `browser.hosts`.
const PASSED_ON: [&str; 8] = [
    "accept",
    "authorization",
    "content-type",
    "if-match",
    "if-none-match",
    headers::IDEMPOTENCY_KEY,
    headers::LAST_EVENT_ID,
    headers::SESSION,
];

/// The ways to the other members.
#[derive(Clone)]
pub(crate) struct Forward {
    node: String,
    members: BTreeMap<String, Client>,
}

/// A request as it came.
pub(crate) struct Passing {
    pub(crate) method: Method,
    pub(crate) path: Path,
    pub(crate) query: Option<String>,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Forward {
    pub(crate) fn new(
        node: &str,
        replication: &Replication,
        trust: &Arc<Trust>,
    ) -> Result<Self, StartError> {
        // Whoever says "no leader" says when to come back, but by then another one may lead: the
        // handler looks anew each time.
        let retries =
            if replication.awaits_primary() { 0 } else { Config::default().retry.retries_max };
        Self::among((node, trust), &replication.others(node), retries)
    }

    /// The ways from `node` to these. A request that was certainly not done is repeated so often.
    pub(crate) fn among(
        (node, trust): (&str, &Arc<Trust>),
        members: &[Member],
        retries: u32,
    ) -> Result<Self, StartError> {
        let mut config = Config { trust: Arc::clone(trust), ..Config::default() };
        config.retry.retries_max = retries;
        let mut clients = BTreeMap::new();
        for member in members {
            let failed = |error: String| {
                StartError::new(format!("invalid member URL `{}`: {error}", member.url))
            };
            let url: Url = member.url.parse().map_err(|error| failed(format!("{error}")))?;
            let client =
                Client::new(config.clone(), [url]).map_err(|error| failed(error.to_string()))?;
            clients.insert(member.name.clone(), client);
        }
        Ok(Self { node: node.to_owned(), members: clients })
    }

    /// Any of them, if there is one.
    pub(crate) fn any(&self) -> Option<&str> {
        let which = rand::random_range(0..self.members.len().max(1));
        self.members.keys().nth(which).map(String::as_str)
    }

    /// Whether a peer has passed this on to us: then it goes no further.
    pub(crate) fn is_passed_on(headers: &HeaderMap) -> bool {
        headers.contains_key(headers::FORWARDED_BY)
    }

    /// Sends the request to `primary`. Never twice: the caller knows whether that is safe.
    pub(crate) async fn send(
        &self,
        primary: &str,
        passing: Passing,
        left: Duration,
    ) -> Result<Reply, client::Error> {
        self.call(primary, passing, left)?.send().await
    }

    /// The same for an answer that comes piece by piece, perhaps without an end.
    pub(crate) async fn stream(
        &self,
        node: &str,
        passing: Passing,
        left: Duration,
    ) -> Result<Streaming, client::Error> {
        self.call(node, passing, left)?.stream().await
    }

    fn call(&self, primary: &str, passing: Passing, left: Duration) -> Result<Call, client::Error> {
        let Some(client) = self.members.get(primary) else {
            let detail = format!(
                "the primary `{primary}` is not in this node's member list; use the same list on every node"
            );
            let code = api::problem::Code::NoLeader;
            return Err(client::Error::local(code, Outcome::NotDone, detail));
        };
        Ok(client
            .call(passing.method, passing.path)
            .query(Query::raw(passing.query.unwrap_or_default()))
            .header(headers::FORWARDED_BY, &self.node)
            .like(&passing.headers, &PASSED_ON, passing.body)
            .timeout(left)
            .repeat(Repeat::Unsafe))
    }
}

/// What is left of `until` at `now`.
pub(crate) fn left(until: Instant, now: Instant) -> Duration {
    until.saturating_duration_since(now)
}
