//! The registered consumers of a queue: the streaming receive, and the list of consumers.

use std::future::poll_fn;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use broker_core::Broker;
use broker_core::consumers::{
    AckMode, ClientInfo, ConsumerOptions, ConsumerView, EndReason, Event, Inbox,
};
use broker_core::handlers::params::ExtendedName;
use broker_core::queues::access::check_not_exclusive;
use chassis::clock_file::Skew;
use chassis::connections::{HttpConsumer, Resource};
use chassis::extract::{Json, Path, Query};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::routing::get;
use chassis::sse;
use futures_util::{Stream, StreamExt as _, stream};
use http::Extensions;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::params::QueueParam;
use super::{outgoing, settings};

pub(super) const QUEUE_STREAM: &str = "/v1/queues/{queue}/stream";
pub(super) const QUEUE_CONSUMERS: &str = "/v1/queues/{queue}/consumers";

const DEFAULT_PREFETCH: u32 = 10;
/// Maximum prefetch of a streaming receive.
const MAX_PREFETCH: u32 = 10_000;
/// Maximum length of a consumer's name, in bytes.
const MAX_NAME_BYTES: usize = 255;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(QUEUE_STREAM, get(stream_messages)).route(QUEUE_CONSUMERS, get(list))
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct StreamQuery {
    /// Maximum number of unsettled messages, from 1 to 10,000. Default: 10.
    #[param(nullable = false)]
    prefetch: Option<u32>,
    /// Makes this the only consumer of the queue while the stream is open. Default: false.
    #[param(nullable = false)]
    exclusive: Option<bool>,
    /// The name in the list of consumers, up to 255 bytes.
    #[param(nullable = false)]
    name: Option<String>,
    /// The consumer receives messages only while none with a higher priority can. Default: 0.
    #[param(nullable = false)]
    priority: Option<i32>,
    /// Time after which an unsettled message is redelivered. Default: the queue's setting.
    #[param(nullable = false)]
    ack_deadline_seconds: Option<f64>,
}

impl StreamQuery {
    fn options(self) -> Result<ConsumerOptions, Problem> {
        settings::count("prefetch", self.prefetch, DEFAULT_PREFETCH, MAX_PREFETCH)?;
        let name = self.name.unwrap_or_default();
        if name.len() > MAX_NAME_BYTES {
            let detail = format!("name must be at most {MAX_NAME_BYTES} bytes long");
            return Err(settings::invalid(detail));
        }
        let ack_timeout_ms = settings::ack_timeout(self.ack_deadline_seconds)?;
        Ok(ConsumerOptions {
            name,
            prefetch: self.prefetch.or(Some(DEFAULT_PREFETCH)),
            priority: self.priority.unwrap_or(0),
            is_exclusive: self.exclusive.unwrap_or(false),
            ack: AckMode::ByAckId { ack_timeout_ms },
        })
    }
}

/// Stream messages from a queue
///
/// Registers a consumer, and sends its messages as server-sent events. The data of each `message`
/// event is one message, as in a receive. Settle it with the ack, nack and extend routes. At most
/// `prefetch` messages are unsettled at a time, and the consumers of a queue take turns. When the
/// stream closes, its unsettled messages are redelivered immediately and count as failed.
///
/// If the broker ends the consumer, the last event is `end`, with the `reason` `queue-deleted` or
/// `displaced`. A stream that closes without it should be opened again.
#[utoipa::path(get, path = "/v1/queues/{queue}/stream", tag = "queues",
    params(QueueParam, StreamQuery),
    responses(
        (status = 200, content_type = "text/event-stream", body = String,
            description = "A live stream of messages."),
        (status = 404, description = "`queue-not-found`"),
        (status = 409, description = "`conflict`: the queue or one of its consumers is exclusive, \
            or the queue has too many consumers.")))]
async fn stream_messages(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Query(query): Query<StreamQuery>,
    consumer: HttpConsumer,
    extensions: Extensions,
) -> Result<Response, Problem> {
    let options = query.options()?;
    broker.node.progress.check()?;
    check_not_exclusive(&broker.node.directory(), &queue)?;
    let address = chassis::peer_address(&extensions).map(|address| address.to_string());
    let client = ClientInfo { protocol: "http", address: address.unwrap_or_default() };
    // The stream owns no queue, so its session is only a name.
    let inbox = broker.consumers.inbox(broker.sessions.open().id(), client);
    inbox.subscribe(&queue, options).await?;
    let response = sse::response(events(broker.clone(), inbox), &broker.node.progress.serving());
    let consumption = consumer.stream("sse", Resource::new("queue", queue.as_str().as_bytes()));
    Ok(consumption.attach_to(response))
}

/// Returns the events of an inbox with one consumer. Dropping them returns its messages.
fn events(broker: Arc<Broker>, inbox: Inbox) -> impl Stream<Item = sse::Event> {
    // The state is `None` once the consumer has ended.
    let batches = stream::unfold(Some((broker, inbox)), |state| async {
        let (broker, inbox) = state?;
        let event = poll_fn(|cx| inbox.poll_next(cx)).await;
        let is_last = !matches!(event, Event::Deliveries { .. });
        let events = encode(event, broker.node.skew());
        Some((stream::iter(events), (!is_last).then_some((broker, inbox))))
    });
    batches.flatten()
}

fn encode(event: Event, skew: Skew) -> Vec<sse::Event> {
    let reason = match event {
        Event::Deliveries { deliveries, .. } => {
            let messages = deliveries.into_iter().map(|delivery| outgoing::job(delivery.job, skew));
            let events = messages.map(|message| {
                sse::Event::shared_json("message", &message).expect("a message is valid JSON")
            });
            return events.collect();
        }
        Event::Ended { reason: EndReason::QueueDeleted, .. } => "queue-deleted",
        Event::Ended { reason: EndReason::Displaced, .. } => "displaced",
        // The queue's leader enforces the ack deadlines of a stream.
        Event::AckTimeout { .. } => return Vec::new(),
    };
    vec![sse::Event::new(serde_json::json!({ "reason": reason }).to_string()).named("end")]
}

#[derive(Serialize, ToSchema)]
struct QueueConsumerList {
    consumers: Vec<QueueConsumer>,
}

/// A consumer that is registered with a queue.
#[derive(Serialize, ToSchema)]
struct QueueConsumer {
    id: String,
    /// The name of the stream, or the AMQP consumer tag.
    name: String,
    /// `http` or `amqp`.
    protocol: String,
    /// The address of the client, or of its proxy.
    client: String,
    /// The broker to which the client is connected.
    broker: String,
    /// Maximum number of unsettled messages, or null if there is no limit.
    prefetch: Option<u32>,
    priority: i32,
    exclusive: bool,
    /// False while the consumer waits behind the queue's single active consumer.
    active: bool,
    /// True if a message counts as acknowledged when it is sent.
    auto_ack: bool,
    /// The number of its unsettled messages.
    in_flight: u32,
    /// The time of the subscription, in RFC 3339 format.
    created_at: String,
}

impl QueueConsumer {
    fn new(broker: &Broker, consumer: ConsumerView) -> Self {
        let spec = consumer.spec;
        Self {
            id: format!("{}.{}", spec.session, spec.id),
            name: spec.name,
            protocol: spec.protocol,
            client: spec.client,
            broker: consumer.broker,
            prefetch: spec.credit.prefetch,
            priority: spec.priority,
            exclusive: spec.is_exclusive,
            active: consumer.is_active,
            auto_ack: spec.is_auto_ack,
            in_flight: consumer.in_flight,
            created_at: broker.node.timestamp(spec.created_ms),
        }
    }
}

/// List the consumers of a queue
///
/// Returns the streaming receives and the AMQP consumers on all brokers. Clients that poll are not
/// registered.
#[utoipa::path(get, path = "/v1/queues/{queue}/consumers", tag = "queues",
    operation_id = "list_consumers", params(QueueParam, PageQuery),
    responses(
        (status = 200, body = Paged<QueueConsumerList>,
            description = "The consumers, ordered by ID."),
        (status = 404, description = "`queue-not-found`")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<QueueConsumerList>>, Problem> {
    let consumers = broker.consumers.list(&queue).await?.into_iter();
    let mut consumers: Vec<_> =
        consumers.map(|consumer| QueueConsumer::new(&broker, consumer)).collect();
    let cursor = query.page(&mut consumers, |consumer| consumer.id.clone())?;
    Ok(Json(Paged::new(QueueConsumerList { consumers }, cursor)))
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(stream_messages, list), components(schemas(QueueConsumerList)))]
pub(super) struct Api;
