//! The broker's Kafka listener. The crate `kafka` has the protocol, and this crate connects it to the
//! operations of [`broker_core`].
//!
//! A client sends the requests for a partition or a group to its leader. If the leader has no Kafka
//! listener, another broker takes its place and forwards them.
//!
//! This crate is internal to the broker. Its items are not a public interface, and any release may
//! change them.

mod admin;
mod auth;
mod client;
mod config;
mod configs;
mod connection;
mod errors;
mod fetch;
mod groups;
mod metadata;
mod produce;
mod producer_ids;
mod read_ahead;
mod sequences;
mod server;
mod throttle;

use std::sync::Arc;
use std::time::Duration;

use broker_core::Broker;
use broker_core::config::Settings;
use chassis::{Context, StartError};
use telemetry::metrics::SECONDS;

use client::Client;
use producer_ids::ProducerIds;
use server::Server;

pub use config::KafkaSettings;

/// Advertises this broker's address to the cluster, and serves the listener if it has an address.
pub fn start(
    context: &Context<Settings>,
    settings: &KafkaSettings,
    broker: &Arc<Broker>,
) -> Result<(), StartError> {
    let addresses = context.listeners().addresses(KafkaSettings::LISTENER);
    let bound = KafkaSettings::advertised_listener(&addresses);
    let address = bound.map(|bound| settings.advertised(bound, &context.config.base.advertise));
    let advertise = broker.cluster.advertise_kafka(address.transpose().map_err(StartError::new)?);
    context.tasks.spawn(context.stop.clone().run_until_cancelled_owned(advertise));
    if !settings.listen.is_empty() {
        serve(context, settings, broker);
    }
    Ok(())
}

fn serve(context: &Context<Settings>, settings: &KafkaSettings, broker: &Arc<Broker>) {
    let config = &context.config;
    let metrics = &context.metrics;
    let server = Arc::new(Server {
        broker: broker.clone(),
        settings: settings.clone(),
        cluster_id: format!("quartet-{:x}", config.cluster.members.id()),
        started_ms: broker.node.now_ms(),
        producer_ids: ProducerIds::new(),
        tokens: context.token_verifier(),
        rate_limits: context.rate_limits().clone(),
        budget: context.budget().clone(),
        transfer_timeout: Duration::from_secs(config.base.limits.body_timeout_seconds),
        connections: metrics.gauge("kafka_server_connections", "Open connections of Kafka clients"),
        durations: metrics.histograms(
            "kafka_server_request_duration_seconds",
            "Duration of Kafka requests, including the waits of fetches and rebalances",
            &["api"],
            SECONDS,
        ),
        errors: metrics.counters(
            "kafka_server_errors",
            "Rejected batches, failed fetches and logins, and invalid requests, by Kafka's error code",
            &["error"],
        ),
    });
    // The listeners belong to the context, which the broker's tasks keep alive.
    let (weak, stop) = (Arc::downgrade(&server), context.stop.clone());
    context.tasks.spawn(async move {
        stop.cancelled().await;
        drop(server)
    });
    context.listeners().serve_raw_connections(KafkaSettings::LISTENER, move |accepted| {
        let server = weak.upgrade();
        Box::pin(async move {
            if let Some(server) = server {
                connection::serve(server, accepted).await;
            }
        })
    });
}
