//! The server side of core NATS, <https://docs.nats.io/reference/reference-protocols/nats-protocol>,
//! without I/O.
//!
//! - [`Parser`], [`Operation`]: the operations that a client sends.
//! - [`ConnectOptions`], [`Info`]: the JSON documents of the handshake.
//! - [`MessageEncoder`]: `MSG` and `HMSG`.
//! - [`ServerError`]: `-ERR`, with the texts of nats-server, which clients parse.
//! - [`KeepAlive`]: the detection of a stale connection.
//!
//! The crate treats subjects as bytes. `messaging::live` has their grammar. It uses no library, because
//! the parsers of the NATS clients are private and read the other direction.
//!
//! **Invariant:** the parser allocates nothing. It rejects an oversized control line or message before
//! the rest of it has arrived.

mod connect;
mod error;
#[cfg(test)]
mod fuzz;
mod info;
mod jetstream;
mod keep_alive;
mod message;
mod operation;
mod parser;

pub use connect::ConnectOptions;
pub use error::ServerError;
pub use info::Info;
pub use jetstream::is_jetstream_api;
pub use keep_alive::{KeepAlive, Probe};
pub use message::MessageEncoder;
pub use operation::{Message, Operation, Subscribe, Unsubscribe};
pub use parser::{MAX_CONTROL_LINE_BYTES, Parsed, Parser};

/// The server's keep-alive probe.
pub const PING: &[u8] = b"PING\r\n";
/// The reply to a client's `PING`.
pub const PONG: &[u8] = b"PONG\r\n";
/// The acknowledgement of an operation in verbose mode.
pub const OK: &[u8] = b"+OK\r\n";
