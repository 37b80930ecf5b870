//! The spans of Kafka requests, by OpenTelemetry's semantic conventions for Kafka.
//!
//! The protocol has no trace context; only records have one. The batches of one request can belong to
//! different traces, so `Produce` and `Fetch` get a server span for each partition (`records`). Every
//! other request gets one (`request`, `commit`).
//!
//! **Invariant:** a connection has no trace context. Each call to the core runs in one of these spans,
//! or untraced.

mod commit;
mod records;
mod request;

use broker_core::trace::{DeliveryKey, MessageTracer};
use kafka::Error;
use kafka::protocol::{ApiKey, RequestHeader};
use telemetry::trace::{ActiveSpan, PROBLEM_CODE, Span, Value};
use tokio::time::Instant;

use crate::client::Client;
use crate::names::shortened;
pub(crate) use records::{BatchSummary, MAX_PARTITION_SPANS, Partition, PublishSpan};

const OPERATION_TYPE: &str = "messaging.operation.type";
const DESTINATION: &str = "messaging.destination.name";
const GROUP: &str = "messaging.consumer.group.name";
const PARTITION: &str = "messaging.destination.partition.id";
const OFFSET: &str = "messaging.kafka.offset";

/// Creates the spans of one request.
#[derive(Clone, Copy)]
pub(crate) struct Tracer<'a> {
    pub(crate) client: &'a Client,
    pub(crate) header: &'a RequestHeader,
    /// Some spans are created only when the outcome is known, and are backdated to this time.
    pub(crate) started: Instant,
}

impl<'a> Tracer<'a> {
    fn messages(self) -> &'a MessageTracer {
        &self.client.broker().node.tracer
    }

    /// Identifies a record that this client has fetched. Its commit arrives on another connection.
    fn delivery_key(self, partition: Partition<'_>, offset: i64) -> DeliveryKey {
        let client = (self.client.address.ip(), &self.header.client_id);
        DeliveryKey::new((client, partition.topic, partition.index, offset))
    }

    /// Adds the attributes that every span of the request has.
    fn describe(self, span: Span, operation: &'static str) -> Span {
        if !span.is_recorded() {
            return span;
        }
        let mut span = describe_connection(span, self.client, operation)
            .started_at(self.started.into_std())
            .attr("quartet.kafka.api_version", i32::from(self.header.request_api_version));
        if let Some(api) = ApiKey::from_number(self.header.request_api_key) {
            span = span.attr("quartet.kafka.api", Value::constant(api.name()));
        }
        if let Some(client_id) = &self.header.client_id {
            span = span.attr("messaging.client.id", shortened(client_id));
        }
        span
    }

    /// Appends a topic to the name of a span if it exists, so that the names stay a small set.
    fn with_subject(self, span: Span, topic: &str) -> Span {
        if span.is_recorded() && self.client.broker().node.directory().topics.contains_key(topic) {
            span.subject(topic)
        } else {
            span
        }
    }
}

/// Records a failed login, or a request that ends its connection without a response.
pub(crate) fn connection_failed(client: &Client, error: &Error) {
    let span = Span::server("connection");
    if span.is_recorded() {
        fail(&mut describe_connection(span, client, "connection").start(), error);
    }
}

fn describe_connection(span: Span, client: &Client, operation: &'static str) -> Span {
    span.attr("quartet.protocol", Value::constant("kafka"))
        .attr("messaging.system", Value::constant("kafka"))
        .attr("messaging.operation.name", Value::constant(operation))
        .attr("messaging.kafka.cluster.id", &client.server.cluster_id)
        .attr("client.address", client.address.ip().to_canonical())
        .attr("client.port", client.address.port())
        .attr("server.address", client.local_address.ip().to_canonical())
        .attr("server.port", client.local_address.port())
}

fn fail(span: &mut ActiveSpan, error: &Error) {
    let name = error.code.name();
    span.set(PROBLEM_CODE, Value::constant(name));
    span.set("quartet.kafka.error_code", error.code as i32);
    match &error.message {
        Some(message) => span.fail_with(name, format_args!("{name}: {message}")),
        None => span.fail(name),
    }
}
