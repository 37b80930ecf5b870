//! The backfill protocol: fetches ranges of log entries from a peer.
//!
//! ```text
//! POST /peer/v1/entries/{group}?through={index}     first u64, last u64, of each range, ascending
//! 200                                               entries, ascending; then one with index 0
//! entry: index u64, term u64, length u32, kind u8, crc32c u32 of all other fields, payload
//! ```
//!
//! Numbers are little-endian. The end marker lets the client detect a truncated body. A peer that
//! has not applied `through` rejects the request, because it cannot know which entries are still
//! retained. It makes an exception if its log has that entry with the term in the optional header
//! `x-quartet-term`: its log then matches the committed one up to there (Raft §5.3). A member that
//! restarts while the group has no quorum applies nothing, and may be the only source.
//!
//! A request without ranges only reads the response headers. With `x-quartet-after: {index}`, they
//! include `x-quartet-bytes-after`, the estimated size of the peer's entries after that index.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use api::problem::Code;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use consensus::{EntryKind, GroupId, Index, NodeId, Term};
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming as IncomingBody};
use mutex::Mutex;

use storage::{Entry, Wal};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::connect::{LinkError, read_detail};
use super::peers::Shared;
use super::priority::{self, QUORUM_WAITS, ResponsePacer};
use super::respond::{BodyError, PeerBody, full, overloaded, problem};
use super::timeout::pause_tolerant_timeout;
use super::{Transport, TransportConfig, snapshots};

pub(super) const PREFIX: &str = "/peer/v1/entries/";
/// Maximum number of ranges per request.
pub(crate) const RANGES_MAX: usize = 4096;
const RANGE_BYTES: usize = 16;
/// Maximum request size in bytes.
pub(super) const REQUEST_MAX: usize = RANGES_MAX * RANGE_BYTES;
const HEADER_BYTES: usize = 25;
/// Bytes of entries per log read, and maximum bytes per frame of the response.
const CHUNK_BYTES: usize = 256 << 10;
/// A larger entry length indicates corruption.
const ENTRY_MAX: usize = 256 << 20;
const AFTER: HeaderName = HeaderName::from_static("x-quartet-after");
const BYTES_AFTER: HeaderName = HeaderName::from_static("x-quartet-bytes-after");

/// The data from which backfill requests are served.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) wal: Wal,
    pub(crate) applied: AppliedIndexes,
}

/// The applied index of each running group.
pub(crate) type AppliedIndexes = Arc<Mutex<BTreeMap<GroupId, watch::Receiver<Index>>>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum EntriesError {
    #[error("node {0} is not a peer")]
    UnknownPeer(NodeId),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("the response body is truncated or corrupt")]
    Corrupt,
}

/// Extracts the group and `through` from the request target.
pub(super) fn parse(path: &str, query: Option<&str>) -> Option<(GroupId, Index)> {
    let group = path.strip_prefix(PREFIX)?.parse().ok()?;
    let through = query?.strip_prefix("through=")?.parse().ok()?;
    Some((GroupId(group), Index(through)))
}

pub(super) fn is_path(path: &str) -> bool {
    path.starts_with(PREFIX)
}

impl Source {
    pub(super) fn has_applied(&self, group: GroupId, through: Index) -> bool {
        let all = self.applied.lock();
        all.get(&group).is_some_and(|applied| through <= *applied.borrow())
    }
}

/// The entry up to which a request needs the log.
#[derive(Clone, Copy)]
struct RequiredEntry {
    group: GroupId,
    index: Index,
    term: Option<Term>,
}

impl RequiredEntry {
    fn is_applied(self, source: &Source) -> bool {
        source.has_applied(self.group, self.index)
    }

    /// Returns true if the entry is in the uncompacted log of `source`. Installing a snapshot drops
    /// unapplied entries, but it also moves the start of the log past this one.
    fn is_in_log(self, source: &Source) -> bool {
        let Self { group, index, term } = self;
        term.is_some()
            && source.wal.term(group, index) == term
            && source.wal.group(group).is_some_and(|log| (log.first..=log.last).contains(&index))
    }
}

fn number_in(headers: &HeaderMap, name: &HeaderName) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

pub(super) fn serve(
    shared: &Shared,
    source: Source,
    group: GroupId,
    through: Index,
    headers: &HeaderMap,
    ranges: &Bytes,
) -> Response<PeerBody> {
    let Some(ranges) = decode_ranges(ranges.clone(), through) else {
        return problem(
            Code::InvalidRequest,
            "the body must hold ascending ranges up to `through`, 16 bytes each",
        );
    };
    let term = number_in(headers, &snapshots::TERM).map(Term);
    let required = RequiredEntry { group, index: through, term };
    if !required.is_applied(&source) && !required.is_in_log(&source) {
        let detail =
            format!("this replica has not applied entry {through} yet; use another member");
        return problem(Code::Conflict, detail);
    }
    let mut response = Response::new(());
    let binary = HeaderValue::from_static("application/octet-stream");
    response.headers_mut().insert(header::CONTENT_TYPE, binary);
    if let Some(after) = number_in(headers, &AFTER) {
        let bytes = source.wal.bytes_after(group, Index(after));
        response.headers_mut().insert(BYTES_AFTER, bytes.into());
    }
    let pacer = ResponsePacer::new(shared, group, headers);
    pacer.announce(response.headers_mut());
    if ranges.is_empty() {
        return response.map(|()| full(end_marker()));
    }
    let bytes = || source.wal.bytes_after(group, Index(ranges[0].start().0 - 1));
    let Some(permit) = shared.transfer_permit(pacer.is_urgent(), bytes) else {
        return overloaded("too many transfers to peers are in progress; retry shortly");
    };
    let unsent = Bytes::new();
    let transfer =
        Transfer { source, required, ranges: Some(ranges), unsent, pacer, _permit: permit };
    let frames = stream::try_unfold(transfer, Transfer::next_frame);
    response.map(|()| StreamBody::new(frames).boxed_unsync())
}

fn decode_ranges(mut bytes: Bytes, through: Index) -> Option<Vec<RangeInclusive<Index>>> {
    let mut ranges: Vec<RangeInclusive<Index>> = Vec::with_capacity(bytes.len() / RANGE_BYTES);
    while bytes.has_remaining() {
        let first = bytes.try_get_u64_le().ok()?;
        let last = bytes.try_get_u64_le().ok()?;
        let after = ranges.last().map_or(0, |range| range.end().0);
        if first <= after || last < first || through.0 < last {
            return None;
        }
        ranges.push(Index(first)..=Index(last));
    }
    Some(ranges)
}

/// The unsent part of one response.
struct Transfer {
    source: Source,
    required: RequiredEntry,
    /// The ranges that have yet to be read. `None` once the end marker is in `unsent`.
    ranges: Option<Vec<RangeInclusive<Index>>>,
    /// Encoded entries. A large one is sent in several frames, because the receiver would time out
    /// during a single long wait for the throttle.
    unsent: Bytes,
    pacer: ResponsePacer,
    _permit: OwnedSemaphorePermit,
}

impl Transfer {
    async fn next_frame(mut self) -> Result<Option<(Frame<Bytes>, Self)>, BodyError> {
        if self.unsent.is_empty() {
            let Some(ranges) = self.ranges.take() else { return Ok(None) };
            self.read(ranges).await?;
        }
        let data = self.unsent.split_to(self.unsent.len().min(CHUNK_BYTES));
        self.pacer.pace(data.len()).await?;
        Ok(Some((Frame::data(data), self)))
    }

    /// Reads the next entries of `ranges` into `unsent`.
    async fn read(&mut self, ranges: Vec<RangeInclusive<Index>>) -> Result<(), BodyError> {
        let wal = self.source.wal.clone();
        let group = self.required.group;
        let was_applied = self.required.is_applied(&self.source);
        let read = runtime::spawn_blocking("read_for_peer", move || {
            let read = wal.try_read_ranges(group, &ranges, CHUNK_BYTES);
            (ranges, read)
        });
        let (ranges, read) = read.await?;
        let entries = read.inspect_err(|error| {
            // The receiver only sees a truncated body, so log the cause here.
            tracing::error!(%group, %error, "cannot read log entries for a peer");
        })?;
        // The receiver skips the entries that the read did not return. That is wrong if they are
        // missing because this replica was removed or reset meanwhile.
        let is_intact = if was_applied {
            self.required.is_applied(&self.source)
        } else {
            self.required.is_in_log(&self.source)
        };
        if !is_intact {
            return Err("the replica no longer has the requested entries".into());
        }
        let Some(last) = entries.last() else {
            self.unsent = end_marker();
            return Ok(());
        };
        self.ranges = Some(ranges_after(ranges, last.index));
        let mut encoded = BytesMut::new();
        for entry in &entries {
            encode(entry, &mut encoded);
        }
        self.unsent = encoded.freeze();
        Ok(())
    }
}

fn end_marker() -> Bytes {
    let mut marker = BytesMut::new();
    encode(&Entry::command(Term(0), Index::ZERO, Bytes::new()), &mut marker);
    marker.freeze()
}

/// Returns the part of `ranges` after `index`.
fn ranges_after(ranges: Vec<RangeInclusive<Index>>, index: Index) -> Vec<RangeInclusive<Index>> {
    let remaining = ranges.into_iter().filter(|range| index < *range.end());
    remaining.map(|range| (*range.start()).max(index.next())..=*range.end()).collect()
}

fn encode(entry: &Entry, to: &mut BytesMut) {
    let start = to.len();
    to.put_u64_le(entry.index.0);
    to.put_u64_le(entry.term.0);
    to.put_u32_le(u32::try_from(entry.payload.len()).expect("an entry is smaller than a segment"));
    to.put_u8(entry.kind as u8);
    let crc = checksum::crc32c_append(checksum::crc32c(&to[start..]), &entry.payload);
    to.put_u32_le(crc);
    to.extend_from_slice(&entry.payload);
}

/// A streaming response of entries.
pub(crate) struct Entries {
    body: IncomingBody,
    bytes: BytesMut,
    idle_timeout: std::time::Duration,
    /// In the peer's view, the group's quorum waits for this copy.
    pub(crate) is_urgent: bool,
    /// The estimated size of the peer's entries after [`EntriesRequest::measure_after`].
    pub(crate) bytes_after: Option<u64>,
    _connection: AbortOnDropHandle<()>,
}

impl Entries {
    /// Returns the next entry, or `None` at the end marker.
    pub(crate) async fn next(&mut self) -> Result<Option<Entry>, EntriesError> {
        loop {
            if let Some(entry) = decode(&mut self.bytes)? {
                return Ok((entry.index != Index::ZERO).then_some(entry));
            }
            let next = pause_tolerant_timeout(self.idle_timeout, self.body.frame()).await;
            let frame = next.ok_or(LinkError::IdleTimeout)?.ok_or(EntriesError::Corrupt)?;
            let data = frame.map_err(LinkError::from)?.into_data().unwrap_or_default();
            self.bytes.extend_from_slice(&data);
        }
    }
}

/// Decodes one entry. Returns `None` if more bytes are needed.
fn decode(bytes: &mut BytesMut) -> Result<Option<Entry>, EntriesError> {
    let Some(mut head) = bytes.get(..HEADER_BYTES) else { return Ok(None) };
    let index = Index(head.get_u64_le());
    let term = Term(head.get_u64_le());
    let len = head.get_u32_le() as usize;
    let kind = EntryKind::from_number(head.get_u8()).ok_or(EntriesError::Corrupt)?;
    let crc = head.get_u32_le();
    if len > ENTRY_MAX {
        return Err(EntriesError::Corrupt);
    }
    if bytes.len() < HEADER_BYTES + len {
        bytes.reserve(HEADER_BYTES + len - bytes.len());
        return Ok(None);
    }
    let record = bytes.split_to(HEADER_BYTES + len).freeze();
    let payload = record.slice(HEADER_BYTES..);
    let actual = checksum::crc32c_append(checksum::crc32c(&record[..HEADER_BYTES - 4]), &payload);
    if actual != crc {
        return Err(EntriesError::Corrupt);
    }
    Ok(Some(Entry { term, index, kind, payload }))
}

/// The parameters of a request for entries.
#[derive(Clone, Copy)]
pub(crate) struct EntriesRequest<'a> {
    pub(crate) group: GroupId,
    /// The peer must have applied this entry, or have it in its log with the term `through_term`.
    pub(crate) through: Index,
    /// May be set only if the entry `through` is committed.
    pub(crate) through_term: Option<Term>,
    /// At most [`RANGES_MAX`] ranges, ascending and ending at or below `through`.
    pub(crate) ranges: &'a [RangeInclusive<Index>],
    /// Whether the quorum waits for this node. If set, the peer closes the response when its own
    /// view of that changes, and the caller must resume the transfer.
    pub(crate) is_urgent: Option<bool>,
    /// Requests [`Entries::bytes_after`].
    pub(crate) measure_after: Option<Index>,
}

impl<'a> EntriesRequest<'a> {
    pub(crate) const fn new(
        group: GroupId,
        through: Index,
        ranges: &'a [RangeInclusive<Index>],
    ) -> Self {
        Self { group, through, through_term: None, ranges, is_urgent: None, measure_after: None }
    }
}

impl Transport {
    /// Requests entries from the peer `from`.
    pub(crate) async fn entries(
        &self,
        from: NodeId,
        request: EntriesRequest<'_>,
    ) -> Result<Entries, EntriesError> {
        let peer = self.shared.peer(from).ok_or(EntriesError::UnknownPeer(from))?;
        let EntriesRequest { group, through, ranges, .. } = request;
        let mut body = BytesMut::with_capacity(ranges.len() * RANGE_BYTES);
        for range in ranges {
            body.put_u64_le(range.start().0);
            body.put_u64_le(range.end().0);
        }
        let mut post = Request::post(format!("{PREFIX}{group}?through={through}"))
            .header(snapshots::FROM, format!("{:016x}", self.shared.config.node.0));
        if let Some(term) = request.through_term {
            post = post.header(snapshots::TERM, term.0);
        }
        if let Some(is_urgent) = request.is_urgent {
            post = post.header(QUORUM_WAITS, priority::header_value(is_urgent));
        }
        if let Some(after) = request.measure_after {
            post = post.header(AFTER, after.0);
        }
        let (response, connection) = self.request_stream(&peer, post, body.freeze()).await?;
        let (head, body) = response.into_parts();
        let TransportConfig { connect_timeout, idle_timeout, .. } = self.shared.config;
        if head.status != StatusCode::OK {
            let detail = timeout(connect_timeout, read_detail(body)).await.unwrap_or_default();
            return Err(LinkError::Status { status: head.status, detail }.into());
        }
        Ok(Entries {
            body,
            bytes: BytesMut::new(),
            idle_timeout,
            is_urgent: priority::urgency_in(&head.headers) == Some(true),
            bytes_after: number_in(&head.headers, &BYTES_AFTER),
            _connection: connection,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip_and_corruption_is_detected() {
        let entries = [
            Entry::command(Term(3), Index(7), Bytes::from_static(b"body")),
            Entry::command(Term(4), Index(9), Bytes::new()),
        ];
        let mut bytes = BytesMut::new();
        for entry in entries.iter() {
            encode(entry, &mut bytes);
        }
        for len in 0..HEADER_BYTES + 4 {
            assert!(decode(&mut BytesMut::from(&bytes[..len])).unwrap().is_none(), "{len}");
        }
        for bit in 0..8 * (HEADER_BYTES + 4) {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(!matches!(decode(&mut corrupt), Ok(Some(_))), "bit {bit}");
        }
        assert_eq!(decode(&mut bytes).unwrap().as_ref(), Some(&entries[0]));
        assert_eq!(decode(&mut bytes).unwrap().as_ref(), Some(&entries[1]));
        assert!(bytes.is_empty());
    }

    #[test]
    fn ranges_must_ascend_and_end_at_or_below_snapshot() {
        let encode = |ranges: &[(u64, u64)]| -> Bytes {
            ranges.iter().flat_map(|(a, b)| [a.to_le_bytes(), b.to_le_bytes()].concat()).collect()
        };
        assert!(decode_ranges(encode(&[(1, 2), (4, 9)]), Index(9)).is_some());
        for bad in [&[(0, 2)][..], &[(3, 2)], &[(1, 4), (4, 5)], &[(1, 10)]] {
            assert_eq!(decode_ranges(encode(bad), Index(9)), None, "{bad:?}");
        }
        assert_eq!(decode_ranges(Bytes::from_static(b"short"), Index(9)), None);
    }
}
