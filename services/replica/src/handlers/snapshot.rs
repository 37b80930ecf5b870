//! `GET /v1/snapshot`: streams a backup while the node serves requests.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use api::headers;
use api::problem::{Code, ProblemDetails};
use api::replica::{Consistency, Item, SNAPSHOT};
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::clock_file::Skew;
use chassis::extract::Query;
use chassis::problem::Problem;
use chassis::routing::get;
use futures_util::StreamExt as _;
use http::request::Parts;
use http::{HeaderValue, header};
use redis::elements::{CollectionId, backup_digest, is_header};
use replication::command::Space;
use replication::digest::{Sum, of_record};
use replication::slots::{GroupTag, Slot, SlotSet, Table};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Result;
use super::input::{invalid, request_deadline};
use super::item::{in_wall_time, item};
use super::openapi::GroupParameter;
use crate::blocking;
use crate::encoding::element_line::{ElementLine, HeaderLine};
use crate::encoding::to_wire;
use crate::replica::ReplicaHandle;
use crate::replica::backup::LocalState;
use crate::replica::collections::{compact_record, omitted_content_type, stored_value};
use crate::store::elements::CollectionRecords;
use crate::store::engine::{EngineError, Snapshot};
use crate::store::slot_table::table_key;

/// Capacity of the queue between the reader thread and the response body.
const CHUNKS_MAX: usize = 2;
const CHUNK_BYTES: usize = 256 * 1024;
/// A restore or a forced recovery continues at this epoch or above. A snapshot of such a history
/// lists its epochs, so that the positions that were lost stay lost after the next restore.
const RECOVERED_EPOCH_MIN: u64 = 1024;
/// Time for which the log stays pinned after a download, so that the client can follow the changes.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn router() -> Router<ReplicaHandle> {
    Router::new().route(SNAPSHOT, get(snapshot))
}

#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(super) struct SnapshotQuery {
    /// Return this node's local data without checking that it is current. It may lack acknowledged
    /// writes and contain unacknowledged ones. Default: false.
    stale: bool,
    /// `eventual` has the same effect as `stale=true`. Every other level returns a current snapshot.
    consistency: Option<Consistency>,
    /// Write a large Redis collection of up to 1 MiB as one line with its whole value. Default: the
    /// setting `redis.snapshot_values`.
    values: Option<bool>,
}

/// Download a snapshot
///
/// Streams the committed state as NDJSON: a header line with the position and digest, one line per
/// key, and a final line with the key count and checksum. A download without the final line is
/// incomplete. In a sharded store it covers one group, whose hash slots the header lists. The line of
/// a large Redis collection or a stream has the field `collection` and no value. It is followed by lines
/// with the field `element`, which hold its contents in an internal form. With `values=true`, that
/// applies only to streams and to collections above 1 MiB.
///
/// The snapshot contains every write that was acknowledged before the request. A node that cannot
/// confirm this with the primary rejects the request unless `stale=true` is set.
///
/// `quartet-replica restore` creates a data directory from the file. `GET /v1/changes?from=` with
/// the header's position continues without a gap: the node retains the log during the download and
/// for one minute afterwards.
#[utoipa::path(
    get, path = "/v1/snapshot", tag = "replication",
    params(SnapshotQuery, GroupParameter),
    responses(
        (status = 200, content_type = "application/x-ndjson", body = String,
            description = "The snapshot, one JSON object per line."),
        (status = 503, body = ProblemDetails,
            description = "`too-stale`: this node is not caught up, or has never held data. `overloaded`: it is already serving 8 downloads.")
    )
)]
pub(super) async fn snapshot(
    State(replica): State<ReplicaHandle>,
    Query(query): Query<SnapshotQuery>,
    parts: Parts,
) -> Result<Response> {
    if let Some(level) =
        query.consistency.filter(|level| query.stale && *level != Consistency::Eventual)
    {
        let level = level.as_str();
        return Err(invalid(&format!("stale=true contradicts consistency={level}; remove one")));
    }
    let is_stale = query.stale || query.consistency == Some(Consistency::Eventual);
    if !is_stale {
        let caught_up = replica.catch_up(&parts.headers, request_deadline(&replica, &parts)).await;
        caught_up.map_err(|reason| not_caught_up(&replica, &reason))?;
    }
    if matches!(replica.view().pending_claim(), Ok(Some(_))) {
        let detail = "the restore of this group has not finished; see GET /v1/slots";
        return Err(Problem::new(Code::TooStale, detail));
    }
    let permit = replica.shared.read_limits.snapshot()?;
    let view = replica.view();
    let engine = Arc::clone(&view.engine);
    // The client may continue with the changes after the snapshot.
    let applied = engine.applied().head.index();
    let log_pin = replica.shared.pins.pin(applied).lingering(RECONNECT_TIMEOUT);
    let pin = move || {
        if is_stale {
            LocalState::pin(&view).map(|state| Arc::new(state) as Arc<dyn Snapshot>)
        } else {
            view.engine.snapshot()
        }
    };
    let pinned = blocking::run("pin_snapshot", pin)
        .await
        .map_err(|error| replica.read_error(&engine, error))?;
    if is_stale && has_no_data(&*pinned).map_err(|error| replica.read_error(&engine, error))? {
        let detail = format!(
            "node `{}` has no data to back up; take the snapshot from another node",
            replica.shared.node
        );
        return Err(Problem::new(Code::TooStale, detail));
    }
    let skew = replica.shared.time.skew();
    let (chunks, body) = mpsc::channel(CHUNKS_MAX);
    let group = replica.shared.config.replication.group.clone();
    let tag = replica.tag();
    let has_values = query.values.unwrap_or(replica.shared.config.redis.snapshot_values);
    let form = if has_values { CollectionForm::Value } else { CollectionForm::Elements };
    runtime::spawn_blocking("write_snapshot", move || {
        if let Err(error) = write(&*pinned, &Origin { group, tag, skew }, form, &chunks) {
            let error = replica.read_error(&engine, error);
            tracing::error!(%error, "snapshot download aborted by a read error");
        }
    });
    let body = ReceiverStream::new(body).map(move |chunk| {
        // The body owns the pin and the permit.
        let _guards = (&log_pin, &permit);
        Ok::<Bytes, std::convert::Infallible>(chunk)
    });
    let ndjson = HeaderValue::from_static(headers::NDJSON);
    Ok(([(header::CONTENT_TYPE, ndjson)], Body::from_stream(body)).into_response())
}

fn not_caught_up(replica: &ReplicaHandle, reason: &str) -> Problem {
    let detail = format!(
        "node `{}` cannot confirm that its data is current ({reason}); take the snapshot from \
         another node, or pass stale=true (--stale) to accept one that may lack acknowledged writes",
        replica.shared.node
    );
    Problem::new(Code::TooStale, detail)
}

/// Returns whether the node has never stored a write: it has no entries, or only those that start an epoch.
fn has_no_data(snapshot: &dyn Snapshot) -> Result<bool, EngineError> {
    let at = snapshot.applied().head.position;
    let has_only_epoch_starts = at.index.0 <= at.epoch.0;
    let first = snapshot.records(Bound::Included(Space::User.key(b""))).next().transpose()?;
    Ok(has_only_epoch_starts && first.is_none())
}

/// The node that serves a snapshot.
struct Origin {
    group: String,
    tag: Option<GroupTag>,
    skew: Skew,
}

/// The form in which a snapshot has a large collection that would fit into one record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CollectionForm {
    Value,
    Elements,
}

fn write(
    snapshot: &dyn Snapshot,
    origin: &Origin,
    form: CollectionForm,
    chunks: &mpsc::Sender<Bytes>,
) -> Result<(), EngineError> {
    let Origin { ref group, tag, skew } = *origin;
    let applied = snapshot.applied();
    let digest = snapshot.root().to_string();
    let mut first = json!({
        "group": group,
        "position": to_wire(applied.head.position),
        "digest": digest,
        "algorithm": replication::digest::ALGORITHM,
    });
    let slots = slots(snapshot, tag)?;
    if tag.is_some() {
        first["slots"] = slots.to_string().into();
    }
    if applied.head.position.epoch.0 >= RECOVERED_EPOCH_MIN {
        first["epochs"] = json!(applied.epochs);
    }
    let mut lines = LineWriter { chunks, chunk: Vec::new(), is_closed: false };
    lines.write(&first);
    let mut count = 0_u64;
    let mut records = Sum::default();
    for record in snapshot.records(Bound::Included(Space::User.key(b""))) {
        let (key, record) = record?;
        let slot = Slot::of_stored(&key, None);
        if !slot.is_some_and(|slot| slots.contains(slot)) {
            continue;
        }
        let mut record = in_wall_time(record, skew);
        if form == CollectionForm::Value
            && is_header(&record)
            && let Some(value) = stored_value(snapshot, &key)?
        {
            record = compact_record(&record, value);
        }
        records = records.plus(of_record(&key, &record));
        let item = item(&key, &record, tag);
        if is_header(&record) {
            let content_type = record.content_type.as_deref().map(omitted_content_type);
            lines.write(&HeaderLine::encode(Item { content_type, ..item }, &record));
        } else {
            lines.write(&item);
        }
        count += 1;
        if let Some(id) = CollectionId::of_header(&record) {
            records = records.plus(write_elements(snapshot, &key, id, &mut lines)?);
        }
        if lines.is_closed {
            return Ok(());
        }
    }
    lines.write(&json!({ "end": true, "count": count, "records": records.to_string() }));
    lines.flush();
    Ok(())
}

/// Writes the elements of the collection at `key`, and returns their digest.
fn write_elements(
    snapshot: &dyn Snapshot,
    key: &[u8],
    id: CollectionId,
    lines: &mut LineWriter<'_>,
) -> Result<Sum, EngineError> {
    let mut digest = Sum::default();
    let mut elements = CollectionRecords::new(snapshot, id)?;
    while !lines.is_closed
        && let Some(element) = elements.read()?
    {
        lines.write(&ElementLine::encode(&element));
        digest = digest.plus(backup_digest(key, &element.subkey, element.value));
    }
    Ok(digest)
}

/// Returns the slots that this group owns in `snapshot`.
fn slots(snapshot: &dyn Snapshot, tag: Option<GroupTag>) -> Result<SlotSet, EngineError> {
    if tag.is_none() {
        return Ok(SlotSet::ALL);
    }
    let table = snapshot.get(&table_key())?.and_then(|record| Table::decode(&record.value).ok());
    Ok(table.map(|table| *table.mine()).unwrap_or_default())
}

/// Sends lines to the response body in chunks.
struct LineWriter<'a> {
    chunks: &'a mpsc::Sender<Bytes>,
    chunk: Vec<u8>,
    /// The client has disconnected.
    is_closed: bool,
}

impl LineWriter<'_> {
    fn write(&mut self, value: &impl serde::Serialize) {
        serde_json::to_writer(&mut self.chunk, value)
            .expect("a snapshot line is always serializable");
        self.chunk.push(b'\n');
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.is_closed |=
            self.chunks.blocking_send(std::mem::take(&mut self.chunk).into()).is_err();
    }
}
