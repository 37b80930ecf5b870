//! The broker's AMQP 0-9-1 listener. The crate `amqp` has the protocol, and this crate connects it to
//! the operations of [`broker_core`].
//!
//! A frame takes this path:
//!
//! 1. [`chassis::wire`] owns the socket, and passes each frame to `connection`.
//! 2. `connection` applies `throttle`, and gives the frame to its [`amqp::session::Session`], which
//!    yields a login or a command of a channel.
//! 3. `channel` executes the commands of one channel in their order: it publishes, delivers and
//!    settles, and calls `topology` for queues, exchanges and bindings. `auth` authorizes each one.
//!
//! A connection is one task. `channel_set` polls only the channels that have been woken, so a channel
//! that waits for a leader does not delay the others.
//!
//! This crate is internal to Quartet, so any release may change its items.

mod assembly;
mod auth;
mod body_limit;
mod channel;
mod channel_set;
mod client;
mod config;
mod connection;
mod errors;
mod metrics;
mod server;
mod stall;
mod throttle;
mod topology;
mod trace;
mod transaction_memory;

use std::sync::Arc;

use broker_core::Broker;
use broker_core::config::Settings;
use chassis::{Context, wire};

use connection::Connection;
use server::Server;

pub use config::AmqpSettings;

/// The input that is read at once, so that the messages of a pipeline share their log entries.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// Serves the listener if it has an address.
pub fn start(context: &Context<Settings>, settings: &AmqpSettings, broker: &Arc<Broker>) {
    if settings.listen.is_empty() {
        return;
    }
    let server = Arc::new(Server::new(context, settings, broker));
    let open = move |accepted: &mut wire::Client| Connection::new(Arc::clone(&server), accepted);
    wire::Listener::new(config::LISTENER, open)
        .read_ahead_bytes(READ_AHEAD_BYTES)
        // A connection defers a reply only to stop reading.
        .max_deferred_replies(1)
        .serve(context);
}
