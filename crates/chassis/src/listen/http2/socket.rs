//! The socket of an HTTP/2 connection, which records its session and runs its replays.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use mutex::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frame;
use super::replay::Replay;
use super::session::Session;
use crate::listen::socket::HttpSocket;

const PING_PAYLOAD: &[u8; 8] = b"isparked";

/// A handle for hyper, whose HTTP/2 connection does not return its socket. Only one task locks it.
#[derive(Clone)]
pub(super) struct SharedSocket(Arc<Mutex<RecordingSocket>>);

impl SharedSocket {
    /// Without a `session`, the socket records nothing and never parks.
    pub(super) fn new(socket: HttpSocket, session: Option<Session>) -> Self {
        Self(Arc::new(Mutex::new(RecordingSocket {
            socket,
            session,
            replay: None,
            own_frames: Bytes::new(),
            is_flushed: true,
            awaits_ping_ack: false,
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, RecordingSocket> {
        self.0.lock()
    }
}

/// The event that ends the wait of a parked connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wakeup {
    /// The client has sent a frame for hyper.
    Input,
    /// The client has closed the connection.
    Closed,
}

pub(super) struct RecordingSocket {
    socket: HttpSocket,
    /// The state of hyper's current connection, including the effects of a replay. `None` if parking is
    /// turned off.
    session: Option<Session>,
    /// Present from parking until the end of the replay. hyper is then cut off from the client.
    replay: Option<Replay>,
    /// Frames that the client must receive before hyper's next output.
    own_frames: Bytes,
    is_flushed: bool,
    awaits_ping_ack: bool,
}

impl RecordingSocket {
    /// Returns true if hyper has nothing to do. hyper's last poll must have returned `Pending`, so that it
    /// has processed all its input unless a write is blocked.
    pub(super) fn is_idle(&self) -> bool {
        self.is_flushed && self.session.as_ref().is_some_and(Session::is_idle)
    }

    pub(super) const fn replay(&self) -> Option<&Replay> {
        self.replay.as_ref()
    }

    /// Records that the client has sent nothing for so long that no frames are in flight.
    pub(super) const fn expect_no_input(&mut self) {
        if let Some(session) = &mut self.session {
            session.expects_input = false;
        }
    }

    /// Replaces an idle session with its replay and returns true. The caller then drops hyper's
    /// connection.
    pub(super) fn park(&mut self) -> bool {
        let Some(session) = &mut self.session else { return false };
        if !self.is_flushed || !session.is_idle() || session.expects_input {
            return false;
        }
        self.replay = Some(Replay::of(session));
        *session = Session::new();
        true
    }

    /// Waits until the client of a parked connection sends a frame for hyper, or closes the connection.
    pub(super) fn poll_parked(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Wakeup>> {
        // A blocked write must not delay the reading.
        let _ = self.poll_own_frames(cx)?;
        let _ = Pin::new(&mut self.socket).poll_flush(cx)?;
        while ready!(self.socket.poll_input(cx))? {
            if !self.skip_ping_ack() {
                return Poll::Ready(Ok(Wakeup::Input));
            }
        }
        Pin::new(&mut self.socket).poll_shutdown(cx).map_ok(|()| Wakeup::Closed)
    }

    /// Consumes the response to the ping of a parked connection, if it is the next input. Any input shows
    /// that the client is alive, so the ping is no longer awaited in either case.
    fn skip_ping_ack(&mut self) -> bool {
        let was_awaited = std::mem::take(&mut self.awaits_ping_ack);
        was_awaited
            && self.socket.skip_input(&frame::encode(frame::PING, frame::ACK, 0, PING_PAYLOAD))
    }

    /// Queues a ping on a parked connection. Returns false if the previous one had no response.
    pub(super) fn ping(&mut self) -> bool {
        self.queue(&frame::encode(frame::PING, 0, 0, PING_PAYLOAD));
        !std::mem::replace(&mut self.awaits_ping_ack, true)
    }

    /// Starts the next step of the replay, or connects hyper to the client after the last one.
    pub(super) fn advance_replay(&mut self) {
        let Some(replay) = &mut self.replay else { return };
        let Some(session) = &self.session else { return };
        if let Some(input) = replay.next_step.take() {
            replay.input = input;
            return;
        }
        // The new connection starts with a full window, and the client must have the same.
        let update = frame::window_update(session.client.window - replay.client_window);
        self.queue(&update);
        self.replay = None;
        // The reset of the replay's own stream concerns no frames of the client.
        self.expect_no_input();
    }

    fn queue(&mut self, frame: &[u8]) {
        self.own_frames = [&self.own_frames, frame].concat().into();
    }

    fn poll_own_frames(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.own_frames.is_empty() {
            let written = ready!(Pin::new(&mut self.socket).poll_write(cx, &self.own_frames))?;
            self.own_frames.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for SharedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut this = self.lock();
        let filled_before = buffer.filled().len();
        match &mut this.replay {
            None => ready!(Pin::new(&mut this.socket).poll_read(cx, buffer))?,
            // The connection polls hyper again when it has advanced the replay.
            Some(Replay { input, .. }) if input.is_empty() => return Poll::Pending,
            Some(Replay { input, .. }) => {
                buffer.put_slice(&input.split_to(input.len().min(buffer.remaining())));
            }
        }
        if let Some(session) = &mut this.session {
            session.record_input(&buffer.filled()[filled_before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SharedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut this = self.lock();
        this.is_flushed = false;
        let written = if this.replay.is_some() {
            slices.iter().map(|slice| slice.len()).sum()
        } else {
            ready!(this.poll_own_frames(cx))?;
            ready!(Pin::new(&mut this.socket).poll_write_vectored(cx, slices))?
        };
        if let Some(session) = &mut this.session {
            let mut remaining = written;
            for slice in slices {
                let len = slice.len().min(remaining);
                session.record_output(&slice[..len]);
                remaining -= len;
            }
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut this = self.lock();
        if this.replay.is_none() {
            ready!(this.poll_own_frames(cx))?;
            ready!(Pin::new(&mut this.socket).poll_flush(cx))?;
        }
        this.is_flushed = true;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().socket).poll_shutdown(cx)
    }
}
