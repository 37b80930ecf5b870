//! One HTTP/1 connection to an endpoint, driven by the request that uses it.
//!
//! hyper wants a connection to be polled for as long as something happens on it. A task of its own would do
//! that, and be woken with every request, every answer and every piece of a body, often on another core than
//! the request's. So the request does it itself, and one that waits for its next request is not polled at all:
//! whether it still lives is asked when it is taken.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use chassis::{join_burst, quietly};
use http::{Request, Response};
use http_body::{Body as _, Frame};
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::task::coop::unconstrained;

use crate::message::request_body::OutboundBody;
use crate::upstream::pool::dial::Socket;

/// Lines that the head of an answer may have.
const LINES: usize = 1000;

/// Size limit of the read and write buffers. They stay full while a client or an endpoint is not reading.
const BUFFER_BYTES: usize = 128 * 1024;

/// See the module.
pub(crate) struct Line {
    /// It takes answers of any number of lines.
    pub is_wide: bool,
    sender: SendRequest<OutboundBody>,
    /// `None` once it has ended.
    connection: Option<Driven>,
}

type Driven = Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>;

/// The next part of a body.
pub(crate) type NextFrame = Poll<Option<hyper::Result<Frame<Bytes>>>>;

impl Line {
    /// `is_wide`: answers may have [`LINES`], which costs memory with each of them, instead of a hundred.
    pub(crate) async fn new(socket: TokioIo<Socket>, is_wide: bool) -> hyper::Result<Self> {
        let mut http = http1::Builder::new();
        if is_wide {
            http.max_headers(LINES);
        } else {
            http.max_buf_size(BUFFER_BYTES);
        }
        let (sender, connection) = http.handshake(socket).await?;
        Ok(Self { is_wide, sender, connection: Some(Box::pin(connection.with_upgrades())) })
    }

    /// Sends a request and waits for the head of its answer. What was never written comes back with the
    /// error.
    pub(crate) async fn send(
        &mut self,
        request: Request<OutboundBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<OutboundBody>>> {
        // Only the connection brings an answer, so nobody has to be woken for it: it is looked at after each
        // of the connection's polls, whatever else this task has done before.
        let mut answer = pin!(unconstrained(self.sender.try_send_request(request)));
        join_burst().await;
        let connection = &mut self.connection;
        std::future::poll_fn(move |cx| {
            drive(connection, cx);
            answer.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        })
        .await
    }

    /// The next part of an answer's body.
    pub(crate) fn poll_frame(&mut self, body: &mut Incoming, cx: &mut Context<'_>) -> NextFrame {
        // Whoever takes a piece asks for the next one, and with that for more from the connection.
        if let Poll::Ready(frame) = quietly(|| Pin::new(&mut *body).poll_frame(cx)) {
            return Poll::Ready(frame);
        }
        drive(&mut self.connection, cx);
        quietly(|| Pin::new(body).poll_frame(cx))
    }

    /// Waits until it is somebody else's: whoever changes the protocol gets the socket.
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

    /// Whether it can take a request now. Not if its other end has closed it, nor while it still sends a
    /// request that was answered early (F6).
    pub(crate) fn is_ready(&mut self) -> bool {
        drive(&mut self.connection, &mut Context::from_waker(Waker::noop()));
        self.connection.is_some() && self.sender.is_ready()
    }
}

fn drive(connection: &mut Option<Driven>, cx: &mut Context<'_>) {
    // Whoever waits for an answer gets the error; it is not lost here.
    if connection.as_mut().is_some_and(|driven| driven.as_mut().poll(cx).is_ready()) {
        *connection = None;
    }
}
