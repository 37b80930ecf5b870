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
//! retained.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};

use api::problem::Code;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use consensus::{EntryKind, GroupId, Index, NodeId, Term};
use futures_util::stream;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming as IncomingBody};

use storage::{Entry, Wal};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::connect::{LinkError, read_detail};
use super::peers::Shared;
use super::respond::{BodyError, PeerBody, overloaded, problem};
use super::timeout::pause_tolerant_timeout;
use super::{Transport, TransportConfig};
use crate::transport::throttle::Throttle;

pub(super) const PREFIX: &str = "/peer/v1/entries/";
/// Maximum number of ranges per request.
pub(crate) const RANGES_MAX: usize = 4096;
const RANGE_BYTES: usize = 16;
/// Maximum request size in bytes.
pub(super) const REQUEST_MAX: usize = RANGES_MAX * RANGE_BYTES;
const HEADER_BYTES: usize = 25;
/// Bytes of entries per log read.
const CHUNK_BYTES: usize = 256 << 10;
/// A larger entry length indicates corruption.
const ENTRY_MAX: usize = 256 << 20;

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
        let all = self.applied.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&group).is_some_and(|applied| through <= *applied.borrow())
    }
}

pub(super) fn serve(
    shared: &Shared,
    source: Source,
    group: GroupId,
    through: Index,
    ranges: &Bytes,
) -> Response<PeerBody> {
    let Some(ranges) = decode_ranges(ranges.clone(), through) else {
        return problem(
            Code::InvalidRequest,
            "the body must hold ascending ranges up to `through`, 16 bytes each",
        );
    };
    if !source.has_applied(group, through) {
        let detail =
            format!("this replica has not applied entry {through} yet; use another member");
        return problem(Code::Conflict, detail);
    }
    let Ok(permit) = shared.snapshot_permits.clone().try_acquire_owned() else {
        return overloaded("too many transfers to peers are in progress; retry shortly");
    };
    let body = stream_entries(source.wal, shared.send_throttle.clone(), group, ranges, permit);
    let mut response = Response::new(body);
    let binary = HeaderValue::from_static("application/octet-stream");
    response.headers_mut().insert(header::CONTENT_TYPE, binary);
    response
}

fn decode_ranges(mut bytes: Bytes, through: Index) -> Option<Vec<RangeInclusive<Index>>> {
    let mut ranges: Vec<RangeInclusive<Index>> = Vec::with_capacity(bytes.len() / RANGE_BYTES);
    while bytes.has_remaining() {
        let (first, last) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let after = ranges.last().map_or(0, |range| range.end().0);
        if first <= after || last < first || through.0 < last {
            return None;
        }
        ranges.push(Index(first)..=Index(last));
    }
    Some(ranges)
}

/// Streams the entries in chunks, and holds `permit` until the last one.
fn stream_entries(
    wal: Wal,
    throttle: Arc<Throttle>,
    group: GroupId,
    ranges: Vec<RangeInclusive<Index>>,
    permit: OwnedSemaphorePermit,
) -> PeerBody {
    let chunks = stream::try_unfold(Some((ranges, permit)), move |rest| {
        let (wal, throttle) = (wal.clone(), throttle.clone());
        async move {
            let Some((ranges, permit)) = rest else { return Ok(None) };
            let read = tokio::task::spawn_blocking(move || {
                let read = wal.try_read_ranges(group, &ranges, CHUNK_BYTES);
                (ranges, read)
            });
            let (ranges, read) = read.await.map_err(BodyError::from)?;
            let entries = read.map_err(|error| {
                // The receiver only sees a truncated body, so log the cause here.
                tracing::error!(%group, %error, "cannot read log entries for a peer");
                BodyError::from(error)
            })?;
            let mut chunk = BytesMut::new();
            entries.iter().for_each(|entry| encode(entry, &mut chunk));
            throttle.take(chunk.len()).await;
            let rest = match entries.last() {
                Some(last) => Some((ranges_after(ranges, last.index), permit)),
                None => {
                    encode(&Entry::command(Term(0), Index::ZERO, Bytes::new()), &mut chunk);
                    None
                }
            };
            Ok::<_, BodyError>(Some((Frame::data(chunk.freeze()), rest)))
        }
    });
    StreamBody::new(chunks).boxed_unsync()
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
    let crc = crc32c::crc32c_append(crc32c::crc32c(&to[start..]), &entry.payload);
    to.put_u32_le(crc);
    to.extend_from_slice(&entry.payload);
}

/// A streaming response of entries.
pub(crate) struct Entries {
    body: IncomingBody,
    bytes: BytesMut,
    idle_timeout: std::time::Duration,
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
    let (index, term) = (Index(head.get_u64_le()), Term(head.get_u64_le()));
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
    let actual = crc32c::crc32c_append(crc32c::crc32c(&record[..HEADER_BYTES - 4]), &payload);
    if actual != crc {
        return Err(EntriesError::Corrupt);
    }
    Ok(Some(Entry { term, index, kind, payload }))
}

impl Transport {
    /// Requests the entries in `ranges` from a peer that has applied `through`. There may be at
    /// most [`RANGES_MAX`] ranges, ascending and ending at or below `through`.
    pub(crate) async fn entries(
        &self,
        from: NodeId,
        group: GroupId,
        through: Index,
        ranges: &[RangeInclusive<Index>],
    ) -> Result<Entries, EntriesError> {
        let peer = self.shared.peer(from).ok_or(EntriesError::UnknownPeer(from))?;

        let mut body = BytesMut::with_capacity(ranges.len() * RANGE_BYTES);
        for range in ranges {
            body.put_u64_le(range.start().0);
            body.put_u64_le(range.end().0);
        }
        let request = Request::post(format!("{PREFIX}{group}?through={through}"));
        let (response, connection) = self.request_stream(&peer, request, body.freeze()).await?;
        let (head, body) = response.into_parts();
        let TransportConfig { connect_timeout, idle_timeout, .. } = self.shared.config;
        if head.status != StatusCode::OK {
            let detail = timeout(connect_timeout, read_detail(body)).await.unwrap_or_default();
            return Err(LinkError::Status { status: head.status, detail }.into());
        }
        Ok(Entries { body, bytes: BytesMut::new(), idle_timeout, _connection: connection })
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
        entries.iter().for_each(|entry| encode(entry, &mut bytes));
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
