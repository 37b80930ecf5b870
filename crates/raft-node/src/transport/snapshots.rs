//! Serves snapshots to peers, with range requests for resuming a transfer.

use std::ops::Range;
use std::sync::Arc;

use api::problem::{Code, ProblemDetails};
use bytes::Bytes;
use consensus::{GroupId, Index, NodeId, Term};
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use storage::snapshot::{SnapshotError, SnapshotReader};
use telemetry::metrics::Counter;
use tokio::sync::OwnedSemaphorePermit;

use super::entries::Source;
use super::open_snapshots::OpenSnapshots;
use super::peers::Shared;
use super::priority::ResponsePacer;
use super::respond::{self, BodyError, PeerBody, problem};

const PREFIX: &str = "/peer/v1/snapshots/";
/// Bytes read from the disk at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// The term of the last entry that a snapshot covers.
pub(super) const TERM: HeaderName = HeaderName::from_static("x-quartet-term");
/// CRC-32C of the whole snapshot, 8 hex digits.
pub(super) const CRC: HeaderName = HeaderName::from_static("x-quartet-crc32c");
/// The requester's node ID, for metrics and for the priority of the copy.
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
    let pacer = ResponsePacer::new(shared, group, headers);
    let bytes = || storage::internal::file_size(&shared.snapshots.path(group)).unwrap_or(u64::MAX);
    let Some(permit) = shared.transfer_permit(pacer.is_urgent(), bytes).map(Arc::new) else {
        return respond::overloaded("too many snapshot transfers are in progress; retry shortly");
    };
    let is_resumed = headers.contains_key(header::RANGE);
    if !is_resumed {
        // The receiver rejects a corrupt snapshot, but only this node can write it again. The check
        // runs beside the transfer, so that a large file does not delay the response.
        let store = shared.snapshots.clone();
        let permit = Arc::clone(&permit);
        let stop = shared.stop.clone();
        let scrub = move || (store.scrub(group, &mut |_| !stop.is_cancelled()), permit);
        runtime::spawn_blocking("scrub_snapshot", scrub);
    }
    let still_open = if is_resumed { shared.open_snapshots.get(group, index) } else { None };
    let reader = match still_open {
        Some(reader) => reader,
        None => match open(shared, group, index, source).await {
            Ok(reader) => reader,
            Err(response) => return *response,
        },
    };
    let etag = etag(reader.index(), reader.term(), reader.crc());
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
    let term = reader.term();
    let crc = reader.crc();
    let mut response = Response::new(());
    pacer.announce(response.headers_mut());
    let files = shared.open_snapshots.clone();
    let transfer =
        Transfer { group, files, reader, range: from..end, pacer, sent, _permit: permit };
    let mut response = response.map(|()| transfer.into_body());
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

/// Opens the group's snapshot, or returns the error response if it does not end at `index`.
async fn open(
    shared: &Shared,
    group: GroupId,
    index: Index,
    source: Option<&Source>,
) -> Result<Arc<SnapshotReader>, Box<Response<PeerBody>>> {
    let store = shared.snapshots.clone();
    let response = match runtime::spawn_blocking("open_snapshot", move || store.reader(group)).await
    {
        Ok(Ok(Some(reader))) if reader.index() == index => {
            let reader = Arc::new(reader);
            shared.open_snapshots.insert(group, &reader);
            return Ok(reader);
        }
        Ok(Ok(found)) => {
            let found = found.map(|found| found.index());
            // A peer requests only a snapshot that this node has offered.
            let was_offered = source.is_some_and(|source| source.has_applied(group, index));
            if found < Some(index) && was_offered {
                shared.snapshots.damaged().add(group);
            }
            missing(group, index, found)
        }
        Ok(Err(error)) => unreadable(group, &error),
        Err(panic) => unreadable(group, &panic),
    };
    Err(Box::new(response))
}

/// Returns a strong validator of a snapshot's contents.
pub(super) fn etag(index: Index, term: Term, crc: u32) -> HeaderValue {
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

/// Returns the node that sent a request, if it named itself.
pub(super) fn requester(headers: &HeaderMap) -> Option<NodeId> {
    let from = headers.get(FROM)?.to_str().ok()?;
    u64::from_str_radix(from, 16).ok().map(NodeId)
}

fn sent_counter(shared: &Shared, headers: &HeaderMap) -> Option<Counter> {
    Some(shared.peer(requester(headers)?)?.metrics.snapshot_sent_bytes.clone())
}

/// The unsent part of one response.
struct Transfer {
    group: GroupId,
    files: OpenSnapshots,
    reader: Arc<SnapshotReader>,
    range: Range<u64>,
    pacer: ResponsePacer,
    sent: Option<Counter>,
    _permit: Arc<OwnedSemaphorePermit>,
}

impl Transfer {
    fn into_body(self) -> PeerBody {
        BodyExt::boxed_unsync(StreamBody::new(stream::try_unfold(self, Self::next_chunk)))
    }

    async fn next_chunk(mut self) -> Result<Option<(Frame<Bytes>, Self)>, BodyError> {
        let Range { start, end } = self.range;
        if start == end {
            return Ok(None);
        }
        let len = usize::try_from(end - start).unwrap_or(usize::MAX).min(CHUNK_BYTES);
        self.pacer.pace(len).await?;
        let reader = self.reader.clone();
        let read = runtime::spawn_blocking("read_snapshot", move || reader.read(start, len));
        let chunk = read.await?.map_err(log_read_error)?;
        if let Some(sent) = &self.sent {
            sent.add(chunk.len() as u64);
        }
        self.range.start += len as u64;
        if self.range.start == self.reader.body_len() {
            self.files.note_sent(self.group, self.reader.index());
        }
        Ok(Some((Frame::data(chunk), self)))
    }
}

/// Logs the cause, since the receiver only sees a truncated body.
fn log_read_error(error: SnapshotError) -> BodyError {
    tracing::error!(%error, "cannot read a snapshot during a transfer");
    error.into()
}
