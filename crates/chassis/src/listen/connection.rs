//! One connection, from its first byte to its last.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use http::{HeaderValue, Request, StatusCode, Version, header};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::body_drain;
use super::body_prefetch::{self, Ahead};
use super::connection_state::{Patience, Progress, Verdict};
use super::rejection::Refusals;
use super::socket::Wire;
use super::tls::{Identity, Socket};
use super::wake_filter::Hush;
use super::{App, Peer, Settings};

/// Head of a request, all in all: a longer one is answered 431, or 414 if that is its first line.
const MAX_HEAD_BYTES: usize = 64 * 1024;

/// Requests that one HTTP/2 connection may have in progress.
const MAX_STREAMS: u32 = 200;

/// HTTP/2 peers that do not answer a ping within the same time again are gone.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// How often a connection's timer looks within the shorter of its limits: how exact limits are.
const TICKS: u32 = 8;

/// What all connections of a listener share.
pub(super) struct Server {
    app: Arc<App>,
    http: auto::Builder<TokioExecutor>,
    refusals: Arc<Refusals>,
    identity: Option<Arc<Identity>>,
    header_timeout: Duration,
    idle_timeout: Duration,
    body_timeout: Duration,
}

impl Server {
    pub(super) fn new(app: Arc<App>, settings: Settings) -> Self {
        let refusals = Refusals::new(&settings, MAX_HEAD_BYTES);
        let Settings { limits, identity, .. } = settings;
        // hyper's own timer for heads would be made and dropped with every request, also counts
        // the pause between requests, and ends without an answer: see `Patience`.
        let mut http = auto::Builder::new(TokioExecutor::new());
        http.http1().header_read_timeout(None).max_buf_size(MAX_HEAD_BYTES);
        http.http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL)
            .max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(MAX_HEAD_BYTES as u32);
        Self {
            app,
            http,
            refusals: Arc::new(refusals),
            identity,
            header_timeout: limits.header_timeout(),
            idle_timeout: limits.idle_timeout(),
            body_timeout: limits.body_timeout(),
        }
    }

    /// Serves until the peer is done, idle for too long, or we end; frees the `place` then.
    ///
    /// Thousands of connections wait for their next request, and each holds all of this meanwhile. No
    /// `async fn`, which would have room for its arguments twice.
    pub(super) fn serve<P: Send>(
        self: Arc<Self>,
        (stream, address): (TcpStream, SocketAddr),
        (refuse, abort): (CancellationToken, CancellationToken),
        place: P,
    ) -> impl Future<Output = ()> + Send {
        // Answers are written whole: waiting for more to send would only add latency.
        let _ = stream.set_nodelay(true);
        async move {
            let socket = match &self.identity {
                None => Either::Left(stream),
                Some(identity) => {
                    let agreed = timeout(self.header_timeout, self.agree(stream, identity));
                    let agreed = refuse.run_until_cancelled(Box::pin(agreed)).await;
                    let Some(Ok(Some(socket))) = agreed else { return };
                    socket
                }
            };
            let progress = Arc::new(Progress::default());
            let mut connection = pin!(self.connection(socket, address, &progress));
            let mut signals = signals(refuse, abort);
            let (tick, mut patience) = self.patience();
            let mut timer = Box::pin(sleep(tick));
            let mut closing = false;
            let mut hush = Hush::default();
            loop {
                tokio::select! {
                    biased;
                    result = poll_fn(|cx| hush.poll(connection.as_mut(), cx)) => {
                        if let Err(error) = result {
                            tracing::debug!(peer = %address, error, "connection closed with an error");
                        }
                        break;
                    }
                    Some(signal) = signals.next() => match signal {
                        Signal::Abort => break,
                        Signal::Refuse => {
                            closing = true;
                            connection.as_mut().graceful_shutdown();
                        }
                    },
                    () = timer.as_mut() => {
                        timer.as_mut().reset(Instant::now() + tick);
                        if progress.unsent.tick(tick, self.body_timeout) {
                            tracing::debug!(peer = %address, "connection closed: response not read");
                            break;
                        }
                        match patience.tick(&progress) {
                            Verdict::Fine => (),
                            // hyper asks the wire for more of the head, and learns it there.
                            Verdict::HeadLate => progress.set_late(),
                            Verdict::Silent if closing => break,
                            Verdict::Silent => {
                                closing = true;
                                connection.as_mut().graceful_shutdown();
                            }
                        }
                    }
                }
            }
            drop(place);
        }
    }

    /// The only word to a connection whose address has too many.
    pub(super) fn turn_away(&self, stream: TcpStream, address: SocketAddr) {
        tracing::debug!(peer = %address, "connection rejected: per-IP connection limit reached");
        if self.identity.is_some() {
            // To agree on how to say it would take a place.
            return;
        }
        // Nobody waits for this one: what does not go at once does not go.
        let Ok(mut stream) = stream.into_std() else { return };
        let _ = stream.write(&self.refusals.crowded(address));
        // What is unread when a socket closes resets it, and the word is lost.
        let _ = stream.read(&mut [0; 4096]);
    }

    /// What speaks HTTP over a socket, whichever version its client does.
    fn connection(
        &self,
        socket: Socket,
        address: SocketAddr,
        progress: &Arc<Progress>,
    ) -> auto::UpgradeableConnection<
        '_,
        TokioIo<Wire>,
        impl hyper::service::Service<
            Request<Incoming>,
            Response = Response<Answer>,
            Error = Infallible,
            Future: Send + 'static,
        > + use<>,
        TokioExecutor,
    > {
        let is_secure = matches!(socket, Either::Right(_));
        let peer = Peer { address, is_read: false, is_secure, route: None };
        let wire = Wire::new(socket, Arc::clone(progress), Arc::clone(&self.refusals));
        let (app, progress) = (Arc::clone(&self.app), Arc::clone(progress));
        let service = service_fn(move |request| {
            progress.answering();
            answer(Arc::clone(&app), peer, Arc::clone(&progress), request)
        });
        self.http.serve_connection_with_upgrades(TokioIo::new(wire), service)
    }

    /// Agrees with the peer on how to talk over TLS.
    async fn agree(&self, stream: TcpStream, identity: &Identity) -> Option<Socket> {
        match identity.accept(stream).await {
            Ok(Ok(socket)) => return Some(socket),
            Ok(Err(stream)) => {
                let refusals = Arc::clone(&self.refusals);
                let word = refusals.plain(stream.peer_addr().ok());
                let wire = Wire::new(Either::Left(stream), Arc::default(), refusals);
                // Whoever does not listen learns nothing.
                let _ = wire.refuse(word).await;
            }
            Err(error) => tracing::debug!(%error, "TLS handshake failed"),
        }
        None
    }

    /// The timer's period, and the limits in such periods.
    fn patience(&self) -> (Duration, Patience) {
        let tick = self.header_timeout.min(self.idle_timeout) / TICKS;
        let tick = tick.max(Duration::from_millis(1));
        let ticks = |limit: Duration| {
            u32::try_from(limit.as_millis().div_ceil(tick.as_millis())).unwrap_or(u32::MAX - 1)
        };
        (tick, Patience::new(ticks(self.header_timeout), ticks(self.idle_timeout)))
    }
}

/// What a connection is told from outside.
#[derive(Clone, Copy, Debug)]
enum Signal {
    /// End after the request in progress.
    Refuse,
    /// End now.
    Abort,
}

/// A set, because it asks its members only when one of them has something to say. The tokens
/// themselves take a lock shared by all connections whenever they are asked: with every request.
fn signals(
    refuse: CancellationToken,
    abort: CancellationToken,
) -> FuturesUnordered<BoxFuture<'static, Signal>> {
    FuturesUnordered::from_iter([
        refuse.cancelled_owned().map(|()| Signal::Refuse).boxed(),
        abort.cancelled_owned().map(|()| Signal::Abort).boxed(),
    ])
}

/// Answers one request by the router of the moment.
fn answer(
    app: Arc<App>,
    peer: Peer,
    progress: Arc<Progress>,
    mut request: Request<Incoming>,
) -> impl Future<Output = Result<Response<Answer>, Infallible>> + Send {
    let version = request.version();
    super::background::mark_untraced(&mut request);
    async move {
        let (unread, answering) = match body_prefetch::read(&mut request).await {
            Ahead::Whole(body) => {
                let peer = Peer { is_read: true, ..peer };
                (None, app.answer(request.map(|_| Body::from(body)), peer))
            }
            Ahead::Part(first) => {
                let (request, unread) = body_drain::watch(request, first);
                (unread, app.answer(request, peer))
            }
        };
        let mut response = {
            let _in_progress = progress.begin();
            answering.await?
        };
        progress.unsent.add(&response);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            progress.set_free();
        }
        if let Some(unread) = unread
            && !Box::pin(unread.settle()).await
        {
            // What comes now is the rest of this body, never a request.
            progress.set_free();
            progress.linger();
            close(&mut response, version);
        }
        Ok(response.map(|body| Answer { body, progress, waits: false }))
    }
}

/// Says that no further request is taken on this connection; hyper acts on it.
fn close(response: &mut Response, version: Version) {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    if version == Version::HTTP_10 {
        // To a client of HTTP/1.0 that asks for it, hyper would add `keep-alive`.
        *response.version_mut() = version;
    }
}

/// The body of an answer; dropped, it has been handed over to its last byte.
struct Answer {
    body: Body,
    progress: Arc<Progress>,
    /// The service has more to say and has not said it: its silence is not the peer's.
    waits: bool,
}

impl Answer {
    fn note(&mut self, waits: bool) {
        match (self.waits, waits) {
            (false, true) => self.progress.await_service(),
            (true, false) => self.progress.served(),
            _ => {}
        }
        self.waits = waits;
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.note(false);
        self.progress.answered();
    }
}

impl http_body::Body for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        self.note(frame.is_pending());
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use tokio::net::TcpListener;

    use super::*;
    use crate::error_formats::Faces;

    /// Thousands of connections wait for their next request, and each holds all of this meanwhile.
    #[tokio::test]
    async fn a_plain_connection_holds_no_room_for_tls() {
        let starting = crate::listen::routes::Routes::new(Router::new(), None, Faces::default());
        let app = App { starting, ready: std::sync::OnceLock::new() };
        let server = Server::new(Arc::new(app), Settings::for_tests());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        let signals = (CancellationToken::new(), CancellationToken::new());
        let connection = Arc::new(server).serve((stream, address), signals, ());
        // The runtime adds some 100 of its own, and such a piece of memory has its size rounded up.
        let bytes = size_of_val(&connection);
        assert!(bytes <= 1920, "{bytes} bytes");
    }
}
