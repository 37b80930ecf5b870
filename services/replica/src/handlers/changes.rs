//! `GET /v1/changes`: committed entries as they come.

use std::collections::VecDeque;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use api::problem::{Code, ProblemDetails};
use api::replica::{CHANGES, Change, ChangeEvent, ChangeKind, Position as WirePosition};
use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use chassis::clock_file::Skew;
use chassis::extract::Query;
use chassis::problem::Problem;
use chassis::sse::{self, Event, Piece};
use futures_util::{Stream, stream};
use http::request::Parts;
use replication::command::{Change as Logged, Command, Space};
use replication::{Entry, Index, Position};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::kv::{give_up_at, parameter, text_or_base64};
use super::openapi::GroupParameter;
use super::problem::not_read;
use super::{input, sharding};
use crate::driver::visible;
use crate::log::Log;
use crate::log::pins::Hold;
use crate::replica::ReplicaHandle;
use crate::replica::read::ReadError;
use crate::replica::status::position;
use crate::time::GroupTime;
use crate::view::View;

/// Bytes of log read at once.
const READ_BYTES: usize = 256 * 1024;
/// The client is told how far it is after so many entries, so many bytes or so much time without an event:
/// at another node nobody keeps the log for it.
const SILENT_ENTRIES: u64 = 1000;
const SILENT_BYTES: usize = 1024 * 1024;
const SILENT_FOR: Duration = Duration::from_secs(5);
/// The log is kept for a client whose connection broke.
const RETURNS_WITHIN: Duration = Duration::from_secs(60);

pub(super) fn router() -> Router<(ReplicaHandle, CancellationToken)> {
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
}

/// Stream changes
///
/// Streams committed changes in log order as server-sent events. An event's ID is its log position,
/// so `Last-Event-ID` resumes the stream on any node, also after a failover. An `id:` line without
/// data is a checkpoint: the stream starts with one, and sends more while only keys outside
/// `prefix` change.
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
        (status = 200, content_type = "text/event-stream",
            description = "An SSE stream of `change` events. The `data` of each is a ChangeEvent."),
        (status = 409, body = ProblemDetails,
            description = "`history-lost`: the position was discarded in a failover. \
                           `last_common` is the last position that survived."),
        (status = 410, body = ProblemDetails,
            description = "`compacted`: the log does not reach back to this position. Start from \
                           the `snapshot`."),
        (status = 503, body = ProblemDetails,
            description = "This node did not reach the position before the deadline.")
    )
)]
pub(super) async fn changes(
    State((replica, draining)): State<(ReplicaHandle, CancellationToken)>,
    Query(query): Query<ChangesQuery>,
    parts: Parts,
) -> Result<Response, Problem> {
    let last = sse::last_event_id(&parts.headers).map(WirePosition::from_str).transpose();
    let last = last.map_err(|error| input::invalid(&format!("invalid Last-Event-ID: {error}")))?;
    let prefix = parameter(parts.uri.query().unwrap_or_default(), "prefix")?;
    let from = last.or(query.from).map(|from| sharding::place(&replica, from)).transpose()?;
    let until = give_up_at(&replica, &parts);
    let begun = from.unwrap_or_else(|| {
        let view = replica.view();
        visible(view.commit, &view.epochs)
    });
    // Before looking whether it is still there.
    let hold = replica.shared.holds.hold(begun.index).lingering(RETURNS_WITHIN);
    if let Some(from) = from {
        begin(&replica, from, until).await?;
    }
    let follow = Follow {
        log: replica.shared.log.clone(),
        view: replica.shared.view.clone(),
        time: replica.shared.time.clone(),
        hold,
        prefix: prefix.unwrap_or_default(),
        read: begun,
        told: begun.index,
        told_at: Instant::now(),
        silent_bytes: 0,
        ready: VecDeque::from([place(begun)]),
    };
    Ok(sse::response(follow.pieces(), &draining))
}

/// Whether the stream can begin behind `from`, which has to be committed: what is not could still be
/// another entry by then.
async fn begin(
    replica: &ReplicaHandle,
    from: Position,
    until: std::time::Instant,
) -> Result<(), Problem> {
    let snapshot = |problem: Problem| problem.with("snapshot", sharding::snapshot(replica));
    let view = match replica.reached_for_good(from, until).await {
        Ok(view) => view,
        Err(error @ ReadError::HistoryLost { .. }) => {
            return Err(snapshot(not_read(
                error,
                "Load the snapshot and resume from its position",
            )));
        }
        Err(error) => return Err(error.into()),
    };
    if view.first <= from.index.next() {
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

/// A reader of the log behind the commit index.
struct Follow {
    log: Log,
    view: watch::Receiver<Arc<View>>,
    time: GroupTime,
    hold: Hold,
    prefix: Vec<u8>,
    /// The last entry that was read.
    read: Position,
    /// The last whose position the client knows, and since when.
    told: Index,
    told_at: Instant,
    /// Bytes of log that were read since.
    silent_bytes: usize,
    ready: VecDeque<Piece>,
}

impl Follow {
    fn pieces(self) -> impl Stream<Item = Piece> + Send {
        stream::unfold(self, |mut follow| async move {
            let piece = follow.next().await?;
            Some((piece, follow))
        })
    }

    /// The next piece; nothing if the log was compacted under it: the client comes again and is
    /// told so.
    async fn next(&mut self) -> Option<Piece> {
        loop {
            if let Some(piece) = self.ready.pop_front() {
                return Some(piece);
            }
            // All before it was handed on.
            self.hold.advance(self.read.index);
            let next = self.read.index.next();
            let is_silent = self.told < self.read.index;
            let committed = async {
                let view = self.view.wait_for(|view| next <= view.commit).await.ok()?;
                (view.first <= next).then_some(view.commit)
            };
            tokio::select! {
                commit = committed => self.read(next, commit?).await?,
                () = sleep_until(self.told_at + SILENT_FOR), if is_silent => (),
            }
            let is_long = self.read.index.0 - self.told.0 >= SILENT_ENTRIES
                || self.silent_bytes >= SILENT_BYTES
                || self.told_at + SILENT_FOR <= Instant::now();
            if self.ready.is_empty() && is_long {
                self.ready.push_back(place(self.read));
                self.tells(self.read.index);
            }
        }
    }

    /// Reads entries from `next` on, at least one.
    async fn read(&mut self, next: Index, commit: Index) -> Option<()> {
        let entries = self.log.fetch(next, READ_BYTES).await.ok()?;
        self.read = entries.first()?.position;
        for entry in entries.iter().take_while(|entry| entry.position.index <= commit) {
            self.read = entry.position;
            self.silent_bytes += entry.command.len();
            if let Some(event) = event(entry, &self.prefix, self.time.skew()) {
                self.ready.push_back(event.into());
                self.tells(entry.position.index);
            }
        }
        Some(())
    }

    fn tells(&mut self, index: Index) {
        (self.told, self.told_at, self.silent_bytes) = (index, Instant::now(), 0);
    }
}

/// An id without data: no event, but where the client resumes.
fn place(at: Position) -> Piece {
    Piece::Written(format!("id: {}\n\n", position(at)).into())
}

fn event(entry: &Entry, prefix: &[u8], skew: Skew) -> Option<Event> {
    let changed = changes_under(entry, prefix, skew)?;
    Some(Event::json(&changed).ok()?.named("change").id(changed.position))
}

/// What an entry changed of users' keys, if anything.
pub(super) fn change_event(entry: &Entry, skew: Skew) -> Option<ChangeEvent> {
    changes_under(entry, b"", skew)
}

/// The same of those that begin with `prefix`.
fn changes_under(entry: &Entry, prefix: &[u8], skew: Skew) -> Option<ChangeEvent> {
    let at = position(entry.position);
    let under = Space::User.key(prefix);
    let user = |key: &[u8]| key.starts_with(&under);
    let name = |key: &[u8]| input::encode(key.get(1..).unwrap_or_default());
    let bare = |op, key: &[u8]| Change {
        op,
        key: name(key),
        value: None,
        value_base64: None,
        content_type: None,
        expires_at_ms: None,
    };
    let changes: Vec<Change> = match Command::decode(entry.position, &entry.command).ok()? {
        Command::Found { .. } | Command::Begin | Command::Digest { .. } | Command::Move { .. } => {
            return None;
        }
        Command::Expire { keys } => {
            keys.iter().filter(|key| user(key)).map(|key| bare(ChangeKind::Expire, key)).collect()
        }
        Command::Write { changes } => changes
            .into_iter()
            .filter_map(|change| match change {
                Logged::Delete { key } if user(&key) => Some(bare(ChangeKind::Delete, &key)),
                Logged::Put { key, value, content_type, expires_at_ms } if user(&key) => {
                    let (value, value_base64) = text_or_base64(&value);
                    let expires_at_ms = expires_at_ms.map(|at| skew.to_wall(at));
                    let put = bare(ChangeKind::Put, &key);
                    Some(Change { value, value_base64, content_type, expires_at_ms, ..put })
                }
                Logged::Delete { .. } | Logged::Put { .. } => None,
            })
            .collect(),
    };
    (!changes.is_empty()).then_some(ChangeEvent { position: at, changes })
}
