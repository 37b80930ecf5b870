//! Publishing to a topic, and reading it without a subscription.

use std::sync::Arc;

use api::broker::{
    Appended, DEFAULT_READ, Gap, MAX_READ, Message, Messages, PublishLine, TOPIC_MESSAGES,
    WouldPublish,
};
use api::headers;
use axum::Router;
use axum::extract::{RawQuery, State};
use axum::response::{IntoResponse, Response};
use broker_core::Broker;
use broker_core::delivery::long_poll::WaitLimit;
use broker_core::handlers::params::{BinaryPayload, JsonPayload};
use broker_core::idempotency::PublishKey;
use broker_core::topics::fanout::{PartitionEvents, TopicSubscriber};
use broker_core::topics::incarnation::Incarnation;
use broker_core::topics::publish::{Batch, Receipt};
use broker_core::topics::read::{ClientPosition, ReadMode};
use chassis::connections::{HttpConsumer, Resource};
use chassis::deadline::Deadline;
use chassis::extract::{HeadersAndBody, Json, Path, Query};
use chassis::paging::{self, Paged};
use chassis::payload::SharedJson;
use chassis::problem::Problem;
use chassis::routing::get;
use chassis::sse::{self, Chunk};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use messaging::config::Start;
use messaging::ids::Name;
use percent_encoding::percent_decode_str;
use serde::Deserialize;

use super::params::TopicParam;
use super::sse_cursor::SseCursor;
use super::{incoming, node_header, position, settings, stored_response};

/// Carries the cursor of the next page for NDJSON, whose body has no field for it.
const NEXT: HeaderName = HeaderName::from_static("x-next");
/// Carries the gaps of an NDJSON page, as `partition:first-last,…`.
const GAPS: HeaderName = HeaderName::from_static("x-gaps");

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(TOPIC_MESSAGES, get(read))
}

/// The query of a publish or send.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct PublishQuery {
    /// If true, stores nothing and reports where the messages would go. Default: false.
    pub(super) dry_run: bool,
}

/// An item in the response to a publish that stored nothing.
#[derive(serde::Serialize, utoipa::ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "utoipa reads only the declaration")]
enum NotAppended {
    Duplicate(Appended),
    DryRun(WouldPublish),
}

/// Publish messages
///
/// Publishes the request body as one message, or a batch with `content-type: application/x-ndjson`.
/// CloudEvents are accepted in binary, structured and batch mode. `x-attr-*` and `ce-*` headers
/// become message attributes. The response is sent after the messages are durable.
///
/// A retry with the same `Idempotency-Key` returns the first result for 5 minutes. Above about
/// 4,600 keyed requests per second to one partition, new keys get `429 limit-reached` until earlier
/// ones expire.
///
/// An idempotent producer has no such limit. It sends `x-producer-id`, `x-producer-epoch` and
/// `x-producer-seq`, and numbers its requests to each partition from 0 in every epoch. A duplicate
/// returns 200 with the original result (`[]` if more than 4 newer requests were appended) and the
/// latest sequence number in `x-producer-seq`. The broker remembers a producer for at least 1 hour
/// after its last publish. After partitions are added, a producer may map to another partition,
/// which expects a new epoch.
///
/// In a compacted topic, every message needs a key, and a message without a body is a tombstone
/// that deletes its key.
#[utoipa::path(post, path = "/v1/topics/{topic}/messages", tag = "topics",
    params(TopicParam, PublishQuery,
        ("x-key" = Option<String>, Header, description = "Message key, up to 256 bytes. It selects \
            the partition. Default: round robin."),
        ("idempotency-key" = Option<String>, Header,
            description = "Deduplicates retries of this request for 5 minutes. Up to 256 bytes."),
        ("x-producer-id" = Option<String>, Header, description = "Id of an idempotent producer. \
            Requires the epoch and sequence headers and excludes `Idempotency-Key`."),
        ("x-producer-epoch" = Option<u64>, Header,
            description = "Producer epoch. A higher epoch fences all lower ones."),
        ("x-producer-seq" = Option<u64>, Header, description = "Sequence number of this request in \
            its epoch and partition, starting at 0.")),
    request_body(content(
        (String = "text/plain", example = "hello"),
        (JsonPayload = "application/json"),
        (inline(BinaryPayload) = "application/octet-stream"),
        (PublishLine = "application/x-ndjson",
            example = "{\"key\":\"a\",\"data\":{\"total\":42}}\n{\"key\":\"b\",\"data\":7}"))),
    responses(
        (status = 201, body = Vec<Appended>, description = "The appended offsets, per partition."),
        (status = 200, body = Vec<NotAppended>, description = "A duplicate from an idempotent producer \
            (an array of `Appended`), an empty CloudEvents batch (`[]`), \
            or a dry run (the partition, brokers and subscriptions of \
            each message)."),
        (status = 404, description = "`topic-not-found`"),
        (status = 409, description = "`producer-gap` (with `expected`) or `producer-fenced`"),
        (status = 413, description = "`too-large`: a message or the batch exceeds its limit."),
        (status = 422,
            description = "`idempotency-mismatch`: the key was used with different messages.")))]
pub(super) async fn publish(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
    Query(PublishQuery { dry_run }): Query<PublishQuery>,
    caller: chassis::Caller,
    HeadersAndBody { headers: request, body }: HeadersAndBody,
) -> Result<Response, Problem> {
    let topic = broker.node.directory().topic(&topic)?;
    let messages = incoming::messages(&request, body, topic.entry.compacted, &broker.limits)?;
    // The CloudEvents batch format allows an empty batch.
    if messages.is_empty() {
        return Ok(Json(Vec::<Appended>::new()).into_response());
    }
    if dry_run {
        let producer = incoming::producer(&request)?.map(|producer| producer.id);
        let dedup_key = producer.or(incoming::scoped_idempotency_key(&request, &caller)?);
        let plan = broker.topics.dry_run_publish(&topic, messages, dedup_key.as_deref())?;
        return Ok(Json(plan).into_response());
    }
    let key = incoming::scoped_idempotency_key(&request, &caller)?;
    let idempotency_key = key.map(|key| PublishKey::of_messages(key, &messages));
    let batch = Batch { messages, idempotency_key, producer: incoming::producer(&request)? };
    let (result, served_by) = broker.topics.publish(&topic, batch).await;
    let mut response = match result {
        Ok(receipt) => publish_response(receipt),
        Err(error) => Problem::from(error).into_response(),
    };
    node_header::set(&mut response, &served_by);
    Ok(response)
}

fn publish_response(Receipt { appended, repeated, creator }: Receipt) -> Response {
    let appended = appended.into_iter().map(|range| Appended {
        partition: range.partition,
        count: range.count,
        first: range.first,
        last: range.first + range.count - 1,
    });
    let appended: Vec<_> = appended.collect();
    let Some(highest_seq) = repeated else {
        return stored_response(StatusCode::CREATED, creator, appended);
    };
    let seq = [(headers::PRODUCER_SEQ, HeaderValue::from(highest_seq))];
    (seq, stored_response(StatusCode::OK, creator, appended)).into_response()
}

/// The query of [`read`], whose OpenAPI description explains the parameters.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ReadQuery {
    partition: Option<u32>,
    from: Option<String>,
    cursor: Option<String>,
    limit: Option<u32>,
    wait_seconds: Option<f64>,
    key: Option<String>,
}

impl ReadQuery {
    /// Returns the start position: that of `Last-Event-ID`, `cursor` or `from`, in this order.
    fn position(&self, request: &HeaderMap, default: &str) -> Result<ClientPosition, Problem> {
        if let Some(id) = sse::last_event_id(request) {
            return position_after(id);
        }
        let Some(cursor) = self.cursor.as_deref().filter(|cursor| !cursor.is_empty()) else {
            return position::of_read(self.from.as_deref().unwrap_or(default));
        };
        match position::of_read(&String::from_utf8_lossy(&paging::decode(cursor)?)) {
            Ok(parsed) if parsed.issuer.is_some() => Ok(parsed),
            _ => Err(paging::invalid_cursor()),
        }
    }
}

/// Read a topic
///
/// Reads messages by position, without a subscription. The `Accept` header selects a JSON page (the
/// default), an `application/x-ndjson` page with the next cursor in `x-next`, or a live
/// `text/event-stream`.
///
/// If retention or a purge has deleted a requested offset, the read continues at the oldest message. A
/// JSON page reports the skipped offsets in `gaps`, an NDJSON page in the header `x-gaps`
/// (`partition:first-last,…`), and a stream in the field `gap` of the next message.
#[utoipa::path(get, path = "/v1/topics/{topic}/messages", tag = "topics",
    params(TopicParam,
        ("partition" = Option<u32>, Query,
            description = "Reads only this partition. Default: all partitions."),
        ("from" = Option<String>, Query, description = "Start position: `earliest`, `latest`, an \
            RFC 3339 time, an offset (in `partition`, or else in the first partition), or a page's \
            `next` cursor (`partition:offset,…`). Partitions that the cursor omits are read from \
            their start. Default: `earliest` for a page, `latest` for SSE."),
        ("cursor" = Option<String>, Query, description = "The `cursor` of the previous page, which \
            has one if more messages follow. Overrides `from`."),
        ("limit" = Option<u32>, Query, description = "Maximum number of messages, 1 to 10,000. \
            Default: 100 for a page, unlimited for SSE."),
        ("wait_seconds" = Option<f64>, Query, description = "Maximum time to wait for the first \
            message of a page, in seconds, 0 to 60. Default: 0."),
        ("key" = Option<String>, Query, description = "Omits the messages of a page that have \
            another key. They count against `limit`, so a page can be empty and have a `cursor`. \
            Percent-encode the bytes of a binary key."),
        ("last-event-id" = Option<String>, Header,
            description = "Resumes after the SSE event with this id. Overrides `from` and `cursor`.")),
    responses(
        (status = 200, body = Paged<Messages>,
            description = "One page of messages, or a live stream."),
        (status = 404, description = "`topic-not-found` or `partition-not-found`"),
        (status = 416, description = "`range-not-satisfiable`: the offset is beyond the end of the \
            partition.")))]
async fn read(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
    Query(query): Query<ReadQuery>,
    RawQuery(raw_query): RawQuery,
    deadline: Option<Deadline>,
    consumer: HttpConsumer,
    request: HeaderMap,
) -> Result<Response, Problem> {
    let max = settings::count("limit", query.limit, DEFAULT_READ, MAX_READ)?;
    let wait = settings::wait(query.wait_seconds)?;
    let accept = Accept::of(&request);
    let resource = Resource::new("topic", topic.as_str().as_bytes());
    if accept == Accept::Events || !wait.is_zero() {
        telemetry::trace::mark_idle();
    }
    if accept == Accept::Events {
        if query.wait_seconds.is_some() {
            return Err(settings::invalid("wait_seconds does not apply to an SSE stream; omit it"));
        }
        if query.key.is_some() {
            return Err(settings::invalid("key does not apply to an SSE stream; omit it"));
        }
        let consumption = consumer.stream("sse", resource);
        return Ok(consumption.attach_to(live(broker, topic, query, &request).await?));
    }
    // A read without a wait only browses the topic, as the dashboard does.
    let _consumption = (!wait.is_zero()).then(|| consumer.poll("http", resource));
    let from = query.position(&request, "earliest")?;
    let mut reader =
        broker.topics.resume_reader(&topic, query.partition, &from, ReadMode::Pages(max)).await?;
    let mut messages = reader.read(WaitLimit { wait, deadline }).await?;
    if let Some(key) = &query.key {
        let key = binary_key(raw_query.as_deref()).unwrap_or_else(|| key.clone().into_bytes());
        messages.retain(|message| message.has_key(&key));
    }
    reader.resolve_earliest().await;
    let next = reader.cursor();
    let messages: Vec<_> =
        messages.into_iter().map(|message| message.into_api(broker.node.skew())).collect();
    match accept {
        Accept::Lines => lines(&messages, &next, &reader.gaps),
        _ => {
            let cursor = reader.has_more.then(|| paging::encode(next.as_bytes()));
            let page = Messages { messages, next, gaps: reader.gaps };
            Ok(SharedJson::new(Paged::new(page, cursor)).into_response())
        }
    }
}

/// Returns the query parameter `key` as bytes. The form decoder replaces those that are not UTF-8.
fn binary_key(query: Option<&str>) -> Option<Vec<u8>> {
    let encoded = query?.split('&').find_map(|pair| pair.strip_prefix("key="))?;
    Some(percent_decode_str(&encoded.replace('+', " ")).collect())
}

async fn live(
    broker: Arc<Broker>,
    topic: Name,
    query: ReadQuery,
    request: &HeaderMap,
) -> Result<Response, Problem> {
    broker.node.progress.check()?;
    let from = query.position(request, "latest")?;
    let reader =
        broker.topics.resume_reader(&topic, query.partition, &from, ReadMode::Live).await?;
    let cursor =
        SseCursor { incarnation: reader.incarnation(), offsets: reader.positions().collect() };
    let first = stream::iter([sse::resume_point(cursor.text())]);
    let live = broker.topics.subscribe(&reader)?;
    let stream = LiveStream { live, cursor, remaining: query.limit, unsent: None };
    let chunks = stream::unfold(stream, |mut stream| async {
        let chunks = stream.next().await?;
        Some((stream::iter(chunks), stream))
    });
    Ok(sse::response(first.chain(chunks.flatten()), &broker.node.progress.serving()))
}

/// The state of an SSE stream.
struct LiveStream {
    live: TopicSubscriber,
    cursor: SseCursor,
    /// The number of messages that `limit` still allows.
    remaining: Option<u32>,
    /// The rest of the last events.
    unsent: Option<PartitionEvents>,
}

impl LiveStream {
    /// Returns `None` at the end of the stream.
    async fn next(&mut self) -> Option<Vec<Chunk>> {
        let mut events = match self.unsent.take() {
            Some(events) => events,
            None if self.remaining == Some(0) => return None,
            None => {
                let log_end = |error: &_| tracing::debug!(%error, "SSE stream of a topic ended");
                let mut events = self.live.next().await.inspect_err(log_end).ok()?;
                events.truncate(self.remaining);
                if let Some(remaining) = &mut self.remaining {
                    *remaining -= events.range.len() as u32;
                }
                events
            }
        };
        let chunks = self.cursor.encode(&mut events);
        self.unsent = Some(events).filter(|events| !events.range.is_empty());
        Some(chunks)
    }
}

/// Returns the position that follows the event with this id.
fn position_after(id: &str) -> Result<ClientPosition, Problem> {
    let next = id.parse::<u64>().ok().and_then(|offset| offset.checked_add(1));
    let Some(next) = next else { return position::of_read(id) };
    // Only a topic without an incarnation has offsets as its event ids.
    Ok(ClientPosition { issuer: Some(Incarnation::default()), ..Start::Offset(next).into() })
}

/// Encodes an NDJSON page. A line break in a payload is JSON whitespace, so a space replaces it.
fn lines(messages: &[Message], next: &str, gaps: &[Gap]) -> Result<Response, Problem> {
    let mut text = Vec::new();
    for message in messages {
        let line = serde_json::to_vec(message).map_err(|error| Problem::internal(&error))?;
        text.extend(line.into_iter().map(|byte| match byte {
            b'\n' | b'\r' => b' ',
            byte => byte,
        }));
        text.push(b'\n');
    }
    let content_type = (header::CONTENT_TYPE, HeaderValue::from_static(headers::NDJSON));
    let next = HeaderValue::try_from(next).map_err(|error| Problem::internal(&error))?;
    let mut response = ([content_type, (NEXT, next)], text).into_response();
    if !gaps.is_empty() {
        let ranges = gaps.iter().map(|gap| format!("{}:{}-{}", gap.partition, gap.first, gap.last));
        let ranges = HeaderValue::try_from(ranges.collect::<Vec<_>>().join(","));
        response.headers_mut().insert(GAPS, ranges.map_err(|error| Problem::internal(&error))?);
    }
    Ok(response)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accept {
    Page,
    Lines,
    Events,
}

impl Accept {
    fn of(request: &HeaderMap) -> Self {
        let accept = request.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        let accept = accept.unwrap_or_default().to_ascii_lowercase();
        if accept.contains(headers::EVENT_STREAM) {
            Self::Events
        } else if accept.contains(headers::NDJSON) {
            Self::Lines
        } else {
            Self::Page
        }
    }
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(publish, read), components(schemas(Messages)))]
pub(super) struct Api;
