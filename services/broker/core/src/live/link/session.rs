//! One connection of a link: its reader, its writer and its heartbeats, all in one task.
//!
//! The task shares the runtime's workers with Raft and with the clients' connections, so that a message
//! changes threads as rarely as possible. It therefore yields after each [`SLICE_BYTES`].

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::BufMut as _;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use super::Links;
use super::frame::{self, Control, Frame, FrameError};
use super::handshake::Socket;
use super::outbox::{IDLE_CAPACITY_BYTES, Outbox};
use super::peer_table::PeerEntry;
use crate::live::Peer;

/// Interval between heartbeats.
const TICK: Duration = Duration::from_millis(500);
/// Ticks without input after which the link closes. A pause of this process counts as one tick, so it
/// does not make the peer appear unresponsive.
const MAX_IDLE_TICKS: u32 = 10;
/// Maximum time for which a stopping broker waits until the peer has read its last frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes that the reader or the writer processes before it lets other tasks run.
const SLICE_BYTES: usize = 256 << 10;
/// Free space in the read buffer before each read.
const MIN_READ_BYTES: usize = 32 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("the peer closed the connection")]
    Ended,
    #[error("this broker is stopping, or the peer was removed")]
    Stopped,
    #[error("a newer connection replaces it")]
    Replaced,
    #[error("the connection failed")]
    Io(#[from] io::Error),
    #[error("the peer stopped responding")]
    IdleTimeout,
    #[error("the peer does not keep up with the changes of interest")]
    Overflow,
    #[error("the peer sent a malformed frame")]
    Malformed(#[from] FrameError),
    #[error("the peer sent {0}")]
    Protocol(&'static str),
}

impl CloseReason {
    /// Returns true if a restart or removal of a broker explains the close.
    pub(super) fn is_expected(&self) -> bool {
        matches!(self, Self::Ended | Self::Stopped | Self::Replaced)
    }
}

/// An open link. Dropping it forgets the peer's interest and discards the unsent frames.
pub(super) struct Session<'a> {
    links: &'a Links,
    entry: &'a PeerEntry,
    name: &'a str,
    outbox: Arc<Outbox>,
    idle_ticks: AtomicU32,
}

impl<'a> Session<'a> {
    pub(super) fn open(links: &'a Links, entry: &'a PeerEntry, name: &'a str) -> Self {
        let outbox = Arc::new(Outbox::new(entry.metrics.clone()));
        if links.local.is_arbiter_for(entry.node) {
            outbox.send(&Control::Hello(links.local.hello.clone()));
        }
        entry.metrics.connects.inc();
        links.peers.mark_open(entry, outbox.clone());
        Self { links, entry, name, outbox, idle_ticks: AtomicU32::new(0) }
    }

    /// Exchanges frames until the connection ends.
    pub(super) async fn run(self, socket: Socket) -> CloseReason {
        let hub = &self.links.hub;
        let attachment = hub.attach(self.entry.node, self.outbox.clone());
        self.outbox.send(&Control::InterestComplete);
        let (input, output) = tokio::io::split(socket);
        let mut reading = pin!(self.read(input, hub.peer(self.entry.node)));
        let mut writing = pin!(self.write(output));
        // These branches are polled only after their own wakeups, and not for each message.
        let mut rare = FuturesUnordered::from_iter([
            self.send_heartbeats().boxed(),
            self.send_statuses().boxed(),
            self.entry.stop.cancelled().map(|()| CloseReason::Stopped).boxed(),
        ]);
        let reason = tokio::select! {
            biased;
            Err(reason) = &mut reading => return reason,
            // The writer ends by itself only when the outbox has overflowed.
            result = &mut writing => return result.map_or_else(Into::into, |()| CloseReason::Overflow),
            Some(reason) = rare.next() => reason,
        };
        drop(attachment);
        if matches!(reason, CloseReason::Stopped) {
            // The peer closes its side after the last frame. Closing first could reset the connection,
            // which discards the frames in the kernel's buffers.
            self.outbox.finish();
            let closing = futures_util::future::try_join(reading, writing.err_into());
            let _ = timeout(CLOSE_TIMEOUT, closing).await;
        }
        reason
    }

    async fn send_heartbeats(&self) -> CloseReason {
        let mut memory = self.links.hub.backlog_share();
        loop {
            sleep(TICK).await;
            if self.idle_ticks.fetch_add(1, Ordering::Relaxed) >= MAX_IDLE_TICKS {
                return CloseReason::IdleTimeout;
            }
            self.outbox.tick();
            memory.set(self.outbox.backlog_bytes() as u64);
            let drops = self.entry.take_new_drops();
            self.links.hub.report_link_drops(self.name, drops, "the link to it is full");
            if self.outbox.is_closed() {
                return CloseReason::Overflow;
            }
        }
    }

    async fn send_statuses(&self) -> CloseReason {
        let mut statuses = self.links.status.subscribe();
        loop {
            let status = statuses.borrow_and_update().clone();
            self.outbox.send(&Control::Status(status));
            if statuses.changed().await.is_err() {
                return CloseReason::Stopped;
            }
        }
    }

    /// Writes the outbox until it is closed and empty.
    async fn write(&self, mut output: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut batch = Vec::new();
        let mut slice = TimeSlice::default();
        while self.outbox.take(&mut batch).await {
            let mut unwritten = batch.as_slice();
            while !unwritten.is_empty() {
                let written = output.write(&unwritten[..unwritten.len().min(SLICE_BYTES)]).await?;
                if written == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                unwritten = &unwritten[written..];
                self.outbox.wrote(written);
                slice.spend(written).await;
            }
            output.flush().await?;
        }
        output.shutdown().await
    }

    async fn read(
        &self,
        mut input: impl AsyncRead + Unpin,
        peer: Peer,
    ) -> Result<Infallible, CloseReason> {
        let mut reader = Reader { session: self, peer, applied_interest: 0, saw_heartbeat: false };
        let mut buffer = Vec::with_capacity(IDLE_CAPACITY_BYTES);
        let mut slice = TimeSlice::default();
        loop {
            buffer.reserve(MIN_READ_BYTES);
            let read = input.read_buf(&mut (&mut buffer).limit(SLICE_BYTES)).await?;
            if read == 0 {
                return Err(CloseReason::Ended);
            }
            self.idle_ticks.store(0, Ordering::Relaxed);
            self.entry.metrics.received_bytes.add(read as u64);
            let was_filled = buffer.len() == buffer.capacity();
            let consumed = reader.apply_all(&buffer).await?;
            buffer.drain(..consumed);
            if was_filled {
                buffer.reserve(SLICE_BYTES);
            } else if std::mem::take(&mut reader.saw_heartbeat) && buffer.is_empty() {
                buffer.shrink_to(IDLE_CAPACITY_BYTES);
            }
            slice.spend(read).await;
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.links.peers.mark_closed(self.entry);
        self.outbox.close();
        self.entry.metrics.connected.set(0.0);
    }
}

/// Applies the frames of the peer.
struct Reader<'a> {
    session: &'a Session<'a>,
    peer: Peer,
    applied_interest: u64,
    saw_heartbeat: bool,
}

impl Reader<'_> {
    /// Applies the complete frames at the start of `buffer`, and returns their size.
    async fn apply_all(&mut self, buffer: &[u8]) -> Result<usize, CloseReason> {
        let mut input = buffer;
        loop {
            let batch = self.apply_batch(&mut input);
            let is_congested = self.peer.is_congested();
            // This also wakes the subscribers of the messages before a malformed frame.
            if let Some(pause) = self.peer.flush() {
                pause.wait().await;
            }
            batch?;
            if !is_congested {
                return Ok(buffer.len() - input.len());
            }
        }
    }

    /// Applies frames until `input` has no complete one left, or a subscriber is congested.
    fn apply_batch(&mut self, input: &mut &[u8]) -> Result<(), CloseReason> {
        let confirmed_interest = self.applied_interest;
        let mut names = Vec::new();
        let mut messages = 0;
        while let Some(frame) = frame::decode_next(input)? {
            match frame {
                Frame::Message { message, groups } => {
                    names.clear();
                    if !groups.is_empty() {
                        names.extend(groups.split_terminator(' '));
                    }
                    self.peer.deliver(&message, &names);
                    messages += 1;
                    if self.peer.is_congested() {
                        break;
                    }
                }
                Frame::Control(control) => self.apply(control)?,
                Frame::Unknown => (),
            }
        }
        self.session.entry.metrics.received_messages.add(messages);
        if self.applied_interest > confirmed_interest {
            self.session.outbox.send(&Control::Confirm(self.applied_interest));
        }
        Ok(())
    }

    fn apply(&mut self, control: Control<'_>) -> Result<(), CloseReason> {
        let Session { links, entry, name, outbox, .. } = self.session;
        match control {
            Control::Hello(_) => return Err(CloseReason::Protocol("a second hello")),
            Control::Status(status) => links.peers.set_status(entry, name, status),
            Control::Interest(interest) => {
                let applied = self.peer.set_interest(&interest);
                applied.map_err(|_| CloseReason::Protocol("interest in an invalid pattern"))?;
                self.applied_interest += 1;
            }
            Control::InterestComplete => {
                entry.metrics.connected.set(1.0);
                links.peers.stop_awaiting(entry);
            }
            Control::Confirm(count) => outbox.confirm(count),
            Control::Call(request) => {
                outbox.send(&Control::CallReply(&links.calls.handle(request)));
            }
            Control::GrantQuery { token, subject } => {
                let is_granted = links.hub.has_reply_grant(token, subject);
                outbox.send(&Control::CallReply(&[u8::from(is_granted)]));
            }
            Control::CallReply(reply) => {
                let caller = outbox.next_caller();
                let caller = caller.ok_or(CloseReason::Protocol("a reply without a call"))?;
                // The caller may have stopped waiting.
                let _ = caller.send(reply.to_vec());
            }
            Control::Heartbeat => self.saw_heartbeat = true,
        }
        Ok(())
    }
}

/// Counts the bytes since the last yield.
#[derive(Default)]
struct TimeSlice(usize);

impl TimeSlice {
    async fn spend(&mut self, bytes: usize) {
        self.0 += bytes;
        if self.0 >= SLICE_BYTES {
            self.0 = 0;
            tokio::task::yield_now().await;
        }
    }
}
