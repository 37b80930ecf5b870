//! Serves snapshots to peers, with range requests for resuming a transfer.

use std::ops::Range;
use std::sync::Arc;

use api::problem::{Code, ProblemDetails};
use bytes::Bytes;
use consensus::{GroupId, Index};
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use storage::snapshot::{SnapshotError, SnapshotReader};
use telemetry::metrics::Counter;
use tokio::sync::OwnedSemaphorePermit;

use super::entries::Source;
use super::peers::Shared;
use super::respond::{self, BodyError, PeerBody, problem};

const PREFIX: &str = "/peer/v1/snapshots/";
/// Bytes read from the disk at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// The term of the last entry that a snapshot covers.
pub(super) const TERM: HeaderName = HeaderName::from_static("x-quartet-term");
/// CRC-32C of the whole snapshot, 8 hex digits.
pub(super) const CRC: HeaderName = HeaderName::from_static("x-quartet-crc32c");
/// The requester's node ID, for metrics.
pub(super) const FROM: &str = "x-quartet-from";

pub(super) fn path(group: GroupId, index: Index) -> String {
    format!("{PREFIX}{group}/{index}")
}

/// Extracts the group and index from a path.
pub(super) fn parse(path: &str) -> Option<(GroupId, Index)> {
    let (group, index) = path.strip_prefix(PREFIX)?.split_once('/')?;
    Some((GroupId(group.parse().ok()?), Index(index.parse().ok()?)))
}

pub(super) async fn serve(
    shared: &Shared,
    group: GroupId,
    index: Index,
    headers: &HeaderMap,
    source: Option<&Source>,
) -> Response<PeerBody> {
    let Ok(permit) = shared.snapshot_permits.clone().try_acquire_owned().map(Arc::new) else {
        return respond::overloaded("too many snapshot transfers are in progress; retry shortly");
    };
    let store = shared.snapshots.clone();
    if !headers.contains_key(header::RANGE) {
        // The receiver rejects a corrupt snapshot, but only this node can write it again. The check
        // runs beside the transfer, so that a large file does not delay the response.
        let (store, permit) = (store.clone(), Arc::clone(&permit));
        tokio::task::spawn_blocking(move || (store.scrub(group, &mut |_| true), permit));
    }
    let opened = tokio::task::spawn_blocking(move || store.reader(group)).await;
    let reader = match opened {
        Ok(Ok(Some(reader))) if reader.index() == index => reader,
        Ok(Ok(found)) => {
            let found = found.map(|found| found.index());
            // A peer requests only a snapshot that this node has offered.
            if found < Some(index) && source.is_some_and(|it| it.has_applied(group, index)) {
                shared.snapshots.damaged().add(group);
            }
            return missing(group, index, found);
        }
        Ok(Err(error)) => return unreadable(group, &error),
        Err(panic) => return unreadable(group, &panic),
    };
    let etag = etag(&reader);
    if headers.get(header::IF_MATCH).is_some_and(|expected| *expected != etag) {
        let detail = "the snapshot has changed; restart the transfer";
        return problem(Code::PreconditionFailed, detail);
    }
    let len = reader.body_len();
    let range = headers.get(header::RANGE).and_then(|range| parse_range(range.to_str().ok()?));
    let (from, end) = match range {
        None => (0, len),
        Some((from, last)) if from < len => (from, last.map_or(len, |last| (last + 1).min(len))),
        Some(_) => {
            let detail = format!("the snapshot is only {len} bytes long");
            let mut response = problem(Code::RangeNotSatisfiable, detail);
            insert(&mut response, header::CONTENT_RANGE, format!("bytes */{len}"));
            return response;
        }
    };
    let sent = sent_counter(shared, headers);
    let (term, crc) = (reader.term(), reader.crc());
    let mut response = Response::new(stream_range(shared, reader, from..end, permit, sent));
    if range.is_some() {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        let content_range = format!("bytes {from}-{}/{len}", end - 1);
        insert(&mut response, header::CONTENT_RANGE, content_range);
    }
    insert(&mut response, header::CONTENT_LENGTH, end - from);
    insert(&mut response, header::CONTENT_TYPE, "application/octet-stream");
    insert(&mut response, header::ACCEPT_RANGES, "bytes");
    insert(&mut response, TERM, term);
    insert(&mut response, CRC, format!("{crc:08x}"));
    response.headers_mut().insert(header::ETAG, etag);
    response
}

/// Returns a strong validator of the snapshot's contents.
fn etag(reader: &SnapshotReader) -> HeaderValue {
    let (index, term, crc) = (reader.index(), reader.term(), reader.crc());
    HeaderValue::try_from(format!("\"{index}-{term}-{crc:08x}\"")).expect("the ETag is valid ASCII")
}

fn insert(response: &mut Response<PeerBody>, name: HeaderName, value: impl ToString) {
    if let Ok(value) = HeaderValue::try_from(value.to_string()) {
        response.headers_mut().insert(name, value);
    }
}

/// Parses `bytes=<from>-[<last>]`. Other forms are ignored, as RFC 9110 allows.
fn parse_range(range: &str) -> Option<(u64, Option<u64>)> {
    let (from, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let from = from.parse().ok()?;
    let last = match last {
        "" => None,
        last => Some(last.parse().ok().filter(|last| (from..u64::MAX).contains(last))?),
    };
    Some((from, last))
}

fn missing(group: GroupId, index: Index, newest: Option<Index>) -> Response<PeerBody> {
    match newest {
        Some(newest) if index < newest => {
            let detail =
                format!("group {group} has a newer snapshot; wait for the leader to offer it");
            let mut details = ProblemDetails::new(Code::Compacted, detail);
            details.extensions.insert("newest_index".to_owned(), newest.0.into());
            respond::from_details(&details)
        }
        _ => {
            let detail = format!("this node has no snapshot of group {group} at index {index}");
            problem(Code::NotFound, detail)
        }
    }
}

fn unreadable(group: GroupId, error: &dyn std::error::Error) -> Response<PeerBody> {
    tracing::error!(%group, error = %error, "cannot open a snapshot for a peer");
    problem(Code::Internal, "cannot read the snapshot; see the serving node's log for the cause")
}

fn sent_counter(shared: &Shared, headers: &HeaderMap) -> Option<Counter> {
    let from = headers.get(FROM)?.to_str().ok()?;
    let node = consensus::NodeId(u64::from_str_radix(from, 16).ok()?);
    Some(shared.peer(node)?.metrics.snapshot_sent_bytes.clone())
}

/// Streams `range` in chunks, and holds `permit` until the last one.
fn stream_range(
    shared: &Shared,
    reader: SnapshotReader,
    range: Range<u64>,
    permit: Arc<OwnedSemaphorePermit>,
    sent: Option<Counter>,
) -> PeerBody {
    let (reader, throttle, end) = (Arc::new(reader), shared.send_throttle.clone(), range.end);
    let chunks = stream::try_unfold((range.start, permit, sent), move |(at, permit, sent)| {
        let (reader, throttle) = (reader.clone(), throttle.clone());
        async move {
            if at == end {
                return Ok(None);
            }
            let len = usize::try_from(end - at).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            throttle.take(len).await;
            let read = tokio::task::spawn_blocking(move || reader.read(at, len));
            let chunk: Bytes = read.await.map_err(BodyError::from)?.map_err(log_read_error)?;
            if let Some(sent) = &sent {
                sent.add(chunk.len() as u64);
            }
            Ok::<_, BodyError>(Some((Frame::data(chunk), (at + len as u64, permit, sent))))
        }
    });
    BodyExt::boxed_unsync(StreamBody::new(chunks))
}

/// Logs the cause, since the receiver only sees a truncated body.
fn log_read_error(error: SnapshotError) -> BodyError {
    tracing::error!(%error, "cannot read a snapshot during a transfer");
    error.into()
}
