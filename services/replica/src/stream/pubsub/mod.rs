//! The links of the [message bus](crate::pubsub): one bidirectional HTTP exchange per node.
//!
//! A node links to the member from which it gets its log, for as long as that replication stream
//! lasts. The link is a connection of its own, so a burst of messages delays no log entry.

pub(crate) mod follow;
pub(crate) mod serve;

/// Path of a link on the peer listener. Release 0.2.0 responds with 404.
pub(crate) const PUBSUB_PATH: &str = "/peer/v1/pubsub";
