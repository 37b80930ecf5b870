//! An HTTP/1 upstream connection, polled by the request that uses it.
//!
//! hyper requires a connection to be polled while it is active. A dedicated task would be woken for
//! every request, response and body frame, often on another core. The request therefore polls the
//! connection itself. An idle connection is not polled at all, except by the pool's sweep.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use chassis::join_burst;
use http::{Request, Response};
use http_body::{Body as _, Frame};
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use mutex::Mutex;
use pin_project_lite::pin_project;
use tokio::task::coop::unconstrained;

use crate::message::request_body::OutboundBody;
use crate::upstream::pool::dial::Socket;
use crate::upstream::pool::framing::{HeadScanner, ScannedSocket};

/// Maximum number of response headers on a connection with the raised limit.
const MAX_HEADERS: usize = 1000;

/// Size limit of the read and write buffers. They stay full while a client or an endpoint is not reading.
const BUFFER_BYTES: usize = 128 * 1024;

/// A hyper client connection and its request sender.
pub(crate) struct Http1Connection {
    /// The connection accepts up to [`MAX_HEADERS`] response headers.
    pub many_headers: bool,
    sender: SendRequest<OutboundBody>,
    /// Scans the response to the latest request.
    scanner: Arc<Mutex<HeadScanner>>,
    /// `None` once the connection has closed.
    connection: Option<ConnectionFuture>,
}

type ConnectionFuture = Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>;

pub(crate) type NextFrame = Poll<Option<hyper::Result<Frame<Bytes>>>>;

/// The response headers, or an error with the request if it was never written.
pub(crate) type SendResult = Result<Response<Incoming>, TrySendError<Request<OutboundBody>>>;

impl Http1Connection {
    /// Performs the handshake. `many_headers` raises hyper's limit of 100 response headers to
    /// [`MAX_HEADERS`], which costs memory for every response.
    pub(crate) async fn new(socket: TokioIo<Socket>, many_headers: bool) -> hyper::Result<Self> {
        let mut http = http1::Builder::new();
        if many_headers {
            http.max_headers(MAX_HEADERS);
        } else {
            http.max_buf_size(BUFFER_BYTES);
        }
        let scanner = Arc::default();
        let socket = ScannedSocket { socket: socket.into_inner(), scanner: Arc::clone(&scanner) };
        let (sender, connection) = http.handshake(TokioIo::new(socket)).await?;
        let connection: ConnectionFuture = Box::pin(connection.with_upgrades());
        Ok(Self { many_headers, sender, scanner, connection: Some(connection) })
    }

    /// Sends a request and waits for the response headers. A request that was never written is
    /// returned with the error.
    #[expect(clippy::result_large_err, reason = "hyper returns the unsent request in its error")]
    pub(crate) fn send(
        &mut self,
        request: Request<OutboundBody>,
    ) -> impl Future<Output = SendResult> {
        *self.scanner.lock() = HeadScanner::default();
        ResponseFuture {
            burst: Some(join_burst()),
            connection: &mut self.connection,
            response: unconstrained(self.sender.try_send_request(request)),
        }
    }

    /// Polls the next frame of a response body.
    pub(crate) fn poll_frame(&mut self, body: &mut Incoming, cx: &mut Context<'_>) -> NextFrame {
        // The caller polls again after each frame, and the connection is driven then.
        if let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) {
            return Poll::Ready(frame);
        }
        drive(&mut self.connection, cx);
        Pin::new(body).poll_frame(cx)
    }

    /// Drives the connection until hyper releases the socket after a protocol upgrade.
    pub(crate) async fn switched(
        &mut self,
        upgrade: OnUpgrade,
    ) -> hyper::Result<hyper::upgrade::Upgraded> {
        let mut upgrade = pin!(upgrade);
        std::future::poll_fn(|cx| {
            drive(&mut self.connection, cx);
            upgrade.as_mut().poll(cx)
        })
        .await
    }

    /// Returns true if the latest response had both `Content-Length` and `Transfer-Encoding`.
    pub(crate) fn had_two_framings(&self) -> bool {
        self.scanner.lock().has_two_framings()
    }

    /// Like [`Self::is_ready`], for a connection that was just polled.
    pub(crate) fn was_ready(&mut self) -> bool {
        (self.connection.is_some() && self.sender.is_ready()) || self.is_ready()
    }

    /// Returns true if the connection can take a request. It cannot if the endpoint closed it, or
    /// while it is still sending a request that got an early response.
    pub(crate) fn is_ready(&mut self) -> bool {
        drive(&mut self.connection, &mut Context::from_waker(Waker::noop()));
        self.connection.is_some() && self.sender.is_ready()
    }
}

pin_project! {
    /// Drives a connection until the response headers have arrived.
    struct ResponseFuture<'a, B, R> {
        // `None` once the request may be written.
        #[pin]
        burst: Option<B>,
        connection: &'a mut Option<ConnectionFuture>,
        #[pin]
        response: R,
    }
}

impl<B: Future<Output = ()>, R: Future> Future for ResponseFuture<'_, B, R> {
    type Output = R::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<R::Output> {
        let mut this = self.project();
        if let Some(burst) = this.burst.as_mut().as_pin_mut() {
            ready!(burst.poll(cx));
            this.burst.set(None);
        }
        drive(this.connection, cx);
        // Only polling the connection can complete the response, so it needs no waker. It is
        // checked after every such poll, regardless of the task's cooperative budget.
        this.response.poll(&mut Context::from_waker(Waker::noop()))
    }
}

fn drive(connection: &mut Option<ConnectionFuture>, cx: &mut Context<'_>) {
    // hyper also delivers the error to the pending request.
    if connection.as_mut().is_some_and(|driven| driven.as_mut().poll(cx).is_ready()) {
        *connection = None;
    }
}
