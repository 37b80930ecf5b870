//! Exchanges and bindings, which route a published message to queues and topics.
//!
//! The [`RoutingTable`] is part of the [catalog](crate::catalog). An exchange stores no messages: the
//! broker that accepts a publish computes its [destinations](RoutingTable::route), and stores one
//! copy in each.
//!
//! | Type | A binding matches if |
//! | --- | --- |
//! | `direct` | its key equals the routing key |
//! | `fanout` | always |
//! | `topic` | its pattern matches the words of the routing key; `*` is one word, `#` is any number |
//! | `headers` | all or any of its arguments equal the headers of the message |
//! | `x-jms-topic` | its JMS selector is true for the headers of the message |
//! | `x-delayed-message` | it would in an exchange of the type in the argument `x-delayed-type` |
//!
//! **Invariant:** both ends of a binding exist. The entry that deletes a queue, topic or exchange
//! also removes its bindings.
//!
//! **Invariant:** the cost of routing does not depend on the number of bindings that share no prefix
//! with the message's key or headers, apart from the logarithm of a map lookup. The exception is an
//! `x-jms-topic` exchange on the message's way, which evaluates each of its selectors.

mod binding;
mod command;
mod exchange;
mod index;
mod jms_sessions;
mod route;
mod selector;
mod table;
mod trie;
mod value;
#[doc(hidden)]
pub mod virtual_host;

pub use binding::{Binding, Destination, MAX_ROUTING_KEY_BYTES};
pub use command::{Deletion, Forward, RoutingCommand, RoutingError};
pub use exchange::{BUILT_IN_EXCHANGES, Exchange, ExchangeSpec, ExchangeType};
pub use route::Routed;
pub use table::{MAX_BINDINGS, MAX_EXCHANGES, MAX_ROUTING_BYTES, RoutingTable};
pub use value::{Arguments, ArgumentsError, Float, Value};
pub use value::{MAX_ARGUMENT_BYTES, MAX_ARGUMENT_DEPTH};

pub(crate) use command::TAG;

/// The entry and snapshot version that introduced exchanges, queue options and consumers.
pub const VERSION: u8 = 12;
/// The entry and snapshot version that introduced `x-jms-topic` and `x-delayed-message`.
///
/// This item is internal to Quartet.
#[doc(hidden)]
pub const PLUGIN_VERSION: u8 = 14;
