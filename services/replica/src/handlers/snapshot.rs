//! `GET /v1/snapshot`: the whole committed state, while serving.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use api::headers;
use api::problem::{Code, ProblemDetails};
use api::replica::SNAPSHOT;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use bytes::Bytes;
use chassis::problem::Problem;
use futures_util::StreamExt as _;
use http::{HeaderValue, header};
use replication::command::Space;
use replication::digest::{Sum, of_record};
use replication::slots::{Mark, Slot, SlotSet, Table};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::described::GroupParameter;
use super::kv::item;
use crate::driver::table_key;
use crate::engine::{EngineError, Snapshot};
use crate::read::ReadError;
use crate::replica::ReplicaHandle;
use crate::status::position;

/// Chunks that wait for the network.
const CHUNKS_MAX: usize = 8;
const CHUNK_BYTES: usize = 256 * 1024;
/// How long the log is kept for whoever has loaded a snapshot, to follow from there.
const RETURNS_WITHIN: Duration = Duration::from_secs(60);

pub(super) fn router() -> Router<ReplicaHandle> {
    Router::new().route(SNAPSHOT, get(snapshot))
}

/// Download a snapshot
///
/// Streams the committed state as NDJSON: a header line with the position and digest, one line per
/// key, and a final line with the key count and checksum. A download without the final line is
/// incomplete.
///
/// `quartet-replica restore` creates a data directory from the file. `GET /v1/changes?from=` with
/// the header's position continues without a gap: the node retains the log during the download and
/// for one minute afterwards.
#[utoipa::path(
    get, path = "/v1/snapshot", tag = "replication",
    params(GroupParameter),
    responses(
        (status = 200, content_type = "application/x-ndjson", body = String,
            description = "The snapshot, one JSON object per line."),
        (status = 503, body = ProblemDetails,
            description = "The storage engine is still applying the log, or the node is \
                           quarantined.")
    )
)]
pub(super) async fn snapshot(State(replica): State<ReplicaHandle>) -> Result<Response, Problem> {
    if let Some(doubt) = replica.view().doubt {
        return Err(ReadError::Doubtful(doubt).into());
    }
    let commit = replica.view().commit;
    if !replica.carried_out(commit, replica.until(None)).await {
        let detail = "the storage engine is still applying the log; retry shortly";
        return Err(Problem::new(Code::TooStale, detail));
    }
    // Who loads it goes on with the changes behind it.
    let hold = replica.shared.holds.hold(commit).lingering(RETURNS_WITHIN);
    let engine = Arc::clone(&replica.view().engine);
    let of = Arc::clone(&engine);
    let pin = tokio::task::spawn_blocking(move || of.snapshot()).await;
    let pinned = pin.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
    let pinned = pinned.map_err(|error| replica.unread(&engine, error))?;
    let (chunks, body) = mpsc::channel(CHUNKS_MAX);
    let (group, mark) = (replica.shared.config.replication.group.clone(), replica.mark());
    tokio::task::spawn_blocking(move || {
        if let Err(error) = write(&*pinned, (&group, mark), &chunks) {
            let error = replica.unread(&engine, error);
            tracing::error!(%error, "snapshot download aborted by a read error");
        }
    });
    let body = ReceiverStream::new(body).map(move |chunk| {
        // Ends with the body.
        let _held = &hold;
        Ok::<Bytes, std::convert::Infallible>(chunk)
    });
    let ndjson = HeaderValue::from_static(headers::NDJSON);
    Ok(([(header::CONTENT_TYPE, ndjson)], Body::from_stream(body)).into_response())
}

fn write(
    snapshot: &dyn Snapshot,
    (group, mark): (&str, Option<Mark>),
    chunks: &mpsc::Sender<Bytes>,
) -> Result<(), EngineError> {
    let applied = snapshot.applied();
    let digest = snapshot.root().to_string();
    let first = json!({
        "group": group,
        "position": position(applied.head.position),
        "digest": digest,
        "algorithm": replication::digest::ALGORITHM,
    });
    let mut chunk = line(&first);
    let slots = slots(snapshot, mark)?;
    let (mut count, mut records) = (0_u64, Sum::default());
    for record in snapshot.records(Bound::Included(Space::User.key(b""))) {
        let (key, record) = record?;
        let slot = Slot::of_stored(&key, None);
        if !slot.is_some_and(|slot| slots.contains(slot)) {
            continue;
        }
        records = records.plus(of_record(&key, &record));
        chunk.extend(line(&item(&key, &record, mark)));
        count += 1;
        if CHUNK_BYTES <= chunk.len()
            && chunks.blocking_send(std::mem::take(&mut chunk).into()).is_err()
        {
            // The caller has gone.
            return Ok(());
        }
    }
    chunk.extend(line(&json!({ "end": true, "count": count, "records": records.to_string() })));
    let _ = chunks.blocking_send(chunk.into());
    Ok(())
}

/// The slots whose keys are this group's in that state.
fn slots(snapshot: &dyn Snapshot, mark: Option<Mark>) -> Result<SlotSet, EngineError> {
    if mark.is_none() {
        return Ok(SlotSet::ALL);
    }
    let key = table_key();
    let first = snapshot.records(Bound::Included(key.clone())).next().transpose()?;
    let table = first.filter(|(found, _)| *found == key);
    let table = table.and_then(|(_, record)| Table::decode(&record.value).ok());
    Ok(table.map(|table| *table.mine()).unwrap_or_default())
}

fn line(value: &impl serde::Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).expect("a snapshot line is always serializable");
    line.push(b'\n');
    line
}
