//! The result of a request or an event: the bytes to send, and the next step of the connection.

use std::fmt;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::CloseReason;

/// The bytes that a protocol sends, now or later, and the step that follows them.
#[must_use]
pub struct Reply {
    pub(super) content: Content,
    pub(super) next: Next,
}

pub(super) enum Content {
    Encoded(Encoded),
    Deferred(BoxFuture<'static, Reply>),
    Blocking(BoxFuture<'static, Reply>),
}

/// Bytes that are ready to be sent.
pub(super) enum Encoded {
    Contiguous(Vec<u8>),
    Parts(Vec<Bytes>),
}

impl Encoded {
    /// Returns the parts that other connections may also hold.
    pub(super) fn shared_parts(&self) -> &[Bytes] {
        match self {
            Self::Contiguous(_) => &[],
            Self::Parts(parts) => parts,
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Contiguous(bytes) => bytes.len(),
            Self::Parts(parts) => parts.iter().map(Bytes::len).sum(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Continue,
    StartTls,
    Close(CloseReason),
}

impl Reply {
    pub(super) const fn new(content: Content) -> Self {
        Self { content, next: Next::Continue }
    }

    /// Sends nothing.
    pub fn none() -> Self {
        Self::bytes(Vec::new())
    }

    /// Sends `bytes`.
    pub fn bytes(bytes: impl Into<Vec<u8>>) -> Self {
        Self::new(Content::Encoded(Encoded::Contiguous(bytes.into())))
    }

    /// Sends `parts` one after the other, and does not copy the large ones.
    pub const fn parts(parts: Vec<Bytes>) -> Self {
        Self::new(Content::Encoded(Encoded::Parts(parts)))
    }

    /// Sends the result of `future`. Later requests are handled meanwhile, and their replies wait.
    ///
    /// The future is first polled when all earlier replies are complete and nearly sent, so only one
    /// large result is in memory. Work that must overlap, such as a proposal, starts before it. The
    /// future is dropped if the token is revoked, or a second after the client has closed its side.
    pub fn deferred(future: impl Future<Output = Self> + Send + 'static) -> Self {
        Self::new(Content::Deferred(Box::pin(future)))
    }

    /// Like [`Self::deferred`], but no later request is handled until `future` is complete.
    ///
    /// The future is dropped as soon as the connection starts to close for any reason, including the
    /// drain and the end of the client's input, so that a dead consumer takes no message. The layer must
    /// keep reading to see that end. It therefore closes the connection if the requests behind this one
    /// exceed its [read-ahead](super::Listener::read_ahead_bytes) or the memory budget.
    pub fn blocking(future: impl Future<Output = Self> + Send + 'static) -> Self {
        Self::new(Content::Blocking(Box::pin(future)))
    }

    /// Sends nothing, and closes the connection after the earlier replies.
    pub fn close(reason: CloseReason) -> Self {
        Self::none().then_close(reason)
    }

    /// Closes the connection after this reply. No later reply is sent.
    pub fn then_close(self, reason: CloseReason) -> Self {
        Self { next: Next::Close(reason), ..self }
    }

    /// Performs the TLS handshake after this reply, and then calls
    /// [`Protocol::secured`](super::Protocol::secured).
    ///
    /// The connection is closed instead if the client has sent further plaintext, which an attacker
    /// could have injected, or unless the listener [awaits](super::Client::must_start_tls) a handshake.
    /// The result of a deferred reply cannot start TLS.
    pub fn then_start_tls(self) -> Self {
        Self { next: Next::StartTls, ..self }
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").field("next", &self.next).finish_non_exhaustive()
    }
}
