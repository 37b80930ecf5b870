//! Startup: starts the core, and connects each protocol to it.

use std::sync::Arc;

use chassis::archive_status::ArchiveMonitor;
use chassis::{Context, Service, StartError};
use futures_util::FutureExt as _;
use utoipa::openapi::OpenApi;

use crate::config_facade::Config;
use crate::settings::Settings;

/// Opens the data directory, starts the replicas that the catalog places here, and returns the service.
pub fn start(context: Context<Config>) -> impl Future<Output = Result<Service, StartError>> {
    // As a public `async fn`, this would be compiled again by each caller.
    async { start_service(context.into_settings()?).await }.boxed()
}

pub(crate) async fn start_service(context: Context<Settings>) -> Result<Service, StartError> {
    let settings = Arc::clone(&context.config);
    let context = context.with_config(Arc::new(settings.core()));

    // This comes first, because requests are rejected in these formats during startup.
    broker_sqs::register_error_format(&context.faces);
    context.faces.set([broker_streams::ERROR_FORMAT, broker_http::MANAGEMENT_ERROR_FORMAT]);
    context.bounds.set(broker_admin::LIMIT_OVERRIDES);
    context.check_options(&["/v1/", "/streams/"]);
    let connections = context.listeners().connections();
    connections.name_protocols(|request| {
        broker_sqs::protocol_of(request).or_else(|| broker_streams::protocol_of(request))
    });

    let broker_core::Started { broker, failed } = broker_core::start(&context).await?;

    broker_kafka::start(&context, &settings.kafka, &broker)?;
    broker_amqp::start(&context, &settings.amqp, &broker);
    broker_nats::start(&context, &settings.nats, &broker)?;
    let archive_monitor = ArchiveMonitor::start(&context, &context.config.base.data_dir);
    let other_apis = vec![
        broker_admin::router(archive_monitor),
        broker_sqs::router(&settings.broker.sqs, &context.metrics),
        broker_streams::router(&broker, &settings.broker.streams, &context.metrics),
    ];
    let (public, fast_path) = broker_http::public(broker, other_apis);
    let public = public.merge(chassis::connections::router(connections));
    Ok(Service { peer: None, front: Some(fast_path), public, openapi: openapi(), failed })
}

/// Builds the OpenAPI document of all HTTP APIs.
fn openapi() -> OpenApi {
    let mut document = broker_http::openapi();
    document.merge(broker_sqs::openapi());
    document.merge(broker_streams::openapi());
    document.merge(broker_admin::openapi());
    document.merge(chassis::connections::openapi());
    document
}
