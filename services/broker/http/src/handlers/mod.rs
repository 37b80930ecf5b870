//! The HTTP layer. A handler parses its request, calls a feature of [`Broker`] and encodes the
//! result.

mod authz;
mod closed_schemas;
mod incoming;
mod lists;
mod outgoing;
mod params;
mod position;
mod settings;
mod topic_request;

mod captures;
mod cloudevents;
mod consume;
mod consumer_groups;
mod consumers;
mod exchanges;
mod extract;
mod live;
mod management;
mod messages;
mod node_header;
mod patch;
mod peek;
mod plan;
mod purge;
mod queue_options;
mod queue_request;
mod queues;
mod redrives;
mod request_reply;
mod sse_cursor;
mod storage_limits;
mod subjects;
mod subscription_view;
mod subscriptions;
mod topics;
mod transactions;
mod webhooks;

use std::sync::Arc;

use api::broker::{
    PULL, QUEUE_ACK, QUEUE_MESSAGES, QUEUE_PULL, RECEIVE, SUBSCRIPTION_ACK, SUBSCRIPTION_RECEIVE,
    TOPIC_MESSAGES,
};
use axum::Router;
use axum::response::{IntoResponse as _, Response};
use broker_core::Broker;
use broker_core::encoding::message::Creator;
use broker_core::handlers::resource::put_status;
use chassis::extract::Json;
use chassis::{FastPath, RouteTable};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use messaging::ids::Millis;
use serde::Serialize;
use tower::layer::layer_fn;
use utoipa::OpenApi as _;
use utoipa::openapi::OpenApi;
use utoipa::openapi::tag::TagBuilder;

use node_header::WithNodeHeader;

pub use authz::RULES;
pub use extract::write_extract;
pub use management::MANAGEMENT_ERROR_FORMAT;

/// The introduction of the API reference.
const DESCRIPTION: &str = "Durable topics, subscriptions and queues over HTTP. Any broker accepts \
    any request and forwards it to the leader of the partition or queue. A publish, send or ack \
    succeeds only after a majority of the replicas has it on disk. Errors are \
    `application/problem+json` documents with a stable `code`; the SQS, Durable Streams and \
    RabbitMQ APIs use the error formats of their protocols.";

/// The native API's sections of the API reference, in order.
const TAGS: [(&str, &str); 9] = [
    ("topics", "Partitioned, append-only logs that any number of clients can read by offset."),
    ("subscriptions", "Durable consumer groups of a topic, with pull or webhook delivery."),
    ("consumer-groups", "The members, offsets and lag of the groups of Kafka clients."),
    ("transactions", "The open transactions of Kafka producers."),
    ("queues", "Work queues with priorities, delays, dead letters and request-reply."),
    ("exchanges", "Routing of published messages to queues and topics, by key or attributes."),
    ("live", "Publish-subscribe and request-reply without storage, shared with NATS clients."),
    ("storage-limits", "Limits of the total size of the messages under a name prefix."),
    (
        "rabbitmq",
        "The queue routes of RabbitMQ's management API. A Basic password can be the token.",
    ),
];

/// The resources whose writes take preconditions and `dry_run`.
const RESOURCES: [&str; 7] = [
    api::broker::TOPIC,
    api::broker::SUBSCRIPTION,
    api::broker::QUEUE,
    exchanges::EXCHANGE,
    captures::TOPIC_CAPTURE,
    captures::QUEUE_CAPTURE,
    api::broker::STORAGE_LIMIT,
];

/// Returns the router and the fast path of the client listener, which also serves `other_apis`.
pub fn public(broker: Arc<Broker>, other_apis: Vec<Router<Arc<Broker>>>) -> (Router, FastPath) {
    let mut router = Router::new()
        .merge(topics::router())
        .merge(messages::router())
        .merge(subjects::router())
        .merge(subscriptions::router())
        .merge(webhooks::router())
        .merge(consumer_groups::router())
        .merge(transactions::router())
        .merge(queues::router())
        .merge(exchanges::router())
        .merge(live::router())
        .merge(captures::router())
        .merge(patch::router())
        .merge(plan::router())
        .merge(peek::router())
        .merge(purge::router())
        .merge(redrives::router())
        .merge(request_reply::router())
        .merge(consume::router())
        .merge(consumers::router())
        .merge(management::router())
        .merge(storage_limits::router());
    for api in other_apis {
        router = router.merge(api);
    }
    let router = router.layer(layer_fn(node_header::middleware));
    // The hot routes. A publish sets the node header itself, from its result.
    RouteTable::new()
        .fast(&Method::POST, TOPIC_MESSAGES, messages::publish)
        .fast(&Method::POST, PULL, WithNodeHeader(consume::pull))
        .fast(&Method::POST, SUBSCRIPTION_ACK, WithNodeHeader(consume::ack_messages))
        .fast(&Method::POST, QUEUE_MESSAGES, WithNodeHeader(queues::send))
        .fast(&Method::POST, RECEIVE, WithNodeHeader(consume::receive))
        .fast(&Method::POST, QUEUE_ACK, WithNodeHeader(consume::ack_jobs))
        .fast(&Method::POST, SUBSCRIPTION_RECEIVE, WithNodeHeader(consume::pull))
        .fast(&Method::POST, QUEUE_PULL, WithNodeHeader(consume::receive))
        .merge(router)
        .with_state(broker)
}

/// Builds the OpenAPI document of the native API, with the title of the whole reference.
pub fn openapi() -> OpenApi {
    let mut document = topics::Api::openapi();
    document.merge(messages::Api::openapi());
    document.merge(subjects::Api::openapi());
    document.merge(subscriptions::Api::openapi());
    document.merge(webhooks::Api::openapi());
    document.merge(consumer_groups::Api::openapi());
    document.merge(transactions::Api::openapi());
    document.merge(queues::Api::openapi());
    document.merge(live::Api::openapi());
    document.merge(captures::Api::openapi());
    document.merge(patch::Api::openapi());
    document.merge(plan::Api::openapi());
    document.merge(peek::Api::openapi());
    document.merge(purge::Api::openapi());
    document.merge(redrives::Api::openapi());
    document.merge(request_reply::Api::openapi());
    document.merge(consume::openapi());
    document.merge(consumers::Api::openapi());
    document.merge(storage_limits::Api::openapi());
    document.merge(management::Api::openapi());
    exchanges::describe(&mut document);
    closed_schemas::merge_parts(&mut document);
    chassis::resource::describe(&mut document, &RESOURCES);
    document.info.title = "Quartet broker".to_owned();
    document.info.description = Some(DESCRIPTION.to_owned());
    let tag =
        |(name, description)| TagBuilder::new().name(name).description(Some(description)).build();
    document.tags = Some(TAGS.map(tag).into());
    document
}

/// The response to a publish or send. Its headers have the creation context of the messages, for the
/// client to link to.
fn stored_response(status: StatusCode, creator: Creator, body: impl Serialize) -> Response {
    const TRACEPARENT: HeaderName = HeaderName::from_static(api::headers::TRACEPARENT);
    const TRACESTATE: HeaderName = HeaderName::from_static(api::headers::TRACESTATE);
    let mut response = Json(body).into_response();
    *response.status_mut() = status;
    for (name, value) in
        [(TRACEPARENT, Some(creator.traceparent)), (TRACESTATE, creator.tracestate)]
    {
        if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

fn age_seconds(broker: &Broker, since: Option<Millis>) -> Option<f64> {
    since.map(|since| broker.node.now_ms().saturating_sub(since) as f64 / 1_000.0)
}
