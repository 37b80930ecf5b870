//! An HTTP/2 connection that holds no buffers while it has no streams.
//!
//! h2 allocates 28 KiB of buffers with each connection, which adds 220 MiB of resident memory for 10,000,
//! and has no call that frees them. An idle connection is therefore *parked*: hyper's connection is
//! dropped, and the client's next frame gets a new one, which takes about 25 µs.
//!
//! Unlike HTTP/1, HTTP/2 has state between requests, which h2 can neither export nor import. So the
//! [socket] records that state in a [session] from the frames that pass through it, and a [replay] brings
//! the new connection to the same state. The client sees none of the replay. hyper still validates the
//! frames, enforces flow control and serves every request.
//!
//! The replay depends on behavior that h2 and hyper do not document, so the workspace pins both. After an
//! update of either, run the tests of this module and `scripts/test-suite http2`.
//!
//! With `limits.park_idle_http2 = false` there is no session: the socket passes all bytes through unread,
//! and one hyper connection serves the client from start to end.

mod frame;
#[cfg(test)]
mod fuzz;
mod header_table;
mod replay;
mod session;
mod socket;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::server::conn::http2::{Builder, Connection};
use hyper_util::rt::TokioIo;
use runtime::Executor;
use tower::BoxError;

use super::connection_state::ConnectionState;
use super::protocol::{Builders, HttpService};
use super::socket::HttpSocket;
pub(super) use frame::PREFACE;
use replay::ReplayService;
use session::Session;
use socket::{SharedSocket, Wakeup};

/// The interval of keepalive pings, which is also their timeout.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(20);

type HyperConnection<S> = Connection<TokioIo<SharedSocket>, ReplayService<S>, Executor>;

pub(super) struct Http2Connection<'a, S: HttpService> {
    /// `None` while the connection is parked.
    hyper: Option<Pin<Box<HyperConnection<S>>>>,
    socket: SharedSocket,
    service: Arc<S>,
    builder: &'a Builder<Executor>,
    state: &'a Arc<ConnectionState>,
    is_closing: bool,
    has_ping_timed_out: bool,
}

impl<'a, S: HttpService> Http2Connection<'a, S> {
    pub(super) fn new(
        socket: HttpSocket,
        service: S,
        builders: &'a Builders,
        state: &'a Arc<ConnectionState>,
    ) -> Self {
        let session = builders.parks_http2.then(Session::new);
        Self {
            hyper: None,
            socket: SharedSocket::new(socket, session),
            service: Arc::new(service),
            builder: &builders.http2,
            state,
            is_closing: false,
            has_ping_timed_out: false,
        }
    }

    /// Serves requests until the connection has closed. If `may_park` is set, the connection is parked as
    /// soon as it is idle, which clears it.
    pub(super) fn poll(
        &mut self,
        may_park: &mut bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), BoxError>> {
        loop {
            let Some(hyper) = &mut self.hyper else {
                if self.has_ping_timed_out {
                    return Poll::Ready(Err(io::Error::from(io::ErrorKind::TimedOut).into()));
                }
                // Closing also needs hyper, for the GOAWAY.
                if !self.is_closing {
                    let wakeup = ready!(self.socket.lock().poll_parked(cx))?;
                    if wakeup == Wakeup::Closed {
                        return Poll::Ready(Ok(()));
                    }
                }
                self.unpark();
                continue;
            };
            // The client would not receive a GOAWAY during the replay.
            if self.is_closing && self.socket.lock().replay().is_none() {
                hyper.as_mut().graceful_shutdown();
            }
            if let Poll::Ready(closed) = hyper.as_mut().poll(cx) {
                return Poll::Ready(closed.map_err(Into::into));
            }
            let mut socket = self.socket.lock();
            if socket.replay().is_some() && socket.is_idle() {
                socket.advance_replay();
            } else if *may_park && socket.park() {
                drop(socket);
                self.hyper = None;
                *may_park = false;
            } else {
                return Poll::Pending;
            }
        }
    }

    /// Reports that the connection has had no I/O for a whole tick of the timer.
    pub(super) fn expect_no_input(&self) {
        self.socket.lock().expect_no_input();
    }

    /// Sends a keepalive ping if the connection is parked, because hyper then cannot. The connection
    /// fails if the client has sent nothing since the previous ping.
    pub(super) fn ping(&mut self) {
        if self.is_parked() {
            self.has_ping_timed_out = !self.socket.lock().ping();
        }
    }

    /// Closes the connection after its current requests.
    pub(super) const fn close(&mut self) {
        self.is_closing = true;
    }

    pub(super) const fn is_parked(&self) -> bool {
        self.hyper.is_none()
    }

    fn unpark(&mut self) {
        let response = self.socket.lock().replay().and_then(|replay| replay.response(self.state));
        let service = ReplayService::new(Arc::clone(&self.service), response);
        let io = TokioIo::new(self.socket.clone());
        self.hyper = Some(Box::pin(self.builder.serve_connection(io, service)));
    }
}

#[cfg(test)]
mod tests;
