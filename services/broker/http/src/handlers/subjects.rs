//! `GET /v1/subjects`: an SSE stream of all topics that match a wildcard pattern.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use api::broker::SUBJECTS;
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use axum::response::Response;
use broker_core::Broker;
use broker_core::topics::fanout::PartitionEvents;
use broker_core::topics::incarnation::Incarnation;
use broker_core::topics::read::PartitionPosition;
use broker_core::topics::wildcard::{Positions, TopicEvents, WildcardSubscriber};
use chassis::connections::{HttpConsumer, Resource};
use chassis::extract::Query;
use chassis::problem::Problem;
use chassis::routing::get;
use chassis::sse::{self, Chunk, Event};
use futures_util::{StreamExt as _, stream};
use http::HeaderMap;
use messaging::config::Start;
use messaging::ids::Name;
use serde::Deserialize;

use super::{position, settings};

/// Maximum number of partitions in an event id. Larger streams have no ids, which would exceed the
/// size of the messages and the limit of the `Last-Event-ID` header.
const MAX_ID_PARTITIONS: usize = 256;
/// The event id while no topic matches.
const EMPTY_ID: &str = "-";

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(SUBJECTS, get(listen))
}

/// The query of [`listen`], whose OpenAPI description explains the parameters.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SubjectsQuery {
    #[serde(rename = "match")]
    pattern: String,
    from: Option<String>,
    limit: Option<u32>,
}

/// Stream all topics that match a pattern
///
/// Sends the messages of every matching topic as server-sent events, including topics that are
/// created later. Each event is a message with an additional `topic` field. Order is preserved
/// within each partition. If more than 256 partitions match, events have no id and the stream
/// cannot be resumed. The first message after deleted offsets reports them in the field `gap`.
#[utoipa::path(get, path = "/v1/subjects", tag = "topics",
    params(
        ("match" = String, Query, description = "Pattern of dot-separated tokens. `*` matches one \
            token, and a final `>` matches the rest.", example = "orders.>"),
        ("from" = Option<String>, Query, description = "Start position: `earliest`, `latest` or an \
            RFC 3339 time. Default: `latest`."),
        ("limit" = Option<u32>, Query,
            description = "Ends the stream after this number of messages. Default: unlimited."),
        ("last-event-id" = Option<String>, Header,
            description = "Resumes an SSE stream after the event with this id. Overrides `from`.")),
    responses(
        (status = 200, content_type = "text/event-stream", body = String,
            description = "A live stream of messages.")))]
async fn listen(
    State(broker): State<Arc<Broker>>,
    Query(query): Query<SubjectsQuery>,
    consumer: HttpConsumer,
    request: HeaderMap,
) -> Result<Response, Problem> {
    let pattern =
        query.pattern.parse().map_err(|error| Problem::from_error(Code::InvalidRequest, &error))?;
    settings::count("limit", query.limit, 1, u32::MAX)?;
    let from = position::start(query.from.as_deref().unwrap_or("latest"))?;
    if matches!(from, Start::Offset(_)) {
        let detail = "`from` cannot be an offset, because each topic has its own offsets; use \
            earliest, latest or an RFC 3339 time";
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    broker.node.progress.check()?;
    let resumed = sse::last_event_id(&request).map(parse_id).transpose()?;
    let subscriber = broker.topics.subscribe_wildcard(pattern, resumed.as_ref(), from).await?;
    let first = has_ids(&subscriber).then(|| sse::resume_point(id(subscriber.positions())));
    // The state is `None` once the stream has reached its `limit`.
    let chunks = stream::unfold(Some((subscriber, query.limit)), |state| async {
        let (mut subscriber, remaining) = state?;
        let log_end = |error: &_| tracing::debug!(%error, "SSE stream of a topic pattern ended");
        let mut update = subscriber.next().await.inspect_err(log_end).ok()?;
        update.events.truncate(remaining);
        let remaining = remaining.map(|remaining| remaining - update.events.range.len() as u32);
        let chunks = encode(&mut subscriber, &update);
        let more = (remaining != Some(0)).then_some((subscriber, remaining));
        Some((stream::iter(chunks), more))
    });
    let events = stream::iter(first).chain(chunks.flatten());
    let consumption =
        consumer.stream("sse", Resource::new("topic-pattern", query.pattern.as_bytes()));
    Ok(consumption.attach_to(sse::response(events, &broker.node.progress.serving())))
}

/// Encodes events with their topic name, and with ids unless the stream has too many partitions.
fn encode(subscriber: &mut WildcardSubscriber, update: &TopicEvents) -> Vec<Chunk> {
    let TopicEvents { topic, events: PartitionEvents { batch, range, .. }, .. } = update;
    let named = batch.named(topic);
    let has_ids = has_ids(subscriber);
    if let Some(start) = update.events.resolved_start() {
        subscriber.advance(update, start);
        if !has_ids {
            return Vec::new();
        }
        return vec![sse::resume_point(id(subscriber.positions()))];
    }
    let event = |index| {
        let event = Event::from(named.encoded(index));
        subscriber.advance(update, batch.offset(index) + 1);
        let event = if has_ids { event.id(id(subscriber.positions())) } else { event };
        event.into()
    };
    range.clone().map(event).collect()
}

fn has_ids(subscriber: &WildcardSubscriber) -> bool {
    subscriber.partitions() <= MAX_ID_PARTITIONS
}

/// Formats an event id, `topic:partition:next,…`, which lists every position of the stream. The first
/// position of a topic starts with its [`Incarnation`].
fn id(positions: &BTreeMap<Name, Positions>) -> String {
    if positions.is_empty() {
        return EMPTY_ID.to_owned();
    }
    let mut text = String::new();
    for (topic, Positions { incarnation, offsets }) in positions {
        for (index, (partition, next)) in offsets.iter().enumerate() {
            let comma = if text.is_empty() { "" } else { "," };
            let prefix = if index == 0 { *incarnation } else { Incarnation::default() };
            write!(text, "{comma}{prefix}{topic}:{partition}:{next}")
                .expect("writing to a String cannot fail");
        }
    }
    text
}

fn parse_id(id: &str) -> Result<BTreeMap<Name, Positions>, Problem> {
    if id == EMPTY_ID {
        return Ok(BTreeMap::new());
    }
    let part = |part: &str| {
        let (rest, next) = part.rsplit_once(':')?;
        let (topic, partition) = rest.rsplit_once(':')?;
        Some((
            topic.parse::<Name>().ok()?,
            partition.parse().ok()?,
            PartitionPosition::parse(next)?,
        ))
    };
    let mut resumed: BTreeMap<Name, Positions> = BTreeMap::new();
    for text in id.split(',') {
        let (incarnation, text) = Incarnation::split(text);
        let Some((topic, partition, next)) = part(text) else {
            let detail =
                "Last-Event-ID is not an event id of this stream; omit it to start a new stream";
            return Err(Problem::new(Code::InvalidRequest, detail));
        };
        let first = Positions { incarnation, offsets: BTreeMap::new() };
        resumed.entry(topic).or_insert(first).offsets.insert(partition, next);
    }
    Ok(resumed)
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(listen))]
pub(super) struct Api;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_id_round_trips() {
        let name = |text: &str| text.parse::<Name>().unwrap();
        let at = |prefix, offsets: &[(u32, u64)]| Positions {
            incarnation: Incarnation::split(prefix).0,
            offsets: offsets
                .iter()
                .map(|(number, next)| (*number, PartitionPosition::Offset(*next)))
                .collect(),
        };
        let positions = BTreeMap::from([
            (name("a.b"), at("", &[(0, 7), (1, 0)])),
            (name("c"), at("", &[(0, 1)])),
            (name("d"), at("9@", &[(0, 2), (1, 3)])),
        ]);
        let text = id(&positions);
        assert_eq!(text, "a.b:0:7,a.b:1:0,c:0:1,9@d:0:2,d:1:3");
        assert_eq!(parse_id(&text).unwrap(), positions);
        let unresolved = "a:0:latest-5,a:1:time-7";
        assert_eq!(id(&parse_id(unresolved).unwrap()), unresolved);
        assert_eq!(parse_id(&id(&BTreeMap::new())).unwrap(), BTreeMap::new());
        for foreign in ["7", "a:b", "a:b:c", "a:0:1,", "a b:0:1"] {
            assert!(parse_id(foreign).is_err(), "{foreign}");
        }
    }
}
