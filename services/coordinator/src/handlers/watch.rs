//! `/v1/watch`: streams changes as server-sent events (SSE).

use std::sync::Arc;
use std::time::Duration;

use api::coordinator::{BookmarkEvent, CompactedEvent, Text, WatchEvent};
use axum::Router;
use axum::extract::RawQuery;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use chassis::connections::HttpConsumer;
use chassis::problem::Problem;
use chassis::routing::get;
use chassis::sse::{self, Chunk, Event};
use futures_util::Stream;

use super::params::{Params, check_key, invalid};
use super::wire::{attached, key_value};
use super::{App, Authenticated, quorum_loss};
use crate::error::ToProblem as _;
use crate::store::{
    self, Denied, HistoryCompacted, KeyRange, Record, Revision, Store, WatchFilter,
};
use crate::watch::cache::{CachedReader, Encoding, WatchSpec};
use crate::watch::large_events::{Format, is_large};
use crate::watch::watcher::{Reader, WatchUpdate, Watcher};

/// Minimum time between bookmarks, which report the store's progress to an idle watch.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn router() -> Router<App> {
    Router::new().route(api::coordinator::WATCH, get(watch))
}

/// Watch a key or a prefix
///
/// Streams changes as server-sent events in revision order. The last event of each revision has the
/// revision as its `id`. Set exactly one of `key` and `prefix`.
#[utoipa::path(get, path = "/v1/watch", tag = "kv",
    params(
        ("key" = Option<String>, Query, description = "Key to watch."),
        ("prefix" = Option<String>, Query,
            description = "Prefix to watch. An empty prefix watches every key."),
        ("from_revision" = Option<u64>, Query,
            description = "First revision to report, at least 1. Default: only new changes."),
        ("prev" = Option<bool>, Query,
            description = "Include the previous state of the key in each event. Default: false."),
        ("Last-Event-ID" = Option<u64>, Header,
            description = "Resume after this revision. Overrides `from_revision`."),
    ),
    responses(
        (status = 200, body = String, content_type = "text/event-stream",
            description = "`put` and `delete` events carry a `WatchEvent`, and `bookmark` reports \
            progress. `compacted`, `denied` and `error` end the stream. `error` carries problem \
            details with the code `no-leader`: the node has lost the quorum."),
        (status = 410, description = "`compacted`: the revision is older than `oldest_revision`."),
    ))]
pub(super) async fn watch(
    Authenticated(app): Authenticated,
    RawQuery(query): RawQuery,
    consumer: HttpConsumer,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let params = Params::parse(query.as_deref(), &["key", "prefix", "from_revision", "prev"])?;
    let range = match (params.bytes("key"), params.bytes("prefix")) {
        (Some(key), None) => KeyRange::One(check_key(key)?),
        (None, Some(prefix)) => KeyRange::prefix(prefix),
        _ => {
            return Err(invalid(
                "set exactly one of the parameters `key` and `prefix`; an empty prefix watches \
                 every key",
            ));
        }
    };
    let previous = params.flag("prev")?;
    let from = start(&params, &headers)?;
    let consumption = consumer.stream("sse", super::connections::watched_keys(&range));
    let filter = WatchFilter { range, puts: true, deletes: true, previous };
    let encoded = Arc::clone(&app.inner.sse_events);
    let encode = move |event: &store::Event| {
        Some(match event.previous {
            None => encoded.get(&event.record, || put_or_delete(event).encode()).into(),
            Some(_) => put_or_delete(event),
        })
    };
    let stream = SseWatch { spec: WatchSpec { filter, encoding: Encoding::Change }, encode };
    Ok(consumption.attach_to(stream.open(&app, from).await?))
}

/// The start of a watch that the client has requested.
#[derive(Clone, Copy, Debug)]
pub(super) enum WatchStart {
    /// The first revision to report, which may be in the future.
    At(Revision),
    /// The ID of the last event that the client has received.
    After(Revision),
}

/// Returns the requested start. `Last-Event-ID` overrides `from_revision`, because it is
/// what a reconnecting client has received.
pub(super) fn start(params: &Params, headers: &HeaderMap) -> Result<Option<WatchStart>, Problem> {
    let requested = params.number("from_revision")?.map(Revision);
    if requested == Some(Revision(0)) {
        return Err(invalid("from_revision must be at least 1; omit it to watch only new changes"));
    }
    let Some(last_id) = sse::last_event_id(headers) else {
        return Ok(requested.map(WatchStart::At));
    };
    match last_id.parse::<u64>() {
        Ok(last_id) if last_id < u64::MAX => Ok(Some(WatchStart::After(Revision(last_id)))),
        _ => Err(invalid("Last-Event-ID must be a revision, as sent in the `id` of an event")),
    }
}

/// The definition of an SSE watch stream.
pub(super) struct SseWatch<E> {
    pub(super) spec: WatchSpec,
    /// Encodes an event, or returns `None` to skip it. It must be the same for all watches with
    /// this spec.
    pub(super) encode: E,
}

impl<E: Fn(&store::Event) -> Option<Event> + Clone + Send + 'static> SseWatch<E> {
    /// Streams the changes starting at `from`. Fails with 410 if that history is compacted.
    pub(super) async fn open(
        self,
        app: &App,
        from: Option<WatchStart>,
    ) -> Result<Response, Problem> {
        quorum_loss::check(app)?;
        let store = app.snapshot_to_read(&self.spec.filter.range).await?;
        let from = match from {
            None => store.revision().next(),
            Some(WatchStart::At(revision)) => revision,
            // The snapshot is linearizable, so only a replaced history can have issued this ID.
            Some(WatchStart::After(last)) if last > store.revision() => {
                return Err(HistoryCompacted { oldest: store.revision().next() }.problem());
            }
            Some(WatchStart::After(last)) => last.next(),
        };
        store.mvcc.check_watch(from).map_err(|error| error.problem())?;
        Ok(self.stream(app, &store, Some(from), |_| false))
    }

    /// Streams the current records that `keep` accepts, and then the changes.
    pub(super) async fn open_with_state(
        self,
        app: &App,
        keep: impl Fn(&Record) -> bool,
    ) -> Result<Response, Problem> {
        quorum_loss::check(app)?;
        let store = app.snapshot_to_read(&self.spec.filter.range).await?;
        Ok(self.stream(app, &store, None, keep))
    }

    /// Without `from`, the stream starts with the records of `store` that `keep` accepts.
    fn stream(
        self,
        app: &App,
        store: &Store,
        from: Option<Revision>,
        keep: impl Fn(&Record) -> bool,
    ) -> Response {
        let Self { spec, encode } = self;
        let encode_one = chunk_encoder(app, spec.encoding.clone(), encode.clone());
        let encode = move |events: &[store::Event]| encode_revisions(events, &encode);
        let reader =
            CachedReader { cache: Arc::clone(app.watch_cache()), spec: Arc::new(spec), encode };
        let next = from.unwrap_or(store.revision().next());
        let watcher = Watcher::new(app.coordinator(), store, reader, next, BOOKMARK_INTERVAL);
        let watcher = match from {
            Some(_) => watcher,
            None => watcher.with_initial_state(store, keep),
        };
        quorum_loss::event_stream(app, chunks(watcher, encode_one))
    }
}

/// Returns the function that encodes a single event, given whether it completes its revision.
fn chunk_encoder<E: Fn(&store::Event) -> Option<Event> + Send>(
    app: &App,
    encoding: Encoding,
    encode: E,
) -> impl Fn(&store::Event, bool) -> Option<Chunk> + Send + use<E> {
    let cache = Arc::clone(&app.inner.large_events);
    move |event, completes| {
        if !is_large(event) {
            return with_id(&encode, event, completes).map(Chunk::from);
        }
        let format = Format::Sse { encoding: encoding.clone(), has_id: completes };
        let write = || sse::written(with_id(&encode, event, completes));
        let written = cache.get(format, std::slice::from_ref(event), &write);
        (!written.is_empty()).then_some(Chunk::Written(written))
    }
}

/// Converts the updates of a watcher into SSE chunks.
fn chunks<R: Reader<Chunk = Bytes> + Send>(
    watcher: Watcher<R>,
    encode: impl Fn(&store::Event, bool) -> Option<Chunk> + Send,
) -> impl Stream<Item = Chunk> + Send {
    futures_util::stream::unfold(Some((watcher, encode)), async |state| {
        let (mut watcher, encode) = state?;
        let (chunk, ended) = loop {
            match watcher.next().await? {
                WatchUpdate::Encoded(bytes) => break (Chunk::Written(bytes), false),
                WatchUpdate::Change { event, completes } => {
                    let Some(chunk) = encode(&event, completes) else { continue };
                    break (chunk, false);
                }
                WatchUpdate::Bookmark(revision) => break (bookmark(revision).into(), false),
                WatchUpdate::Compacted(oldest) => break (compacted(oldest).into(), true),
                WatchUpdate::Denied => break (denied().into(), true),
            }
        };
        Some((chunk, (!ended).then_some((watcher, encode))))
    })
}

/// Encodes an event. Only the last event of a revision has an `id`, because a client that resumes
/// skips the whole revision.
fn with_id(
    encode: impl Fn(&store::Event) -> Option<Event>,
    event: &store::Event,
    completes: bool,
) -> Option<Event> {
    let encoded = encode(event)?;
    Some(if completes { encoded.id(event.record.mod_revision) } else { encoded })
}

/// Encodes the events of complete revisions as one chunk.
fn encode_revisions(
    events: &[store::Event],
    encode: impl Fn(&store::Event) -> Option<Event>,
) -> Bytes {
    let following = events.iter().skip(1).map(Some).chain([None]);
    sse::written(events.iter().zip(following).filter_map(|(event, following)| {
        let revision = event.record.mod_revision;
        let completes = following.is_none_or(|next| revision < next.record.mod_revision);
        with_id(&encode, event, completes)
    }))
}

fn put_or_delete(event: &store::Event) -> Event {
    let record = &event.record;
    let is_put = !record.is_delete();
    let data = WatchEvent {
        revision: record.mod_revision.0,
        key: Text::from_bytes(&record.key),
        value: is_put.then(|| Text::from_bytes(&record.value)),
        create_revision: is_put.then_some(record.create_revision.0),
        version: is_put.then_some(record.version),
        lease: attached(record.lease),
        prev: event.previous.as_deref().map(|previous| key_value(previous, false)),
    };
    json(&data).named(if is_put { "put" } else { "delete" })
}

fn bookmark(revision: Revision) -> Event {
    json(&BookmarkEvent { revision: revision.0 }).named("bookmark").id(revision)
}

fn compacted(oldest: Revision) -> Event {
    json(&CompactedEvent { oldest_revision: oldest.0 }).named("compacted")
}

fn denied() -> Event {
    json(&serde_json::json!({ "detail": Denied::Forbidden.to_string() })).named("denied")
}

pub(super) fn json(data: &impl serde::Serialize) -> Event {
    Event::json(data).expect("serializing an event cannot fail")
}
