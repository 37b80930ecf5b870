//! The socket wrapper that adds error responses, lingering close and write batching to hyper.
//!
//! - hyper responds to an unparsable request with a bare status. The wrapper recognizes that
//!   response because it is written between requests, and replaces it with a problem document.
//! - After a header timeout it sends 408, where hyper would only close the connection.
//! - If the client is still sending at close, it keeps reading for a while (lingering close). An
//!   immediate close would send a reset, which can overtake the response.
//! - It resets the connection if an HTTP/1.0 response is cut, because a close would complete it.
//! - It reads the first bytes of a request for a [parked](super::protocol) connection.
//! - It [batches](crate::write_batching) the writes of responses.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use api::problem::Code;
use bytes::{Buf as _, Bytes};
use rustix::net::sockopt::set_socket_linger;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};
use tokio_util::either::Either;

use super::connection_state::{ConnectionState, Stage};
use super::http2;
use super::rejection::{Rejections, rejection_code};
use super::tls::Transport;
use crate::connection_log::CloseReason;
use crate::write_batching::BatchYield;

/// The size of the read that ends the wait of a parked connection, and of hyper's first read.
const FIRST_READ_BYTES: usize = 8 * 1024;

/// Maximum duration of a lingering close.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum bytes that a lingering close discards.
const LINGER_MAX_BYTES: usize = 32 * 1024 * 1024;

pub(super) struct HttpSocket {
    socket: Transport,
    state: Arc<ConnectionState>,
    rejections: Arc<Rejections>,
    /// The number of bytes that have matched the HTTP/2 preface, or `None` once the protocol is
    /// known.
    preface: Option<u8>,
    /// Input that was read from the socket, and that hyper has yet to read.
    unread: Bytes,
    batch_yield: BatchYield,
    /// The unwritten part of a problem response that replaces hyper's.
    rejection: Bytes,
    lingering: Option<Lingering>,
}

/// The state of a lingering close: the write side is shut down, and input is discarded.
struct Lingering {
    timer: Pin<Box<Sleep>>,
    remaining_bytes: usize,
}

impl HttpSocket {
    pub(super) fn new(
        socket: Transport,
        state: Arc<ConnectionState>,
        rejections: Arc<Rejections>,
    ) -> Self {
        Self {
            socket,
            state,
            rejections,
            preface: Some(0),
            unread: Bytes::new(),
            batch_yield: BatchYield::default(),
            rejection: Bytes::new(),
            lingering: None,
        }
    }

    /// Returns the socket of the operating system, or `None` in a simulation.
    fn system_socket(&self) -> Option<&TcpStream> {
        match &self.socket {
            Either::Left(stream) => stream.system(),
            Either::Right(tls) => Some(tls.socket()),
        }
    }

    /// Waits for the start of a request without a buffer, and on a new connection until its protocol is
    /// known. Returns false if the client has closed the connection.
    pub(super) fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        while self.unread.is_empty() || self.preface.is_some() {
            let mut buffer = [MaybeUninit::uninit(); FIRST_READ_BYTES];
            let mut buffer = ReadBuf::uninit(&mut buffer);
            ready!(self.poll_socket(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(false));
            }
            self.unread = [&self.unread, buffer.filled()].concat().into();
        }
        Poll::Ready(Ok(true))
    }

    /// Takes back input that hyper has read but not consumed. It starts the header timeout.
    pub(super) fn unread(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.state.read(bytes);
        }
        self.unread = [bytes, &self.unread].concat().into();
    }

    /// Discards `bytes` if the input that [`Self::poll_input`] has read starts with them.
    pub(super) fn skip_input(&mut self, bytes: &[u8]) -> bool {
        let is_next = self.unread.starts_with(bytes);
        if is_next {
            drop(self.unread.split_to(bytes.len()));
        }
        is_next
    }

    fn poll_socket(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(cx, buffer);
        if read.is_pending() && self.state.has_header_timed_out() {
            self.send_header_timeout(cx);
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        if let Err(error) = ready!(read) {
            // hyper takes an error between two requests for an ordinary close.
            self.report_close(CloseReason::of_io_error(&error));
            return Poll::Ready(Err(error));
        }
        let bytes = &buffer.filled()[before..];
        if !bytes.is_empty() {
            self.state.read(bytes);
            self.detect_protocol(bytes);
        }
        Poll::Ready(Ok(()))
    }

    fn report_close(&self, reason: CloseReason) {
        self.state.report_close(&self.rejections.log, reason);
    }

    /// Matches the first bytes of the connection against the HTTP/2 preface.
    fn detect_protocol(&mut self, bytes: &[u8]) {
        let Some(matched) = &mut self.preface else { return };
        let expected = &http2::PREFACE[usize::from(*matched)..];
        let len = bytes.len().min(expected.len());
        *matched += len as u8;
        if bytes[..len] != expected[..len] {
            self.preface = None;
        } else if len == expected.len() {
            self.preface = None;
            self.state.set_opaque();
        }
    }

    /// Sends 408 if part of a request has arrived. A client that has sent nothing may have
    /// connected in advance, and would take the 408 for the response to its next request.
    fn send_header_timeout(&mut self, cx: &mut Context<'_>) {
        if self.state.stage() == Stage::ReadingHeaders {
            let response = self.rejections.header_timeout(self.state.client);
            // Best effort: a full send buffer at this point means that the client is not reading.
            let _ = Pin::new(&mut self.socket).poll_write(cx, &response);
            let _ = Pin::new(&mut self.socket).poll_flush(cx);
        }
    }

    /// Sends an error response and closes the connection.
    pub(super) async fn reject(mut self, rejection: Bytes) -> io::Result<()> {
        self.rejection = rejection;
        self.state.linger();
        self.shutdown().await
    }

    /// Returns true if `head` is hyper's own error response, and queues a problem in its place.
    fn replace_parse_error(&mut self, head: &[u8]) -> bool {
        if !self.state.is_between_requests() {
            return false;
        }
        let Some(code) = rejection_code(head, self.state.has_request_line()) else { return false };
        self.report_close(match code {
            Code::HeadTooLarge | Code::UriTooLong => CloseReason::FrameTooLarge,
            _ => CloseReason::Malformed,
        });
        self.rejection = self.rejections.unparsable(code, self.state.client);
        self.state.set_opaque();
        self.state.linger();
        true
    }

    /// Delays only the last write of an HTTP/1 response. An earlier one could be lost, because
    /// hyper drops unwritten data when a body fails. HTTP/2 writes frame by frame, so all its
    /// streams together would get one frame per batch.
    fn poll_batch(&mut self, cx: &Context<'_>) -> Poll<()> {
        let may_wait = self.state.stage() == Stage::Flushing;
        if may_wait { self.batch_yield.poll(cx) } else { Poll::Ready(()) }
    }

    fn poll_rejection(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.rejection.is_empty() {
            let written = ready!(Pin::new(&mut self.socket).poll_write(cx, &self.rejection))?;
            self.rejection.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(Lingering { timer, remaining_bytes }) = &mut self.lingering else {
            return Poll::Ready(());
        };
        let mut scratch = [0; 8 * 1024];
        loop {
            let mut buffer = ReadBuf::new(&mut scratch);
            match Pin::new(&mut self.socket).poll_read(cx, &mut buffer) {
                Poll::Pending => return timer.as_mut().poll(cx),
                Poll::Ready(Err(_)) => return Poll::Ready(()),
                Poll::Ready(Ok(()))
                    if buffer.filled().is_empty() || buffer.filled().len() > *remaining_bytes =>
                {
                    return Poll::Ready(());
                }
                Poll::Ready(Ok(())) => *remaining_bytes -= buffer.filled().len(),
            }
        }
    }
}

impl Drop for HttpSocket {
    fn drop(&mut self) {
        if self.state.ends_by_close()
            && let Some(socket) = self.system_socket()
        {
            let _ = set_socket_linger(socket, Some(Duration::ZERO));
        }
    }
}

impl AsyncRead for HttpSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return self.poll_socket(cx, buffer);
        }
        let len = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HttpSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.replace_parse_error(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        ready!(self.poll_batch(cx));
        let written = ready!(Pin::new(&mut self.socket).poll_write(cx, bytes))?;
        self.state.wrote();
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if slices.first().is_some_and(|head| self.replace_parse_error(head)) {
            return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
        }
        ready!(self.poll_batch(cx));
        let written = ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, slices))?;
        self.state.wrote();
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_rejection(cx))?;
        ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
        self.state.flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper shuts the socket down only after a complete response.
        self.state.set_ends_by_close(false);
        self.state.set_opaque();
        if self.lingering.is_none() {
            ready!(self.poll_rejection(cx))?;
            ready!(Pin::new(&mut self.socket).poll_shutdown(cx))?;
            if !self.state.lingers() {
                return Poll::Ready(Ok(()));
            }
            let timer = Box::pin(sleep(LINGER_TIMEOUT));
            self.lingering = Some(Lingering { timer, remaining_bytes: LINGER_MAX_BYTES });
        }
        self.poll_linger(cx).map(Ok)
    }
}
