//! The list of a node's client connections, and of the consumers on them.
//!
//! The acceptor lists every connection except those of peers, so a new protocol appears without any
//! code. The connection layers add the user. A protocol can add the rest through its [`Listing`]:
//!
//! | Fact | Protocol on [`wire`](crate::wire) | HTTP API |
//! | --- | --- | --- |
//! | Protocol | the first word of the listener's setting | the same, or [`Connections::name_protocols`] |
//! | Client name | [`Listing::set_name`] | the `User-Agent` |
//! | Consumed resource | [`Listing::poll`], [`Listing::stream`] | the extractor [`HttpConsumer`] |
//!
//! A service serves the lists with [`router`], [`RULES`] and [`openapi`].
//!
//! **Invariant:** only accepting, closing and listing take a lock that connections share. A request of a
//! known consumer locks only its own connection's entry, and allocates nothing.
//!
//! **Invariant:** the memory is bounded. Names are truncated, and consumers beyond the limits of a
//! connection or of the node are served but not listed.

mod http_consumer;
mod lists;
mod routes;

pub use crate::connection_table::consumers::{Consumption, Resource};
pub use crate::connection_table::listing::{Connections, Listing, ProtocolNamer};
pub use http_consumer::HttpConsumer;
pub(crate) use http_consumer::identify;
pub use lists::{ConnectionQuery, ConsumerQuery};
pub use routes::{RULES, openapi, router};
