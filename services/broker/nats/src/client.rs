//! The facts and the output of one connection, which outlast its logins.

use std::fmt::Display;
use std::sync::Arc;

use chassis::connections::Listing;
use chassis::wire;
use nats::{Info, ServerError};

use crate::outbox::Outbox;
use crate::server::Server;
use crate::trace::{self, Endpoints};

/// The client of one connection.
pub(crate) struct Client {
    pub(crate) server: Arc<Server>,
    pub(crate) endpoints: Endpoints,
    pub(crate) listing: Listing,
    pub(crate) outbox: Arc<Outbox>,
    id: u64,
}

impl Client {
    pub(crate) fn new(server: Arc<Server>, accepted: &mut wire::Client) -> Self {
        let max_pending_bytes = server.broker.live.settings().max_pending_bytes;
        let pusher = accepted.pusher(max_pending_bytes);
        Self {
            endpoints: Endpoints { client: accepted.address, server: accepted.local_address },
            listing: accepted.listing.clone(),
            outbox: Arc::new(Outbox::new(pusher, server.metrics.delivered.clone())),
            id: server.next_client_id(),
            server,
        }
    }

    pub(crate) fn info(&self) -> Info {
        let mut info = self.server.info();
        info.client_id = self.id;
        info.client_ip = Some(self.endpoints.client.ip().to_canonical());
        info
    }

    /// Reports an error, and sends it to the client. The connection stays open.
    pub(crate) fn reject(&self, error: &ServerError, cause: impl Display) {
        self.report(error, cause);
        self.outbox.send(&error.encode());
    }

    /// Counts an error. It also logs and traces a sample, because a client can cause millions per second.
    pub(crate) fn report(&self, error: &ServerError, cause: impl Display) {
        self.server.metrics.count_error(error);
        if self.server.claim_report(error) {
            let peer = self.endpoints.client;
            let cause = cause.to_string();
            tracing::info!(%peer, error = error.to_string(), cause, "rejected a NATS operation");
            trace::failure(self.endpoints, error);
        }
    }
}
