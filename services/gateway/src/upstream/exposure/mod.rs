//! Keeps a public listener from exposing a Quartet service that relies on being on loopback.
//!
//! A service without authentication starts only on loopback, unless it is `insecure`. The gateway marks
//! each [public](Audience::Public) request that it sends over loopback, and such a service rejects it.
//!
//! etcd and the services before 0.4.0 ignore the mark, so the gateway also probes a service without
//! credentials. It must not probe a user's application, which may never respond to an unknown path:
//!
//! | Endpoint | Probed |
//! | --- | --- |
//! | Configured or registered as a service | Before a request |
//! | Its response has `x-quartet-node` | Before that response is passed on |
//! | It has not yet responded like an application | Before a write to the [API of a service](service_api) |
//! | Any other | Never |
//!
//! **Invariant:** the result that a service authenticates its clients applies only to connections that
//! were open before the probe started. A service that restarts without its tokens file is probed again.

mod service_api;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use api::headers::{INSECURE, NODE, PUBLIC};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::header::HOST;
use http::response::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, request};
use resilience::{Clock as _, SystemClock};
use tokio::sync::Mutex;

use super::address::{Address, host_and_port};
use super::health_check::background_request;
use super::pool::http2::{self, Sharing};
use super::pool::{CheckoutError, Freshness, Pool};
use crate::message::body::full;
use crate::message::headers::text;
use crate::message::request_body::RequestBody;

const PUBLIC_HEADER: HeaderName = HeaderName::from_static(PUBLIC);
const USER_AGENT: &str = "quartet-gateway exposure probe";
/// Lifetime of a result that can change while the endpoint keeps its connections.
const SHORT_LIFETIME: Duration = Duration::from_secs(1);
/// Timeout of the probe of an endpoint that may be an application.
const APPLICATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which a probe is abandoned. A request that still waits then starts another one.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Lifetime of the result for an application, because a service may take over its port.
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
    /// It did not respond to the probe, like some applications.
    Unidentified,
    /// A service that has a tokens file or is `insecure`. Only a restart changes that.
    Configured,
    /// A coordinator with etcd-style users, which an administrator can disable at any time.
    WithUsers,
    /// A service that serves anonymous clients.
    Unauthenticated,
}

impl EndpointKind {
    const fn is_service(self) -> bool {
        matches!(self, Self::Configured | Self::WithUsers | Self::Unauthenticated)
    }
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
    /// A successful response has lacked `x-quartet-node`, and no probe has found a service since.
    is_application: AtomicBool,
    /// The value of the mark, which is the endpoint's port.
    port: HeaderValue,
    /// The pool of the requests.
    requests: Pool,
    /// The pool of the probes, whose connections must not make a verdict outdated.
    probes: Pool,
    verdict: ArcSwapOption<Verdict>,
    /// Lets concurrent requests share one probe.
    probing: Arc<Mutex<()>>,
}

impl ExposureGuard {
    pub(super) fn new(address: Address, is_service: bool, requests: Pool, probes: Pool) -> Self {
        let (_, port) = host_and_port(&address.authority);
        Self {
            address,
            is_service,
            is_application: AtomicBool::new(false),
            port: port.into(),
            requests,
            probes,
            verdict: ArcSwapOption::empty(),
            probing: Arc::default(),
        }
    }

    /// Marks a public request, once its connection is open.
    pub(crate) fn mark(&self, headers: &mut HeaderMap) {
        if self.requests.loopback_connections() > 0 {
            headers.insert(PUBLIC_HEADER, self.port.clone());
        }
    }

    /// Returns true if a public request may be sent only after [`Self::check`].
    pub(crate) fn delays_request(&self, head: &request::Parts, now: Instant) -> bool {
        self.may_reach_service(head) && !self.is_cleared(now)
    }

    /// Records the response to a public request. Returns true if the client may receive it only after
    /// [`Self::check`].
    pub(crate) fn delays_response<B>(&self, response: &Response<B>, now: Instant) -> bool {
        if self.is_service || self.requests.loopback_connections() == 0 {
            return false;
        }
        if chassis::find_header(response.headers(), NODE).is_some() {
            if self.last_kind() == Some(EndpointKind::Unidentified) {
                // It may be a service that was stalled during the probe.
                self.verdict.store(None);
            }
            return !self.is_cleared(now);
        }
        // A service's HTTP library may reject a request without that header, so an error proves nothing.
        if response.status().as_u16() < 400 && !self.is_application.load(Relaxed) {
            self.is_application.store(true, Relaxed);
        }
        false
    }

    fn may_reach_service(&self, head: &request::Parts) -> bool {
        if self.is_service {
            return true;
        }
        if self.last_kind().is_some_and(EndpointKind::is_service) {
            // An application may have taken over the port, so other requests get the chance to show that.
            let is_write = !head.method.is_safe() && !self.is_application.load(Relaxed);
            return is_write || service_api::contains(head);
        }
        !self.is_application.load(Relaxed) && service_api::has_effect(head)
    }

    /// Returns true if every open connection may carry a public request without another probe.
    fn is_cleared(&self, now: Instant) -> bool {
        let kind = self.current(self.requests.loopback_connections(), now);
        kind.is_some_and(|kind| kind != EndpointKind::Unauthenticated)
    }

    /// Checks that every open connection may carry a public request. The caller sets the timeout.
    pub(crate) async fn check(self: &Arc<Self>) -> Result<(), Rejection> {
        let needed = self.requests.loopback_connections();
        loop {
            match self.current_or_probe(needed).await.map_err(Rejection::Unreachable)? {
                Some(EndpointKind::Unauthenticated) => return Err(Rejection::Unauthenticated),
                Some(_) => return Ok(()),
                None => (),
            }
        }
    }

    /// Returns a result that covers `connections`, or `None` after [`PROBE_TIMEOUT`]. The probe continues
    /// if the caller is cancelled.
    async fn current_or_probe(
        self: &Arc<Self>,
        connections: u64,
    ) -> Result<Option<EndpointKind>, CheckoutError> {
        let probing = Arc::clone(&self.probing).lock_owned().await;
        if let Some(kind) = self.current(connections, SystemClock.now()) {
            return Ok(Some(kind));
        }
        let guard = Arc::clone(self);
        let probe = Box::pin(async move {
            let _probing = probing;
            tokio::time::timeout(PROBE_TIMEOUT, guard.probe()).await.ok().transpose()
        });
        self.probes.run_shared("probe_exposure", probe).await
    }

    /// Returns true if a request that bypasses the endpoint's pool could need a check.
    pub(crate) async fn may_be_loopback(&self) -> bool {
        self.probes.resolves_to_loopback().await.unwrap_or(true)
    }

    fn last_kind(&self) -> Option<EndpointKind> {
        self.verdict.load().as_ref().map(|verdict| verdict.kind)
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
        if kind.is_service() {
            self.is_application.store(false, Relaxed);
        }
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
        let sending = self.send(Method::HEAD, "/livez", "");
        let liveness = if self.is_service || self.last_kind().is_some_and(EndpointKind::is_service)
        {
            sending.await
        } else {
            match tokio::time::timeout(APPLICATION_TIMEOUT, sending).await {
                Ok(result) => result,
                Err(_) if self.is_application.load(Relaxed) => {
                    return Ok(EndpointKind::Application);
                }
                Err(_) => return Ok(EndpointKind::Unidentified),
            }
        };
        let liveness = match liveness {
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

#[cfg(test)]
mod tests {
    use api::gateway::Protocol;
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn probe_is_completed_after_its_request_is_cancelled() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address { authority: listener.local_addr().unwrap().to_string(), tls: None };
        let pool = || Pool::for_test(address.clone(), Protocol::default());
        let guard = Arc::new(ExposureGuard::new(address.clone(), false, pool(), pool()));
        runtime::spawn("application", async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(socket.read_u8().await.unwrap());
            }
            socket.write_all(b"HTTP/1.1 404 Not Found\r\n\r\n").await.unwrap();
        });
        assert!(guard.check().now_or_never().is_none());
        let _probed = guard.probing.lock().await;
        assert_eq!(guard.last_kind(), Some(EndpointKind::Application));
    }
}
