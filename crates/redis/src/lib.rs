//! The Redis protocol (RESP2 and RESP3) and the semantics of its commands, without I/O.
//!
//! A [`Session`] turns the bytes of one connection into a [`Batch`] of pipelined commands. A batch
//! runs against a [`Store`], and yields the replies and the changes. The caller logs the changes as
//! one entry, and sends the replies once that entry is durable.
//!
//! Redis keys are the replica's own records. Database 0 has the keys of the REST API, and database N
//! those that start with the byte 0xFF and `dbN/`. A small collection is one record with a reserved
//! content type. A large collection has a record per element, as [`elements`] describes.
//!
//! The codec is ours because it is a few hundred lines that enforce limits before they allocate. The
//! crate `redis-protocol` has 16,500.
//!
//! The default feature `lua` adds the interpreter for scripts. A program that needs only the codec
//! and the limits, such as a client, turns it off.
//!
//! **Invariant:** a command, a transaction or a script that exceeds a limit changes nothing.

mod access;
mod allowance;
mod arguments;
mod batch;
mod collections;
mod commands;
mod cursors;
mod database;
mod deadline;
pub mod elements;
mod error;
#[cfg(test)]
mod fuzz;
mod glob;
mod inline;
pub mod inspect;
mod key_type;
mod keyspace;
mod kind;
mod murmur;
mod number;
mod pubsub;
mod rdb;
mod reply;
mod request;
mod resources;
mod script;
mod session;
mod shared;
mod slow_log;
mod stream_id;
mod sweep;
#[cfg(test)]
mod test_server;
#[cfg(test)]
mod tests;
mod wait;
mod watch;

pub use access::Access;
pub use batch::{Batch, Flush, Output};
pub use collections::compact::{CollectionType, StoredCollection};
pub use collections::repair::{CollectionRepair, DamagedCollection};
pub use database::{database_of, database_prefix};
pub use error::Error;
pub use keyspace::Store;
pub use kind::Kind;
pub use pubsub::{
    Delivery, EventClass, EventFlags, Interest, Message, MessageKind, PubSub, PubSubCounts,
    PubSubUpdate, Subscription,
};
pub use reply::{Protocol, Reply};
pub use request::Violation;
pub use session::{
    CommandStatistics, ConnectedClient, DatabaseStatistics, Member, Node, Session, SessionSummary,
    Statistics, Topology,
};
pub use shared::Shared;
pub use sweep::Sweep;
pub use wait::{Unblock, Wait};

/// The number of databases.
pub const DATABASES: u8 = 16;
/// Maximum size of a key. In a database other than 0, its prefix counts too.
pub const MAX_KEY_BYTES: usize = 1024;
/// The size of a string, and of an element of a collection, that every store accepts.
pub const MAX_VALUE_BYTES: usize = 4 << 20;
/// Their maximum size in a store whose writes span log entries, if its memory budget allows. It is that
/// of Redis. This item is internal to Quartet.
#[doc(hidden)]
pub const MAX_LARGE_VALUE_BYTES: usize = 512 << 20;
/// Maximum size of a hash, a list, a set or a sorted set that is stored as one value. It limits
/// collections only while the store does not [support elements](Store::supports_elements).
pub const MAX_COLLECTION_BYTES: usize = 1 << 20;
/// The [base limit](allowance) of a request and of a transaction.
const MAX_REQUEST_BYTES: usize = 16 << 20;
/// Maximum size of the changes of a write that cannot span log entries, without element records.
const MAX_WRITE_BYTES: usize = 6 << 20;
/// Like [`MAX_WRITE_BYTES`], with element records. The log accepts 16 MiB in one write.
const MAX_ELEMENT_WRITE_BYTES: usize = 12 << 20;
/// The [base limit](allowance) of one reply.
const MAX_REPLY_BYTES: usize = 32 << 20;
/// The memory of an argument or of an element of a reply, besides its bytes.
const ITEM_BYTES: usize = 32;
