//! The HTTP state of one connection, which has no buffers while it waits for a request.
//!
//! hyper's HTTP/1 connection keeps a read buffer and a write buffer of 8 KiB each for as long as it
//! exists. It has no other state between two requests, so an idle connection is *parked*: the socket is
//! taken back from hyper, and the next request gets a new hyper connection. A new connection is parked
//! until its first bytes show whether it uses [HTTP/2](super::http2), which is parked in another way.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::response::Response;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use runtime::Executor;
use tokio::io::AsyncWrite as _;
use tokio::time::Instant;
use tower::BoxError;

use super::connection_state::{ConnectionState, Stage};
use super::http2::{Http2Connection, PING_INTERVAL};
use super::response_body::ResponseBody;
use super::socket::HttpSocket;
use crate::diversion::DiversionGate;
use crate::timer::with_next_poll;

/// The service of one connection.
pub(super) trait HttpService:
    Service<
        Request<Incoming>,
        Response = Response<ResponseBody>,
        Error = Infallible,
        Future: Send + 'static,
    >
{
}

impl<S> HttpService for S where
    S: Service<
            Request<Incoming>,
            Response = Response<ResponseBody>,
            Error = Infallible,
            Future: Send + 'static,
        >
{
}

/// The settings of hyper's connections.
pub(super) struct Builders {
    pub(super) http1: http1::Builder,
    pub(super) http2: http2::Builder<Executor>,
    /// HTTP/2 connections send keepalive pings.
    pub(super) has_pings: bool,
    /// Idle HTTP/2 connections are parked.
    pub(super) parks_http2: bool,
}

enum Protocol<'a, S: HttpService> {
    Parked(HttpSocket, S),
    Http1(Box<http1::UpgradeableConnection<TokioIo<HttpSocket>, S>>),
    Http2(Box<Http2Connection<'a, S>>, DiversionGate),
    /// A parked connection that is being shut down.
    Closing(HttpSocket),
    /// The connection is changing from one of the other states to another.
    Moved,
}

/// Serves HTTP/1 or HTTP/2 on a socket.
pub(super) struct HttpConnection<'a, S: HttpService> {
    protocol: Protocol<'a, S>,
    builders: &'a Builders,
    state: &'a Arc<ConnectionState>,
    may_park: bool,
    is_closing: bool,
}

impl<'a, S: HttpService> HttpConnection<'a, S> {
    pub(super) const fn new(
        socket: HttpSocket,
        service: S,
        builders: &'a Builders,
        state: &'a Arc<ConnectionState>,
    ) -> Self {
        let protocol = Protocol::Parked(socket, service);
        Self { protocol, builders, state, may_park: true, is_closing: false }
    }

    /// Serves requests until the connection has closed. The caller polls again at `next_tick`.
    pub(super) fn poll(
        &mut self,
        next_tick: Instant,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), BoxError>> {
        loop {
            match &mut self.protocol {
                Protocol::Http1(connection) => {
                    let mut poll = |cx: &mut Context<'_>| Pin::new(&mut **connection).poll(cx);
                    let polled = if self.is_closing {
                        poll(cx)
                    } else {
                        with_next_poll(next_tick, cx, poll)
                    };
                    if polled.is_ready() || !self.may_park || !self.state.is_idle() {
                        return polled.map_err(Into::into);
                    }
                    self.park();
                }
                Protocol::Http2(connection, gate) => {
                    let is_diverted = !self.is_closing && self.state.is_diverting();
                    if is_diverted && ready!(gate.poll_must_close(cx)) {
                        self.close();
                    } else {
                        return connection.poll(&mut self.may_park, cx);
                    }
                }
                Protocol::Parked(socket, _) => {
                    if ready!(socket.poll_input(cx))? {
                        self.unpark()
                    } else {
                        self.close()
                    }
                }
                Protocol::Closing(socket) => {
                    return Pin::new(socket).poll_shutdown(cx).map_err(Into::into);
                }
                Protocol::Moved => unreachable!("every change of state is completed"),
            }
        }
    }

    /// Reports a tick of the timer. `idle` is the duration of the whole ticks without I/O.
    ///
    /// The connection is parked when it is next idle. That happens at most once per tick, so that a busy
    /// connection does not allocate its buffers for every request.
    pub(super) fn tick(&mut self, idle: Duration) {
        self.may_park = !self.is_closing;
        if let Protocol::Http2(connection, _) = &mut self.protocol
            && !idle.is_zero()
        {
            connection.expect_no_input();
            if self.builders.has_pings && idle >= PING_INTERVAL {
                connection.ping();
            }
        }
    }

    /// See [`ConnectionState::end_slow_tick`].
    pub(super) fn end_slow_tick(&self) -> bool {
        self.state.end_slow_tick()
    }

    pub(super) const fn is_closing(&self) -> bool {
        self.is_closing
    }

    #[cfg(test)]
    pub(super) fn is_parked(&self) -> bool {
        match &self.protocol {
            Protocol::Http2(connection, _) => connection.is_parked(),
            other => matches!(other, Protocol::Parked(..)),
        }
    }

    /// Closes the connection after its current requests.
    pub(super) fn close(&mut self) {
        self.is_closing = true;
        self.may_park = false;
        match &mut self.protocol {
            Protocol::Http1(connection) => Pin::new(&mut **connection).graceful_shutdown(),
            Protocol::Http2(connection, _) => connection.close(),
            Protocol::Parked(..) => self.change(|socket, _| Protocol::Closing(socket)),
            Protocol::Closing(_) | Protocol::Moved => (),
        }
    }

    fn park(&mut self) {
        self.may_park = false;
        self.change(Protocol::Parked);
    }

    fn unpark(&mut self) {
        let builders = self.builders;
        let state = self.state;
        self.change(|socket, service| {
            if state.stage() == Stage::Opaque {
                let connection = Http2Connection::new(socket, service, builders, state);
                Protocol::Http2(Box::new(connection), DiversionGate::new(state.is_diverting()))
            } else {
                let connection = builders.http1.serve_connection(TokioIo::new(socket), service);
                Protocol::Http1(Box::new(connection.with_upgrades()))
            }
        });
    }

    /// Moves the socket and the service of a parked or idle connection to another state.
    fn change(&mut self, to: impl FnOnce(HttpSocket, S) -> Protocol<'a, S>) {
        self.protocol = match std::mem::replace(&mut self.protocol, Protocol::Moved) {
            Protocol::Parked(socket, service) => to(socket, service),
            Protocol::Http1(connection) => {
                let parts = connection.into_parts().expect("an idle connection is not upgraded");
                let mut socket = parts.io.into_inner();
                // The client may have sent the start of its next request.
                socket.unread(&parts.read_buf);
                to(socket, parts.service)
            }
            other => other,
        };
    }
}

#[cfg(test)]
mod tests {
    use std::future::{poll_fn, ready};

    use futures_util::FutureExt as _;
    use hyper::service::service_fn;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::either::Either;

    use super::*;
    use crate::listen::Settings;
    use crate::listen::rejection::Rejections;
    use crate::listen::response_body::Framing;

    /// Sends bytes, and returns the response and whether the connection is parked after it.
    async fn exchange(
        connection: &mut HttpConnection<'_, impl HttpService>,
        client: &mut TcpStream,
        bytes: &str,
    ) -> (String, bool) {
        client.write_all(bytes.as_bytes()).await.unwrap();
        let mut response = Vec::with_capacity(1024);
        tokio::select! {
            closed = poll_fn(|cx| connection.poll(Instant::now(), cx)) => panic!("{closed:?}"),
            read = client.read_buf(&mut response) => read.unwrap(),
        };
        let body = String::from_utf8(response).unwrap().rsplit('\n').next().unwrap().to_owned();
        (body, connection.is_parked())
    }

    #[tokio::test]
    async fn idle_connection_is_parked_once_per_tick_and_loses_no_input() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = &mut TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let stream = Either::Left(listener.accept().await.unwrap().0.into());
        let state = Arc::new(ConnectionState::default());
        let rejections = Arc::new(Rejections::new(&Settings::for_tests(), 1024));
        let socket = HttpSocket::new(stream, Arc::clone(&state), rejections);
        let shared = Arc::clone(&state);
        let echo_path = service_fn(move |request: Request<Incoming>| {
            shared.start_handling();
            let body = request.uri().path().to_owned().into();
            ready(Ok(Response::new(ResponseBody::new(body, Arc::clone(&shared), Framing::Http1))))
        });
        let mut builders = Builders {
            http1: http1::Builder::new(),
            http2: http2::Builder::new(Executor::SERVER),
            has_pings: false,
            parks_http2: true,
        };
        builders.http1.header_read_timeout(None);
        let connection = &mut HttpConnection::new(socket, echo_path, &builders, &state);

        assert_eq!(
            exchange(connection, client, "GET /a HTTP/1.1\r\n\r\n").await,
            ("/a".into(), true)
        );
        let pipelined = "GET /b HTTP/1.1\r\n\r\nGET /c HT";
        assert_eq!(exchange(connection, client, pipelined).await, ("/b".into(), false));
        connection.tick(Duration::ZERO);
        assert!(poll_fn(|cx| connection.poll(Instant::now(), cx)).now_or_never().is_none());
        assert!(!connection.may_park, "the tick parks the connection, with a part of a request");
        connection.tick(Duration::ZERO);
        assert_eq!(exchange(connection, client, "TP/1.1\r\n\r\n").await, ("/c".into(), true));
    }
}
