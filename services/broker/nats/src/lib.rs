//! The broker's NATS listener. The crate `nats` has the protocol, and this crate connects it to the
//! live subjects of [`broker_core::live`].
//!
//! A message takes this path:
//!
//! 1. [`chassis::wire`] owns the socket, and passes its whole read buffer to `connection`.
//! 2. `connection::batch` parses the operations in place, and gives each message to the publisher of
//!    the client's `session`.
//! 3. The core calls the sink of each matching subscription. In `outbox`, that sink encodes the message
//!    into the output of the subscriber's connection.
//! 4. At the end of the batch, the publisher wakes each connection that it has written to.
//!
//! No step allocates, reads the clock, updates a metric or wakes a task for a single message.
//!
//! This crate is internal to Quartet, so any release may change its items.

mod client;
mod config;
mod connection;
mod isolation;
mod metrics;
mod outbox;
mod server;
mod server_list;
mod session;
mod subscriptions;
mod throttle;
mod trace;

use std::sync::Arc;
use std::time::Duration;

use broker_core::Broker;
use broker_core::config::Settings;
use chassis::{Context, StartError, wire};

use connection::{BATCH_BYTES, Connection};
use server::Server;

pub use config::NatsSettings;

/// The time that a subscriber has to read its backlog when the broker shuts down.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Advertises this broker's address to the others, and serves the listener, if it has an address.
pub fn start(
    context: &Context<Settings>,
    settings: &NatsSettings,
    broker: &Arc<Broker>,
) -> Result<(), StartError> {
    let bound = context.listeners().addresses(config::LISTENER);
    let advertised = settings.advertised_address(&bound, &context.client_url());
    let Some(mut address) = advertised.map_err(StartError::new)? else { return Ok(()) };
    if settings.advertise.trim().is_empty() {
        address.host = context.config.base.verifiable_host(&address.host, address.port);
    }
    broker.live_links.advertise(address.to_string());

    let server = Arc::new(Server::new(context, settings, broker, address));
    let rejecting = Arc::clone(&server);
    let open = move |accepted: &mut wire::Client| Connection::new(Arc::clone(&server), accepted);
    let mut listener = wire::Listener::new(config::LISTENER, open)
        .read_ahead_bytes(BATCH_BYTES)
        // The outbox limits the output. A client's operations do not wait until it has read.
        .max_output_bytes(usize::MAX)
        // A connection defers a reply only to stop reading.
        .max_deferred_replies(1)
        .drain_timeout(DRAIN_TIMEOUT)
        .on_rejection(move || rejecting.rejection());
    if !settings.tls_handshake_first {
        listener = listener.start_tls_on_request();
    }
    listener.serve(context);
    Ok(())
}
