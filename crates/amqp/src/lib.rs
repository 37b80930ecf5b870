//! The server side of AMQP 0-9-1, <https://www.rabbitmq.com/amqp-0-9-1-reference>, without I/O.
//!
//! - [`frame`]: the protocol header and the four kinds of frames.
//! - [`method`]: each method as a struct with named fields.
//! - [`Properties`]: the metadata of a message.
//! - [`FieldTable`], [`Value`]: headers and arguments, with RabbitMQ's type tags.
//! - [`Exception`], [`ReplyCode`]: the errors that close a channel or a connection.
//! - [`session`]: the state of a connection and its channels.
//!
//! The crate does not use `amq-protocol`. Its release 10.9 always depends on its TCP and URI crates,
//! and copies every body.
//!
//! **Invariant:** the decoder checks every length against the bytes that were received, and allocates
//! only for names. Tables, properties and bodies are slices of their frame.

mod envelope;
mod exception;
pub mod frame;
#[cfg(test)]
mod fuzz;
pub mod method;
mod properties;
pub mod session;
mod short_string;
mod table;
mod wire;

pub use exception::{Exception, MethodId, ReplyCode};
pub use frame::{ContentHeader, Frame, Payload};
pub use method::Method;
pub use properties::Properties;
pub use short_string::ShortString;
pub use table::{FieldArray, FieldTable, MAX_NESTING, Value};
pub use wire::Output;
