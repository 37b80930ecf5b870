//! The connection layer of every protocol but HTTP.
//!
//! A protocol implements [`Protocol`] and registers a [`Listener`]. It never touches a socket. The
//! acceptor in `listen` applies the connection limits and the socket options, and this layer does
//! the rest.
//!
//! | Part | Place | Owns |
//! | --- | --- | --- |
//! | Connection | this module | buffers, memory budget, timeouts, revocation, order of replies, drain, close |
//! | Codec and session | the protocol's crate, called from [`Protocol::decode`] | frames, messages, state machine; no I/O |
//! | Adapter | the service, called from [`Protocol::handle`] | calls to the service's operations, error mapping |
//!
//! # Example
//!
//! ```
//! use chassis::wire::{self, CloseReason, Frame, Input, Protocol, Reply};
//! use chassis::{Caller, Context, ServiceSettings};
//!
//! /// Returns each frame to its sender. A frame starts with its length, in one byte.
//! struct Echo {
//!     caller: Caller,
//! }
//!
//! impl Protocol for Echo {
//!     type Request = Frame;
//!
//!     fn caller(&self) -> Option<&Caller> {
//!         Some(&self.caller)
//!     }
//!
//!     fn decode(&mut self, input: &mut Input) -> Result<Option<Frame>, CloseReason> {
//!         let Some([len]) = input.peek::<1>() else { return Ok(None) };
//!         Ok(input.take_frame(1, len.into()))
//!     }
//!
//!     async fn handle(&mut self, frame: Frame) -> Reply {
//!         Reply::bytes(frame.bytes)
//!     }
//! }
//!
//! /// The settings declare the listener with `chassis::config::Listener::raw("echo.listen", ..)`.
//! fn serve(context: &Context<impl ServiceSettings>) {
//!     wire::Listener::new("echo.listen", |_client| Echo { caller: Caller::default() }).serve(context);
//! }
//! ```
//!
//! # The life of a connection
//!
//! 1. The layer performs the TLS handshake, creates the protocol's value, and sends its
//!    [greeting](Protocol::greeting).
//! 2. It [decodes](Protocol::decode) and [handles](Protocol::handle) the requests that have arrived, one
//!    at a time. Then it writes their replies together, and waits for more input, for the socket, or for
//!    an [event](Protocol::next_event).
//! 3. When either side ends the connection, it reports the [`CloseReason`], finishes the deferred replies,
//!    and calls [`Protocol::close`]. It sends the last bytes, and discards input for up to a second,
//!    because closing a socket with unread data would reset it and lose those bytes.
//!
//! All of it runs in one task. The layer adds no task, timer or allocation to a request, except for its
//! input and the box of a deferred reply. An idle connection holds no buffer.
//!
//! # What a protocol needs
//!
//! | Need | Use |
//! | --- | --- |
//! | Pipelined requests that overlap | [`Reply::deferred`] |
//! | A request that blocks the connection | [`Reply::blocking`] |
//! | The server speaks first | [`Protocol::greeting`] |
//! | TLS starts after some plaintext | [`Listener::start_tls_on_request`], [`Reply::then_start_tls`] |
//! | Heartbeats, and deliveries that can wait for the client | [`Protocol::next_event`], [`Protocol::idle_timeout`] |
//! | Messages whose publisher must not wait | [`Client::pusher`] |
//! | Many small messages, without an allocation or a wakeup for each | [`Pusher::lock`] |
//! | The client's name and its consumers in the dashboard | [`Client::listing`] |
//! | Rate limits | [`Protocol::pause`] |
//!
//! # Guarantees
//!
//! - **Order.** Replies are sent in the order of their requests. Events and pushed messages do not wait
//!   for deferred replies, but never split a reply.
//! - **Backpressure.** No request is handled while too many [bytes](Listener::max_output_bytes) or
//!   [replies](Listener::max_deferred_replies) wait. The layer then [reads
//!   ahead](Listener::read_ahead_bytes) by a bounded amount.
//! - **Memory.** Input, output, pushed messages and [`Protocol::retained_bytes`] are charged to the
//!   [budget](crate::budget). A client that has not logged in gets 32 KiB in each direction.
//! - **Timeouts.** The [transfer timeout](Listener::transfer_timeout) limits the login, the arrival of
//!   a [frame](Input::take_frame), and the sending of a deferred reply. For all other input and output,
//!   it limits a pause.
//! - **Revocation.** No request starts after the token of [`Protocol::caller`] has been revoked, and no
//!   deferred reply that completes after that is sent.
//! - **Drain.** No request starts after the drain has started. Those that have started get their
//!   replies, except for a blocking one. A deferred reply that waits for long must therefore end on
//!   [`Context::draining`](crate::Context::draining).
//! - **TLS.** No byte that has arrived before a TLS handshake is decoded after it.
//!
//! The protocol must bound the size of a request, check permissions, and record its own spans and metrics.
//! Add its description to the suite in `crates/e2e/tests/e2e/listeners`, which checks these guarantees.

mod client;
mod close;
mod connection;
mod deadline;
mod input;
mod listener;
mod output;
mod protocol;
mod push;
mod push_chunks;
mod reader;
mod reply;
mod reply_queue;
mod send_buffer;
mod signals;
mod socket;
mod writer;

pub use self::client::Client;
pub use crate::connection_log::CloseReason;
pub use input::{Frame, Input};
pub use listener::{Listener, MemoryPolicy};
pub use protocol::Protocol;
pub use push::{PushBuffer, Pusher};
pub use reply::Reply;
