//! The process's file descriptor budget, which keeps connections from starving storage.
//!
//! The kernel always allocates the lowest free descriptor. A connection may only have a descriptor
//! below the ceiling of its [`Priority`], so the highest numbers stay free for files. Unlike a
//! counter, this accounts for every open descriptor, including WAL segments and idle connections
//! in the pools of libraries.
//!
//! There are no ceilings until the process calls [`set_limit`].

use std::io;
use std::os::fd::{AsFd as _, AsRawFd};
use std::sync::OnceLock;
use std::time::Duration;

use runtime::net::{self, lookup_host};
use tokio::net::TcpStream;

/// The largest distance between two ceilings. Under a low limit, it is 1/16 of the limit.
const MAX_STEP: usize = 512;
/// Poll interval while waiting for a descriptor.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

static LIMIT: OnceLock<usize> = OnceLock::new();

/// Sets the process's limit of open files. Only the first call has an effect.
pub fn set_limit(open_files: usize) {
    let _ = LIMIT.set(open_files);
}

/// Returns the process's limit of open files, or `usize::MAX` if none was set.
#[must_use]
pub fn limit() -> usize {
    LIMIT.get().copied().unwrap_or(usize::MAX)
}

/// Returns the number of accepted connections that leaves descriptors for every [`Priority`].
#[must_use]
pub fn max_accepted() -> usize {
    steps_below_limit(8)
}

fn steps_below_limit(steps: usize) -> usize {
    limit() - steps * (limit() / 16).min(MAX_STEP)
}

/// The kinds of connections, in the order in which they run out of descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Priority {
    /// To an address that a user chose: webhooks and health checks.
    External,
    /// From a client.
    Client,
    /// To another service or node, such as for a forwarded request.
    Service,
    /// From a peer, or a replication stream to one.
    Peer,
}

impl Priority {
    /// Returns true if a connection of this priority may keep `descriptor`.
    #[must_use]
    pub fn allows(self, descriptor: &impl AsRawFd) -> bool {
        let ceiling = steps_below_limit(match self {
            Self::External => 5,
            Self::Client => 4,
            Self::Service => 3,
            Self::Peer => 2,
        });
        usize::try_from(descriptor.as_raw_fd()).is_ok_and(|number| number < ceiling)
    }

    /// Waits until a descriptor is free. Nothing is reserved, so open the socket before the next
    /// suspension point.
    pub async fn available(self) {
        let lowest_free = || io::stderr().as_fd().try_clone_to_owned();
        while LIMIT.get().is_some() && !lowest_free().is_ok_and(|free| self.allows(&free)) {
            Box::pin(tokio::time::sleep(POLL_INTERVAL)).await;
        }
    }

    /// Starts `connecting`, which opens a socket on its first poll, once a descriptor is free.
    pub async fn admit<F: Future>(self, connecting: F) -> F::Output {
        self.available().await;
        connecting.await
    }

    /// Resolves `HOST:PORT`, waits for a descriptor and connects. The caller sets the timeout.
    ///
    /// # Errors
    ///
    /// Fails like [`TcpStream::connect`].
    pub async fn connect(self, authority: &str) -> io::Result<TcpStream> {
        match self.connect_socket(authority).await? {
            net::TcpStream::System(stream) => Ok(stream),
            net::TcpStream::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Like [`connect`](Self::connect), but also works in a simulation. It tries the addresses in order,
    /// and returns the error of the last one.
    pub(crate) async fn connect_socket(self, authority: &str) -> io::Result<net::TcpStream> {
        let mut last_error = None;
        for address in lookup_host(authority).await? {
            match self.admit(net::TcpStream::connect(address)).await {
                Ok(stream) => return Ok(stream),
                Err(error) => last_error = Some(error),
            }
        }
        let no_address = || io::Error::new(io::ErrorKind::InvalidInput, "the host has no address");
        Err(last_error.unwrap_or_else(no_address))
    }
}
