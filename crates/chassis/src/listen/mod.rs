//! The accept loop: HTTP/1 and HTTP/2 (prior knowledge) on one port, everything bounded.
//!
//! `axum::serve` sets no header timer, no connection bound, no TCP_NODELAY, and its graceful
//! shutdown waits for ever; so the loop is ours, on hyper-util.

mod background;
mod body_drain;
mod body_prefetch;
mod connection;
mod connection_state;
mod rejection;
pub(crate) mod routes;
mod socket;
mod tls;
mod wake_filter;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use futures_util::future::Either;
use http::HeaderValue;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::clock::Clock;
use crate::config::Limits;
use crate::layers::{Fronted, RejectionReporter};
use crate::listen::routes::Routes;
pub(crate) use crate::per_ip_limit::{Addresses, Held, network};
pub(crate) use tls::Identity;
pub use wake_filter::quietly;

/// Pause after an accept that failed for want of descriptors or memory: both come back.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Where a request came from and how much of it is here, as its extension.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    /// The address at the other end.
    pub(crate) address: SocketAddr,
    /// All of the body is here: nobody waits for more of it.
    pub(crate) is_read: bool,
    /// It came over TLS.
    pub(crate) is_secure: bool,
    /// The pattern of its path, if no router finds one.
    pub(crate) route: Option<&'static str>,
}

/// The address at the other end of the connection that a request came on.
#[must_use]
pub fn peer_address(extensions: &http::Extensions) -> Option<SocketAddr> {
    extensions.get::<Peer>().map(|peer| peer.address)
}

/// Whether a request came over TLS.
#[must_use]
pub fn is_secure(extensions: &http::Extensions) -> bool {
    extensions.get::<Peer>().is_some_and(|peer| peer.is_secure)
}

/// Returns true if the listener received the whole request body together with the headers.
#[must_use]
pub fn is_body_received(extensions: &http::Extensions) -> bool {
    extensions.get::<Peer>().is_some_and(|peer| peer.is_read)
}

/// What a listener serves: one router while the service starts, another from then on.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) starting: Routes,
    pub(crate) ready: OnceLock<Ready>,
}

/// A started service.
#[derive(Debug)]
pub(crate) struct Ready {
    pub(crate) routes: Routes,
    pub(crate) front: Option<Fronted>,
}

impl App {
    /// No `async fn`: that would keep the request, and every connection has room for what it keeps.
    fn answer(
        &self,
        mut request: Request,
        peer: Peer,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<> {
        let ready = self.ready.get();
        if let Some(front) = ready.and_then(|ready| ready.front.as_ref())
            && let Some((way, route)) = front.find(&request)
        {
            request.extensions_mut().insert(Peer { route: Some(route), ..peer });
            return Either::Left(front.answer(way, request));
        }
        request.extensions_mut().insert(peer);
        let routes = ready.map_or(&self.starting, |ready| &ready.routes);
        Either::Right(Box::pin(routes.call(request)))
    }
}

/// How a listener is told to end, and how it is known that it has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ending {
    /// No new connections; present ones end after their requests.
    pub(crate) refuse: CancellationToken,
    /// Present connections end now.
    pub(crate) abort: CancellationToken,
    /// Holds every connection.
    pub(crate) connections: TaskTracker,
    /// Answers say that their connection takes no further request. No token: every request asks, and
    /// a token takes a lock for that.
    pub(crate) closing: Arc<AtomicBool>,
}

/// How a listener treats its connections.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) limits: Limits,
    /// Who refuses what cannot be read.
    pub(crate) node: HeaderValue,
    pub(crate) clock: Clock,
    /// Who this server is over TLS; nobody: plain HTTP.
    pub(crate) identity: Option<Arc<Identity>>,
    pub(crate) reporter: RejectionReporter,
}

#[cfg(test)]
impl Settings {
    fn for_tests() -> Self {
        let registry = telemetry::metrics::Registry::default();
        let observer = telemetry::ServerLayer::new(&registry, crate::layers::LOOKUP).observer();
        Self {
            limits: Limits::default(),
            node: HeaderValue::from_static("n-1"),
            clock: Clock::manual(0),
            identity: None,
            reporter: RejectionReporter { observer: observer.into(), access_log: Arc::default() },
        }
    }
}

/// Serves `app` on `listener` until told to refuse, on a task of its own.
///
/// Not a generic function, and the only one that names the server's future: so all of HTTP is
/// compiled here once, and not into each service again.
pub(crate) fn spawn(
    tasks: &TaskTracker,
    listener: TcpListener,
    app: Arc<App>,
    settings: Settings,
    ending: Ending,
) {
    tasks.spawn(serve(listener, app, settings, ending));
}

async fn serve(listener: TcpListener, app: Arc<App>, settings: Settings, ending: Ending) {
    let places = Arc::new(Semaphore::new(settings.limits.max_connections));
    let addresses = Addresses::new(settings.limits.share_of(settings.limits.max_connections));
    let server = Arc::new(connection::Server::new(app, settings));
    while let Some((stream, peer, place)) = next(&listener, &places, &ending.refuse).await {
        let Some(held) = addresses.admit(peer.ip()) else {
            server.turn_away(stream, peer);
            continue;
        };
        let signals = (ending.refuse.clone(), ending.abort.clone());
        ending.connections.spawn(Arc::clone(&server).serve((stream, peer), signals, (held, place)));
    }
}

/// The next connection, once there is a place for it. `None`: refuse from now on.
async fn next(
    listener: &TcpListener,
    places: &Arc<Semaphore>,
    refuse: &CancellationToken,
) -> Option<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let place = tokio::select! {
        biased;
        () = refuse.cancelled() => return None,
        place = Arc::clone(places).acquire_owned() => place.ok()?,
    };
    loop {
        let accepted = tokio::select! {
            biased;
            () = refuse.cancelled() => return None,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => return Some((stream, peer, place)),
            Err(error) if is_the_callers(&error) => (),
            Err(error) => {
                tracing::warn!(%error, "accept failed; if this persists, raise the open file limit");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// The connection was gone before it was accepted.
fn is_the_callers(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}
