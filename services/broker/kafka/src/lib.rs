//! The broker's Kafka listeners. The crate `kafka` has the protocol, and this crate connects it to the
//! operations of [`broker_core`].
//!
//! A request takes this path:
//!
//! 1. [`chassis::wire`] owns the socket, and passes each frame to `connection`.
//! 2. `connection` decodes it if `versions` lists it, and applies `sasl` and `throttle`. It reports
//!    any other request to `unserved`.
//! 3. `requests` dispatches it to the module of its API, which calls the core and builds the response.
//! 4. `trace` records its spans, with the errors that `results` finds in the response.
//!
//! A client sends the requests for a partition or a group to its leader, which `routing` finds. If the
//! leader lacks the listener that the client uses, another broker takes its place and forwards them.
//!
//! This crate is internal to Quartet, so any release may change its items.

mod auth;
mod batch_sizes;
mod client;
mod config;
mod connection;
mod errors;
mod features;
mod last_commit;
mod leader_epoch;
mod names;
mod operations;
mod producer_ids;
mod read_ahead;
mod rebalances;
mod requests;
mod results;
mod routing;
mod sasl;
mod server;
mod stall;
mod throttle;
mod trace;
mod unserved;
mod versions;

use std::sync::Arc;

use broker_core::Broker;
use broker_core::cluster::KafkaAddresses;
use broker_core::config::Settings;
use chassis::{Context, StartError, wire};
use runtime::Spawn as _;

use connection::Connection;
use server::Server;

pub use config::KafkaSettings;

/// Advertises this broker's addresses to the cluster, and serves each listener that has an address.
pub fn start(
    context: &Context<Settings>,
    settings: &KafkaSettings,
    broker: &Arc<Broker>,
) -> Result<(), StartError> {
    let mut listeners = settings.all_listeners();
    listeners.retain(|listener| !listener.listen.is_empty());

    let mut advertised = KafkaAddresses::default();
    for listener in &listeners {
        let bound = context.listeners().addresses(listener.key);
        let address = config::advertised_address(listener, &bound, &context.config.base.advertise);
        if let Some(mut address) = address.map_err(StartError::new)? {
            if listener.advertise.trim().is_empty() {
                address.host = context.config.base.verifiable_host(&address.host, address.port);
            }
            advertised.insert(listener.name.clone(), address);
        }
    }
    // A broker without a listener does this too, to withdraw the address of an earlier run.
    let advertise = broker.cluster.advertise_kafka(advertised);
    context.tasks.spawn_until("advertise_kafka_address", context.stop.clone(), advertise);
    if listeners.is_empty() {
        return Ok(());
    }

    let server = Arc::new(Server::new(context, settings, broker));
    context.before_drain(Box::pin(Arc::clone(&server).redirect_clients()));
    for listener in listeners {
        let server = Arc::clone(&server);
        let name: Option<Arc<str>> = listener.name.map(Arc::from);
        let open = move |accepted: &mut wire::Client| {
            Connection::new(Arc::clone(&server), name.clone(), accepted)
        };
        wire::Listener::new(listener.key, open).serve(context);
    }
    Ok(())
}
