//! The facts about a new connection that a protocol receives.

use std::net::SocketAddr;
use std::sync::Arc;

use super::push::{PushQueue, Pusher};
use crate::budget::Budget;
use crate::connection_table::Listing;

/// The client of a new connection.
#[derive(Debug)]
#[non_exhaustive]
pub struct Client {
    /// The client's address. Behind a load balancer, it comes from the PROXY protocol header.
    pub address: SocketAddr,
    /// The address that the client has connected to. It is specific even on a wildcard listener.
    pub local_address: SocketAddr,
    /// The common name of the client's verified certificate.
    pub common_name: Option<Arc<str>>,
    /// The listener has TLS, and the protocol has yet to [start](super::Reply::then_start_tls) it.
    pub must_start_tls: bool,
    /// The connection's entry in the node's list, to which the protocol adds the client's name and
    /// the resources that it consumes.
    pub listing: Listing,
    pub(super) budget: Budget,
    pub(super) pushes: Option<PushQueue>,
}

impl Client {
    /// Returns a handle with which other tasks send messages to this client. The connection is closed
    /// if more than `max_bytes` of them wait. Only the first call sets that limit.
    pub fn pusher(&mut self, max_bytes: usize) -> Pusher {
        let queue =
            self.pushes.get_or_insert_with(|| PushQueue::new(max_bytes, self.budget.charge()));
        queue.pusher()
    }
}
