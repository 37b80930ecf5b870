//! The trait that a protocol implements.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use super::{CloseReason, Input, Reply};
use crate::auth::Caller;
use crate::rate_limit::Pause;

/// The state of one connection of a protocol. The [module](super) describes the contract.
///
/// The layer calls the methods one at a time. It drops the value after [`Self::close`], or without that
/// call if the drain times out.
pub trait Protocol: Send + 'static {
    /// One request, or a batch of requests that are executed together.
    type Request: Send;

    /// Returns the identity of the client, or `None` until it has logged in. A node without
    /// authentication returns [`Caller::default`] from the start.
    fn caller(&self) -> Option<&Caller>;

    /// Removes the next request from `input`. Returns `None` if it needs more bytes.
    ///
    /// # Errors
    ///
    /// The reason to close the connection. Earlier requests still get their replies, and
    /// [`Self::close`] can add an error message.
    fn decode(&mut self, input: &mut Input) -> Result<Option<Self::Request>, CloseReason>;

    /// Executes or starts a request.
    ///
    /// The future is not cancelled, and earlier replies keep running and being sent while it waits. But
    /// the layer notices no input, event, revocation or drain meanwhile, so a long wait belongs in a
    /// [deferred](Reply::deferred) or [blocking](Reply::blocking) reply.
    fn handle(&mut self, request: Self::Request) -> impl Future<Output = Reply> + Send;

    /// Returns the bytes that the server sends before it reads.
    fn greeting(&mut self) -> Reply {
        Reply::none()
    }

    /// Waits for something to send that no request has asked for, such as a heartbeat or a delivery.
    ///
    /// It is polled only while the output has capacity, so a slow client slows its source down. The
    /// future is dropped whenever something else happens first, so it must be cancel-safe: keep the
    /// channel or interval in `self`, and do not wait again after it has yielded a value.
    fn next_event(&mut self) -> impl Future<Output = Reply> + Send {
        pending()
    }

    /// Returns the pause that the client's rate limit requires. Until it ends, the layer sends replies,
    /// but neither reads nor handles a request. It is called after each call of [`Self::decode`].
    fn pause(&mut self) -> Option<Pause> {
        None
    }

    /// Returns the time for which the client may send nothing while it is owed no reply. `None` has no
    /// limit, and leaves the detection of a vanished client to TCP keepalive.
    fn idle_timeout(&self) -> Option<Duration> {
        None
    }

    /// Returns true if [`Self::decode`] has consumed only a part of a request.
    fn is_receiving(&self) -> bool {
        false
    }

    /// Returns the memory that the session holds for the client, such as a transaction's commands.
    fn retained_bytes(&self) -> usize {
        0
    }

    /// Reports that the handshake of [`Reply::then_start_tls`] has succeeded, with the common name of
    /// the client's verified certificate. The session must forget what it has learned from plaintext.
    fn secured(&mut self, common_name: Option<Arc<str>>) {
        let _ = common_name;
    }

    /// Waits for the work that will still push a message to the client, when the drain has stopped the
    /// requests.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    fn drain(&mut self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Finishes the session's work, and returns the last bytes for the client, which may be gone.
    /// The future must complete soon, and its reply must not be deferred.
    fn close(&mut self, reason: CloseReason) -> impl Future<Output = Reply> + Send {
        let _ = reason;
        ready(Reply::none())
    }
}
