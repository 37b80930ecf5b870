//! `GET /v1/subjects`: an SSE stream of all topics that match a wildcard pattern.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use api::broker::SUBJECTS;
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use chassis::extract::Query;
use chassis::problem::Problem;
use chassis::sse::{self, Event, Piece};
use futures_util::{StreamExt as _, stream};
use http::HeaderMap;
use messaging::config::Start;
use messaging::ids::Name;
use serde::Deserialize;

use super::position;
use crate::broker::Broker;
use crate::topics::fanout::PartitionEvents;
use crate::topics::wildcard::{Positions, TopicEvents, WildcardSubscriber};

/// Partitions that an id names at most. A stream of more has no ids, for they would outgrow its
/// messages and the header that brings them back.
const ID_PARTITIONS: usize = 256;
/// The id where no topic matches yet.
const NOTHING: &str = "-";

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(SUBJECTS, get(listen))
}

/// What to follow.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SubjectsQuery {
    /// Tokens between dots: a name, `*` for any one, `>` at the end for all that follow.
    #[serde(rename = "match")]
    pattern: String,
    /// `earliest`, `latest` (if absent), or an RFC 3339 time.
    from: Option<String>,
    /// The stream ends after so many messages. Absent: it does not.
    limit: Option<u32>,
}

/// Stream all topics that match a pattern
///
/// Sends the messages of every matching topic as server-sent events, including topics that are
/// created later. Each event is a message with an additional `topic` field. Order is preserved
/// within each partition. If more than 256 partitions match, events have no id and the stream
/// cannot be resumed.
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
        (status = 200, content_type = "text/event-stream",
            description = "A live stream of messages.")))]
async fn listen(
    State(broker): State<Arc<Broker>>,
    Query(query): Query<SubjectsQuery>,
    request: HeaderMap,
) -> Result<Response, Problem> {
    let pattern =
        query.pattern.parse().map_err(|error| Problem::from_error(Code::InvalidRequest, &error))?;
    let from = position::start(query.from.as_deref().unwrap_or("latest"))?;
    if matches!(from, Start::Offset(_)) {
        let detail = "`from` cannot be an offset, because each topic has its own offsets; use \
            earliest, latest or an RFC 3339 time";
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    let known = sse::last_event_id(&request).map(known).transpose()?;
    let listener = broker.topics.listen(pattern, known.as_ref(), from).await?;
    let begin = has_ids(&listener).then(|| sse::begins_at(id(listener.positions())));
    let pieces = stream::unfold(Some((listener, query.limit)), |state| async {
        let (mut listener, left) = state?;
        let mut heard = match listener.next().await {
            Ok(heard) => heard,
            Err(error) => {
                tracing::debug!(%error, "SSE stream of a topic pattern ended");
                return None;
            }
        };
        heard.part.keep(left);
        let left = left.map(|left| left - heard.part.range.len() as u32);
        let pieces = pieces(&mut listener, &heard);
        let more = (left != Some(0)).then_some((listener, left));
        Some((stream::iter(pieces), more))
    });
    Ok(sse::response(stream::iter(begin).chain(pieces.flatten()), &broker.node.draining))
}

/// The messages with the name of their topic, and ids where those are not too long.
fn pieces(listener: &mut WildcardSubscriber, heard: &TopicEvents) -> Vec<Piece> {
    let TopicEvents { topic, part: PartitionEvents { partition, run, range } } = heard;
    let named = run.named(topic);
    let has_ids = has_ids(listener);
    let event = |at| {
        let event = Event::from(named.encoded(at));
        listener.note(topic, *partition, run.offset(at) + 1);
        let event = if has_ids { event.id(id(listener.positions())) } else { event };
        event.into()
    };
    range.clone().map(event).collect()
}

fn has_ids(listener: &WildcardSubscriber) -> bool {
    listener.partitions() <= ID_PARTITIONS
}

/// `topic:partition:next,…`: only that says what was seen.
fn id(at: &BTreeMap<Name, Positions>) -> String {
    if at.is_empty() {
        return NOTHING.to_owned();
    }
    let mut text = String::new();
    for (topic, partitions) in at {
        for (partition, next) in partitions {
            let comma = if text.is_empty() { "" } else { "," };
            write!(text, "{comma}{topic}:{partition}:{next}")
                .expect("writing to a String cannot fail");
        }
    }
    text
}

fn known(id: &str) -> Result<BTreeMap<Name, Positions>, Problem> {
    if id == NOTHING {
        return Ok(BTreeMap::new());
    }
    let part = |part: &str| {
        let (rest, next) = part.rsplit_once(':')?;
        let (topic, partition) = rest.rsplit_once(':')?;
        Some((topic.parse::<Name>().ok()?, partition.parse().ok()?, next.parse().ok()?))
    };
    let mut known: BTreeMap<Name, Positions> = BTreeMap::new();
    for text in id.split(',') {
        let Some((topic, partition, next)) = part(text) else {
            let detail =
                "Last-Event-ID is not an event id of this stream; omit it to start a new stream";
            return Err(Problem::new(Code::InvalidRequest, detail));
        };
        known.entry(topic).or_default().insert(partition, next);
    }
    Ok(known)
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(listen))]
pub(super) struct Api;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_says_where_the_stream_was() {
        let name = |text: &str| text.parse::<Name>().unwrap();
        let at = BTreeMap::from([
            (name("a.b"), Positions::from([(0, 7), (1, 0)])),
            (name("c"), Positions::from([(0, 1)])),
        ]);
        let text = id(&at);
        assert_eq!(text, "a.b:0:7,a.b:1:0,c:0:1");
        assert_eq!(known(&text).unwrap(), at);
        assert_eq!(known(&id(&BTreeMap::new())).unwrap(), BTreeMap::new());
        for foreign in ["7", "a:b", "a:b:c", "a:0:1,", "a b:0:1"] {
            assert!(known(foreign).is_err(), "{foreign}");
        }
    }
}
