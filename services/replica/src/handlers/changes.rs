//! `GET /v1/changes`: the change feed, an SSE stream of committed entries.

use std::collections::VecDeque;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use api::problem::{Code, ProblemDetails};
use api::replica::{CHANGES, KeyChangeEvent, Position as WirePosition};
use axum::Router;
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use chassis::connections::{HttpConsumer, Resource};
use chassis::extract::Query;
use chassis::problem::Problem;
use chassis::routing::get;
use chassis::sse::{self, Chunk, Event};
use futures_util::{Stream, stream};
use http::request::Parts;
use replication::command::Space;
use replication::{Entry, Index, Position};
use serde::Deserialize;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::change_event::EventFormat;
use super::collection_event::{CollectionEvent, lacks_value};
use super::input::{self, parameter, request_deadline};
use super::openapi::GroupParameter;
use super::problem::read_problem;
use super::spanning_event::{SpanningEvent, SpanningStep};
use super::{Result, sharding};
use crate::encoding::to_wire;
use crate::feeds::{
    CHECKPOINT_BYTES, CHECKPOINT_ENTRIES, CHECKPOINT_INTERVAL, FeedDispatcher, MIN_SHARED_BYTES,
    ParkedFeed, Wakeup,
};
use crate::log::parts::is_part;
use crate::log::pins::LogPin;
use crate::replica::ReplicaHandle;
use crate::replica::feed_values::FeedValues;
use crate::replica::read::ReadError;
use crate::time::GroupTime;
use crate::view::{View, position_at};

/// Time for which the log stays pinned after the client disconnects.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of the changed elements of large collections in one event.
pub(super) const MAX_EVENT_ELEMENT_BYTES: usize = 6 << 20;
/// The event of a larger write may have to be split. A REST batch is smaller.
const MAX_UNSPLIT_WRITE_BYTES: usize = 7 << 20;

pub(super) fn router() -> Router<ReplicaHandle> {
    Router::new().route(CHANGES, get(changes))
}

#[derive(Clone, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ChangesQuery {
    /// Stream the changes after this position; `0:0` is the start of the log. Default: only new
    /// changes.
    from: Option<WirePosition>,
    /// Stream only changes to keys with this prefix. Default: all keys.
    prefix: String,
    /// The `cluster_id` from `GET /v1/replication` that the position belongs to. The request fails
    /// with `history-lost` if the group has been re-created or recovered since.
    cluster_id: Option<String>,
    /// Send the whole value of a large Redis collection of up to 1 MiB with each change. Set it to false
    /// if you read only `collection` or the keys. Default: true.
    values: Option<bool>,
}

/// Stream changes
///
/// Streams committed changes in log order as server-sent events. An event's ID is its log position,
/// so `Last-Event-ID` resumes the stream on any node, also after a failover. An `id:` line without
/// data is a checkpoint: the stream starts with one, and sends more while only keys outside
/// `prefix` change.
///
/// A change of a large Redis collection or of a stream is a `put` whose `collection` has the
/// changed elements. For a collection of up to 1 MiB, it also has the whole value. If the node no
/// longer has the value of that moment, it sends a later one, whose position is in `value_position`.
/// An event of more than 15 MiB is split. Each part but the last has `more` and no ID.
///
/// After a 409 or 410, load the snapshot named in the error's `snapshot` field and resume from the
/// `position` in its first line.
#[utoipa::path(
    get, path = "/v1/changes", tag = "replication",
    params(
        ChangesQuery, GroupParameter,
        ("last-event-id" = Option<String>, Header,
            description = "Position of the last event received. Takes precedence over `from`.")
    ),
    responses(
        (status = 200, content_type = "text/event-stream", body = String,
            description = "An SSE stream of `change` events. The `data` of each is a \
                           KeyChangeEvent, which extends ChangeEvent."),
        (status = 409, body = ProblemDetails,
            description = "`history-lost`: the position was discarded in a failover. \
                           `last_common` is the last position that survived."),
        (status = 410, body = ProblemDetails,
            description = "`compacted`: the log does not reach back to this position. Start from \
                           the `snapshot`."),
        (status = 503, body = ProblemDetails,
            description = "This node is stalled, or did not reach the position before the deadline.")
    )
)]
pub(super) async fn changes(
    State(replica): State<ReplicaHandle>,
    Query(query): Query<ChangesQuery>,
    parts: Parts,
) -> Result<Response> {
    let last = sse::last_event_id(&parts.headers).map(WirePosition::from_str).transpose();
    let last = last.map_err(|error| input::invalid(&format!("invalid Last-Event-ID: {error}")))?;
    let prefix = parameter(parts.uri.query().unwrap_or_default(), "prefix")?.unwrap_or_default();
    let from =
        last.or(query.from).map(|from| sharding::local_position(&replica, from)).transpose()?;
    let deadline = request_deadline(&replica, &parts);
    replica.shared.progress.check()?;
    if let Some(expected) = &query.cluster_id {
        check_cluster(&replica, expected)?;
    }
    let start = from.unwrap_or_else(|| {
        let view = replica.view();
        position_at(view.commit, &view.epochs)
    });
    // Pin the log before checking that it still has the position.
    let log_pin = replica.shared.pins.pin(start.index).lingering(RECONNECT_TIMEOUT);
    if let Some(from) = from {
        check_start(&replica, from, deadline).await?;
    }
    let feed = ChangeFeed {
        dispatcher: replica.shared.feeds.clone(),
        view: replica.shared.view.clone(),
        time: replica.shared.time.clone(),
        log_pin,
        prefix: Space::User.key(&prefix),
        read: start,
        is_caught_up: start.index >= replica.view().commit,
        sent: start.index,
        sent_at: Instant::now(),
        skipped_bytes: 0,
        sends_values: query.values.unwrap_or(true),
        values: FeedValues::new(replica.clone()),
        fetched: VecDeque::new(),
        unfinished: None,
        spanning: None,
        ready: VecDeque::from([checkpoint(start)]),
    };
    let consumer = HttpConsumer::of(&parts.headers, &parts.extensions);
    let consumption = consumer.stream("sse", Resource::new("key-prefix", &prefix));
    Ok(consumption.attach_to(sse::response(feed.chunks(), &replica.shared.progress.serving())))
}

/// Checks the identity of the history. A group that is re-created empty reuses its positions.
fn check_cluster(replica: &ReplicaHandle, expected: &str) -> Result<()> {
    let Some(actual) = replica.view().cluster_id() else {
        return Err(Problem::new(Code::TooStale, "this node has no data yet; retry shortly"));
    };
    if actual == expected {
        return Ok(());
    }
    let detail = format!(
        "the group's history was replaced, and its cluster_id is now {actual}; load the snapshot \
         and resume from its position"
    );
    Err(Problem::new(Code::HistoryLost, detail).with("snapshot", sharding::snapshot(replica)))
}

/// Checks that the stream can start after `from`. The position must be committed, because a
/// failover could otherwise replace its entry.
async fn check_start(
    replica: &ReplicaHandle,
    from: Position,
    deadline: std::time::Instant,
) -> Result<()> {
    let snapshot = |problem: Problem| problem.with("snapshot", sharding::snapshot(replica));
    let view = match replica.wait_committed(from, deadline).await {
        Ok(view) => view,
        Err(error @ ReadError::HistoryLost { .. }) => {
            return Err(snapshot(read_problem(
                error,
                "Load the snapshot and resume from its position",
            )));
        }
        Err(error) => return Err(error.into()),
    };
    let mut needed = from.index.next();
    if view.first > Index(1) && (view.first..=view.commit).contains(&needed) {
        // A position inside a write also needs the earlier entries of that write.
        needed = replica.shared.feeds.write_start(needed).await.unwrap_or(needed);
    }
    if view.first <= needed {
        return Ok(());
    }
    let detail = format!(
        "the changes after {from} have been compacted and the log starts at index {}; load the \
         snapshot and resume from its position",
        view.first
    );
    let problem = Problem::new(Code::Compacted, detail).with("first_index", view.first.0);
    Err(snapshot(problem))
}

/// Reads the log up to the commit index.
struct ChangeFeed {
    dispatcher: FeedDispatcher,
    view: watch::Receiver<Arc<View>>,
    time: GroupTime,
    log_pin: LogPin,
    /// Includes the key space.
    prefix: Bytes,
    /// The last entry that was read.
    read: Position,
    /// The last fetch reached the commit index, so the feed can wait for the dispatcher.
    is_caught_up: bool,
    /// The last index that the client has received.
    sent: Index,
    sent_at: Instant,
    /// Bytes of log read since then.
    skipped_bytes: u64,
    sends_values: bool,
    values: FeedValues,
    /// The entries after `read` that have been fetched from the log.
    fetched: VecDeque<Entry>,
    /// The event of the entry at `read`, which follows the chunks in `ready`.
    unfinished: Option<CollectionEvent>,
    /// The events of the write after `read`, if it spans log entries.
    spanning: Option<mpsc::Receiver<SpanningStep>>,
    ready: VecDeque<Chunk>,
}

impl ChangeFeed {
    fn chunks(self) -> impl Stream<Item = Chunk> + Send {
        stream::unfold(self, |mut feed| async move {
            let chunk = feed.next().await?;
            Some((chunk, feed))
        })
    }

    /// Returns the next event or checkpoint, or `None` if the log was compacted. The client then
    /// reconnects and gets `compacted`. The feed also ends if it cannot read a collection.
    async fn next(&mut self) -> Option<Chunk> {
        loop {
            if let Some(chunk) = self.ready.pop_front() {
                return Some(chunk);
            }
            if let Some(event) = self.unfinished.take() {
                return self.next_part(event).await;
            }
            if let Some(steps) = &mut self.spanning {
                let step = steps.recv().await?;
                self.on_spanning_step(step);
                continue;
            }
            if !self.fetched.is_empty() {
                self.convert_fetched();
                continue;
            }
            // The client resumes from the last position that it has received.
            self.log_pin.advance(self.sent);
            let parked = if self.is_caught_up {
                self.dispatcher.park(&self.prefix, self.read)
            } else {
                None
            };
            match parked {
                Some(parked) => self.wait(parked).await?,
                None => self.fetch().await?,
            }
        }
    }

    /// Skips the entries of other prefixes, until one matches or a checkpoint is due.
    async fn wait(&mut self, parked: ParkedFeed) -> Option<()> {
        match parked.wait(self.sent_at).await? {
            Wakeup::Read(skipped_through) => {
                self.read = self.read.max(skipped_through);
                self.is_caught_up = false;
            }
            Wakeup::Checkpoint(skipped_through) => {
                self.read = self.read.max(skipped_through);
                self.send_checkpoint();
            }
        }
        Some(())
    }

    /// Fetches at least one entry.
    async fn fetch(&mut self) -> Option<()> {
        let next = self.read.index.next();
        let view = Arc::clone(&*self.view.wait_for(|view| next <= view.commit).await.ok()?);
        if view.first > next {
            return None;
        }
        self.fetched = self.dispatcher.read(next, view.commit).await?.into();
        self.is_caught_up = self.fetched.back()?.position.index >= view.commit;
        if self.fetched.front().is_some_and(is_part) {
            self.fetched.clear();
            let event = SpanningEvent {
                dispatcher: self.dispatcher.clone(),
                index: next,
                commit: view.commit,
                prefix: self.prefix.slice(1..),
                skew: self.time.skew(),
                sends_values: self.sends_values,
                values: self.values.take(),
            };
            self.spanning = Some(event.start());
        }
        Some(())
    }

    fn on_spanning_step(&mut self, step: SpanningStep) {
        match step {
            SpanningStep::Part(text) => self.ready.push_back(Chunk::Written(text)),
            SpanningStep::End { last, position, values } => {
                self.spanning = None;
                self.values = *values;
                self.read = position;
                self.is_caught_up = position.index >= self.view.borrow().commit;
                self.ready.push_back(last.map_or_else(|| checkpoint(position), Chunk::Written));
                self.mark_sent();
            }
        }
    }

    /// Converts the fetched entries to events, up to the first one that needs the value of a collection.
    fn convert_fetched(&mut self) {
        while let Some(entry) = self.fetched.pop_front() {
            self.read = entry.position;
            self.skipped_bytes += entry.command.len() as u64;
            if let Some(text) = self.shared_event(&entry) {
                self.values.skip(&entry);
                self.ready.push_back(Chunk::Written(text));
                self.mark_sent();
                continue;
            }
            let Some(event) = self.format().event(&entry) else { continue };
            if self.sends_values && event.changes.iter().any(lacks_value) {
                let collections = self.values.advance(&entry);
                self.unfinished = Some(CollectionEvent::new(event, Some(collections)));
                return;
            }
            self.values.skip(&entry);
            if entry.command.len() > MAX_UNSPLIT_WRITE_BYTES {
                self.unfinished = Some(CollectionEvent::new(event, None));
                return;
            }
            let chunk = if entry.command.len() < MIN_SHARED_BYTES {
                encode(&event).into()
            } else {
                self.deduplicate(sse::written([encode(&event)]))
            };
            self.ready.push_back(chunk);
            self.mark_sent();
        }
        // An idle feed keeps no buffer.
        self.fetched.shrink_to_fit();
        let is_due = self.read.index.0 - self.sent.0 >= CHECKPOINT_ENTRIES
            || self.skipped_bytes >= CHECKPOINT_BYTES
            || self.sent_at.elapsed() >= CHECKPOINT_INTERVAL;
        if self.ready.is_empty() && is_due {
            self.send_checkpoint();
        }
    }

    /// Returns the event of a large entry, if one feed can encode it for all.
    fn shared_event(&self, entry: &Entry) -> Option<Bytes> {
        if !(MIN_SHARED_BYTES..=MAX_UNSPLIT_WRITE_BYTES).contains(&entry.command.len()) {
            return None;
        }
        let format = self.format();
        let changes = format.plain_changes(entry)?;
        let text = || sse::written(format.event(entry).as_ref().map(encode));
        Some(self.dispatcher.events().get_or_encode(entry.position, changes, text))
    }

    fn deduplicate(&self, text: Bytes) -> Chunk {
        Chunk::Written(self.dispatcher.events().deduplicate(self.read, text))
    }

    fn format(&self) -> EventFormat<'_> {
        let prefix = &self.prefix[1..];
        EventFormat { prefix, skew: self.time.skew(), max_element_bytes: MAX_EVENT_ELEMENT_BYTES }
    }

    async fn next_part(&mut self, mut event: CollectionEvent) -> Option<Chunk> {
        // The future is large, and most feeds never need it.
        let part = match Box::pin(event.next_part(&mut self.values)).await {
            Ok(part) => part,
            Err(error) => {
                tracing::warn!(%error, "change feed ended because it cannot read a collection");
                return None;
            }
        };
        if event.is_sent() {
            self.mark_sent();
        } else {
            self.unfinished = Some(event);
        }
        Some(self.deduplicate(part))
    }

    /// Sends the position that was read, unless the client has it.
    fn send_checkpoint(&mut self) {
        if self.sent < self.read.index {
            self.ready.push_back(checkpoint(self.read));
        }
        self.mark_sent();
    }

    fn mark_sent(&mut self) {
        self.sent = self.read.index;
        self.sent_at = Instant::now();
        self.skipped_bytes = 0;
    }
}

fn encode(event: &KeyChangeEvent) -> Event {
    let encoded = Event::json(event).expect("a change is always serializable");
    encoded.named("change").id(event.position)
}

/// Builds a checkpoint: an SSE `id` without data.
fn checkpoint(at: Position) -> Chunk {
    Chunk::Written(format!("id: {}\n\n", to_wire(at)).into())
}
