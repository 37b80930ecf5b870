//! The acceptor of all TCP listeners, and the HTTP server behind it.
//!
//! The [acceptor] applies the connection limits and the [socket options](socket_options), and every
//! listener performs the same TLS [handshake]. A connection then goes to the HTTP [server](connection),
//! which serves HTTP/1 and HTTP/2 (prior knowledge or ALPN) on one port, or through [raw] to another
//! protocol.
//!
//! The HTTP server uses hyper directly because `axum::serve` has no header timeout, connection limit or
//! `TCP_NODELAY`, and its graceful shutdown has no deadline.

mod acceptor;
mod body_drain;
mod body_prefetch;
mod certificate;
mod connection;
mod connection_state;
mod handshake;
mod http2;
mod key_exchange;
mod protocol;
mod proxy_protocol;
pub(crate) mod raw;
mod rejection;
mod response_body;
pub(crate) mod routes;
mod server_certificates;
mod socket;
mod socket_options;
mod tls;
mod tls_checks;
mod tls_stream;

use std::convert::Infallible;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use axum::response::Response;
use futures_util::future::Either;
use http::HeaderValue;
use runtime::Spawn as _;
use runtime::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::background;
use crate::clock::Clock;
use crate::config::{LimitSettings, Purpose};
use crate::connection_limit::ConnectionLimit;
use crate::connection_log::ConnectionLog;
use crate::diversion::Diversion;
use crate::drain_period::DrainPeriod;
use crate::layers::{FastPathService, RejectionReporter};
use crate::request_info::RequestInfo;
use acceptor::Acceptor;
pub use certificate::client_common_name;
pub(crate) use proxy_protocol::ProxyProtocol;
use routes::Routes;
use socket_options::SocketOptions;
pub(crate) use tls::ServerTls;
pub(crate) use tls_checks::NodeIdentity;

/// The routes of a listener: placeholders during startup, then those of the service.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) starting: Routes,
    pub(crate) ready: OnceLock<Ready>,
}

/// The routes of a started service.
#[derive(Debug)]
pub(crate) struct Ready {
    pub(crate) routes: Routes,
    pub(crate) fast_path: Option<FastPathService>,
}

impl App {
    fn host_headers(&self, request: &Request) -> Option<Arc<http::HeaderMap>> {
        let fast_path = self.ready.get()?.fast_path.as_ref()?;
        fast_path.hosts.as_ref()?.response_headers(request)
    }

    /// Dispatches a request. An `async fn` would store the request in every connection's future.
    fn call(
        &self,
        mut request: Request,
        info: RequestInfo,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<> {
        // A matcher may depend on the scheme or the peer address.
        request.extensions_mut().insert(info);
        let ready = self.ready.get();
        if let Some(fast_path) = ready.and_then(|ready| ready.fast_path.as_ref())
            && let Some((route, pattern)) = fast_path.find(&request)
        {
            if !route.is_application() {
                background::mark_untraced(&mut request);
            }
            if let Some(info) = request.extensions_mut().get_mut::<RequestInfo>() {
                info.route = Some(pattern);
            }
            return Either::Left(fast_path.call(route, request));
        }
        background::mark_untraced(&mut request);
        let routes = ready.map_or(&self.starting, |ready| &ready.routes);
        Either::Right(Box::pin(routes.call(request)))
    }
}

/// The shutdown signals of the listeners, and the tracker of their connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    /// Stops accepting. Open connections close after their current requests.
    pub(crate) graceful: CancellationToken,
    /// Closes all connections immediately.
    pub(crate) abort: CancellationToken,
    pub(crate) connections: TaskTracker,
    /// Adds `Connection: close` to responses. Every request reads it, and a token would take a
    /// lock.
    pub(crate) closing: Arc<AtomicBool>,
}

impl Shutdown {
    /// Creates the signals of listeners whose connections the drain waits for.
    pub(crate) fn within(drain: &DrainPeriod) -> Self {
        Self {
            connections: drain.connections.clone(),
            closing: Arc::clone(&drain.has_started),
            ..Self::default()
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) limits: LimitSettings,
    /// The node name for the responses that the listener generates itself.
    pub(crate) node: HeaderValue,
    pub(crate) clock: Clock,
    /// `None` for plain HTTP.
    pub(crate) tls: Option<Arc<ServerTls>>,
    /// A load balancer terminates TLS in front of the listener.
    pub(crate) is_public_https: Arc<AtomicBool>,
    /// `None` if no peer may send a PROXY protocol header.
    pub(crate) proxy_protocol: Option<Arc<ProxyProtocol>>,
    /// `None` for the peer listener.
    pub(crate) diversion: Option<Diversion>,
    pub(crate) log: Arc<ConnectionLog>,
    pub(crate) reporter: RejectionReporter,
    /// See [`crate::ServiceSettings::PROXY`].
    pub(crate) is_proxy: bool,
}

#[cfg(test)]
impl Settings {
    fn for_tests() -> Self {
        let registry = telemetry::metrics::Registry::default();
        let observer = telemetry::ServerLayer::new(&registry, crate::layers::LOOKUP).observer();
        Self {
            limits: LimitSettings::default(),
            node: HeaderValue::from_static("n-1"),
            clock: Clock::manual(0),
            tls: None,
            is_public_https: Arc::default(),
            proxy_protocol: None,
            diversion: None,
            log: crate::connection_log::ConnectionLogs::new(&registry).of_listener("listen"),
            reporter: RejectionReporter { observer: observer.into(), access_log: Arc::default() },
            is_proxy: false,
        }
    }
}

/// Spawns the accept loop, which serves `app` until shutdown.
///
/// This function is not generic and is the only one that names the server's future, so the HTTP
/// stack is compiled once, here, instead of in each service.
pub(crate) fn spawn(
    tasks: &TaskTracker,
    listener: TcpListener,
    purpose: Purpose,
    app: Arc<App>,
    settings: Settings,
    shutdown: Shutdown,
) {
    let socket_options = if settings.is_proxy {
        SocketOptions::for_proxy(&settings.limits)
    } else {
        SocketOptions::new(&settings.limits)
    };
    let acceptor = Acceptor {
        limit: ConnectionLimit::new(&settings.limits, purpose),
        socket_options,
        proxy_protocol: settings.proxy_protocol.clone(),
        log: Arc::clone(&settings.log),
        server: Arc::new(connection::Server::new(app, settings, &shutdown)),
        shutdown,
    };
    tasks.spawn_essential("accept_loop", Arc::new(acceptor).run(listener));
}
