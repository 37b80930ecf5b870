//! Keeps a public listener from exposing a Quartet service that relies on being on loopback.
//!
//! A service without authentication starts only on loopback, unless it is `insecure`. Before the gateway
//! forwards a [public](Audience::Public) request over loopback, it therefore probes the endpoint without
//! credentials. The probes also work with earlier releases and with etcd.
//!
//! **Invariant:** the result that a service authenticates its clients applies only to connections that
//! were open before the probe started. A service that restarts without its tokens file is probed again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::headers::{INSECURE, NODE};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::header::HOST;
use http::response::Parts;
use http::{Method, StatusCode};
use resilience::{Clock as _, SystemClock};
use tokio::sync::Mutex;

use super::address::Address;
use super::health_check::background_request;
use super::pool::http2::{self, Sharing};
use super::pool::{CheckoutError, Freshness, Pool};
use crate::message::body::full;
use crate::message::headers::text;
use crate::message::request_body::RequestBody;

const USER_AGENT: &str = "quartet-gateway exposure probe";
/// Lifetime of a result that can change while the endpoint keeps its connections.
const SHORT_LIFETIME: Duration = Duration::from_secs(1);
/// Interval at which an application is probed again, because a service may take over its port.
const APPLICATION_LIFETIME: Duration = Duration::from_secs(60);
/// An etcd range request for the key `\0`.
const ETCD_READ: &str = r#"{"key":"AA==","serializable":true}"#;

/// The clients on whose behalf a request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Clients on other machines, which no setting allows to use a service without authentication.
    Public,
    /// The gateway itself, or the clients of a loopback listener, of an `insecure` gateway or of a route
    /// that authenticates them.
    Trusted,
}

/// The reason why a public request is not sent to an endpoint.
#[derive(Debug)]
pub(crate) enum Rejection {
    /// The endpoint is a service that relies on being on loopback.
    Unauthenticated,
    /// The probe could not connect.
    Unreachable(CheckoutError),
}

/// The kind of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointKind {
    /// Its address is not a loopback address.
    Remote,
    /// It is not a Quartet service.
    Application,
    /// It closed the connection of the probe without a response, as some applications do.
    Unidentified,
    /// A service that has a tokens file or is `insecure`. Only a restart changes that.
    Configured,
    /// A coordinator with etcd-style users, which an administrator can disable at any time.
    WithUsers,
    /// A service that serves anonymous clients.
    Unauthenticated,
}

/// The result of one probe.
struct Verdict {
    kind: EndpointKind,
    /// The number of loopback connections that the endpoint's pool had opened before the probe.
    connections: u64,
    at: Instant,
}

impl Verdict {
    fn is_current(&self, connections: u64, now: Instant) -> bool {
        let age = now.saturating_duration_since(self.at);
        let covers_connections = connections <= self.connections;
        match self.kind {
            EndpointKind::Remote | EndpointKind::Configured => covers_connections,
            EndpointKind::WithUsers => covers_connections && age < SHORT_LIFETIME,
            EndpointKind::Application => age < APPLICATION_LIFETIME,
            EndpointKind::Unidentified | EndpointKind::Unauthenticated => age < SHORT_LIFETIME,
        }
    }
}

/// Decides whether one endpoint may receive public requests.
pub(crate) struct ExposureGuard {
    address: Address,
    /// The endpoint is known to be a service, even if it does not respond like one.
    is_service: bool,
    /// The pool of the requests.
    requests: Pool,
    /// The pool of the probes, whose connections must not make a verdict outdated.
    probes: Pool,
    verdict: ArcSwapOption<Verdict>,
    /// Lets concurrent requests share one probe.
    probing: Mutex<()>,
}

impl ExposureGuard {
    pub(super) fn new(address: Address, is_service: bool, requests: Pool, probes: Pool) -> Self {
        Self {
            address,
            is_service,
            requests,
            probes,
            verdict: ArcSwapOption::empty(),
            probing: Mutex::new(()),
        }
    }

    /// Returns true if every open connection may carry a public request without another probe.
    pub(crate) fn is_cleared(&self, now: Instant) -> bool {
        let kind = self.current(self.requests.loopback_connections(), now);
        kind.is_some_and(|kind| kind != EndpointKind::Unauthenticated)
    }

    /// Checks that every open connection may carry a public request. The caller sets the timeout.
    pub(crate) async fn check(&self) -> Result<(), Rejection> {
        let needed = self.requests.loopback_connections();
        let _probing = self.probing.lock().await;
        let kind = match self.current(needed, SystemClock.now()) {
            Some(kind) => kind,
            None => self.probe().await.map_err(Rejection::Unreachable)?,
        };
        match kind {
            EndpointKind::Unauthenticated => Err(Rejection::Unauthenticated),
            _ => Ok(()),
        }
    }

    /// Returns true if a request that bypasses the endpoint's pool could need a check.
    pub(crate) async fn may_be_loopback(&self) -> bool {
        self.probes.resolves_to_loopback().await.unwrap_or(true)
    }

    fn current(&self, connections: u64, now: Instant) -> Option<EndpointKind> {
        let verdict = self.verdict.load();
        let verdict = verdict.as_ref().filter(|verdict| verdict.is_current(connections, now))?;
        Some(verdict.kind)
    }

    /// Classifies the endpoint and stores the verdict.
    async fn probe(&self) -> Result<EndpointKind, CheckoutError> {
        let connections = self.requests.loopback_connections();
        let is_loopback = connections > 0 || self.probes.resolves_to_loopback().await?;
        let kind = if is_loopback { self.classify().await } else { Ok(EndpointKind::Remote) };
        self.probes.clear();
        let kind = kind?;
        let verdict = Verdict { kind, connections, at: SystemClock.now() };
        let previous = self.verdict.swap(Some(Arc::new(verdict)));
        let is_new = previous.is_none_or(|previous| previous.kind != kind);
        if is_new && kind == EndpointKind::Unauthenticated {
            tracing::warn!(
                endpoint = %self.address,
                "rejecting public requests for a service without authentication; set \
                 auth.tokens_file in that service, or pass --insecure"
            );
        }
        Ok(kind)
    }

    async fn classify(&self) -> Result<EndpointKind, CheckoutError> {
        let liveness = match self.send(Method::HEAD, "/livez", "").await {
            Err(CheckoutError::Probe) if !self.is_service => return Ok(EndpointKind::Unidentified),
            result => result?,
        };
        let is_quartet = liveness.headers.contains_key(NODE);
        if !is_quartet && !self.is_service {
            return Ok(EndpointKind::Application);
        }
        let requires_user = if is_quartet {
            if liveness.headers.contains_key(INSECURE)
                || self.is_denied(Method::HEAD, "/metrics", "").await?
            {
                return Ok(EndpointKind::Configured);
            }
            // The Consul-compatible listener has this path too.
            self.is_denied(Method::GET, "/v1/kv/quartet/exposure-probe", "").await?
        } else {
            self.is_denied(Method::POST, "/v3/kv/range", ETCD_READ).await?
        };
        Ok(if requires_user { EndpointKind::WithUsers } else { EndpointKind::Unauthenticated })
    }

    /// Returns true if the endpoint rejects an anonymous request for its missing credentials.
    async fn is_denied(
        &self,
        method: Method,
        path: &str,
        body: &'static str,
    ) -> Result<bool, CheckoutError> {
        match self.send(method, path, body).await?.status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Ok(true),
            // etcd reports a missing user name as an invalid argument.
            StatusCode::BAD_REQUEST => Ok(body == ETCD_READ),
            // A node that is starting or overloaded responds before it checks the credentials.
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                Err(CheckoutError::Probe)
            }
            _ => Ok(false),
        }
    }

    /// Sends a request without credentials on a new connection, and returns the head of the response.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: &'static str,
    ) -> Result<Parts, CheckoutError> {
        let now = SystemClock.now();
        let mut connection =
            self.probes.checkout(Freshness::OpenedAfter(now), Sharing::Shared, now).await?;
        let body = RequestBody::new(full(Bytes::from_static(body.as_bytes())));
        let attempt = body.attempt().ok_or(CheckoutError::Probe)?;
        let request = background_request(path, USER_AGENT).map_err(|_| CheckoutError::Probe)?;
        let mut request = request.map(|_| attempt);
        *request.method_mut() = method;
        request.headers_mut().insert(HOST, text(&self.address.authority));
        if connection.is_http2() {
            request = http2::to_http2(request, &self.address);
        }
        let response = connection.send(request).await.map_err(|_| CheckoutError::Probe)?;
        let (head, _body) = response.into_parts();
        Ok(head)
    }
}
