//! The sockets that a program holds.

use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use runtime::simulation::{self, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Network;
use super::wire::{self, EndId};

/// The most bytes that one read initializes in a caller's buffer.
const MAX_READ_BYTES: usize = 64 << 10;

/// A listening socket.
pub(crate) struct Listener {
    network: Network,
    address: SocketAddr,
    id: u64,
}

impl Listener {
    pub(super) const fn new(network: Network, address: SocketAddr, id: u64) -> Self {
        Self { network, address, id }
    }
}

impl simulation::Listener for Listener {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<Box<dyn Stream>> {
        let mut state = self.network.0.lock();
        let backlog = state.backlogs.get_mut(&self.address);
        let Some(backlog) = backlog.filter(|backlog| backlog.listener == self.id) else {
            return Poll::Pending;
        };
        let Some(end) = backlog.waiting.pop_front() else {
            backlog.acceptor = Some(cx.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(Box::new(Socket::new(self.network.clone(), end)))
    }

    fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut state = self.network.0.lock();
        if state.backlogs.get(&self.address).is_some_and(|backlog| backlog.listener == self.id) {
            let backlog = state.backlogs.remove(&self.address).expect("it was just found");
            for end in backlog.waiting {
                state.close(end);
            }
        }
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Listener").field(&self.address).finish()
    }
}

/// One end of a connection.
pub(crate) struct Socket {
    network: Network,
    end: EndId,
}

impl Socket {
    pub(super) const fn new(network: Network, end: EndId) -> Self {
        Self { network, end }
    }
}

impl Stream for Socket {
    fn local_addr(&self) -> SocketAddr {
        self.network.0.lock().ends[self.end].address
    }

    fn peer_addr(&self) -> SocketAddr {
        self.network.0.lock().ends[wire::peer(self.end)].address
    }

    fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        let end = &mut self.network.0.lock().ends[self.end];
        if end.is_readable() {
            return Poll::Ready(());
        }
        end.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        let end = &mut self.network.0.lock().ends[self.end];
        if end.is_writable() {
            return Poll::Ready(());
        }
        end.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.network.0.lock().read(self.end, buffer)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.network.0.lock().write(self.end, bytes)
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_read_ready(cx));
        let capacity = buffer.remaining().min(MAX_READ_BYTES);
        let len = self.try_read(buffer.initialize_unfilled_to(capacity))?;
        buffer.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_ready(cx).map(|()| self.try_write(bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_ready(cx));
        let slices: Vec<&[u8]> = slices.iter().map(|slice| &**slice).collect();
        Poll::Ready(self.try_write(&slices.concat()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.0.lock().shut_down(self.end);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.network.0.lock().close(self.end);
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Socket").field(&self.end).finish()
    }
}
