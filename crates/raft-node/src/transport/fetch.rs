//! Downloads a snapshot from a peer, resuming with range requests after a broken connection.
//!
//! A large download goes to a [file](PartialSnapshot) that outlives a failed fetch and a restart.
//! The next fetch of the same snapshot continues it.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use consensus::{GroupId, Index, NodeId, Term};
use http::{HeaderMap, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming as IncomingBody;
use resilience::copy_progress::CopyHandle;
use storage::snapshot::{PartialSnapshot, SnapshotError, SnapshotOrigin, SnapshotStore};
use tokio::time::timeout;

use super::backoff::Backoff;
use super::connect::{LinkError, read_detail};
use super::priority::{self, Priority, QUORUM_WAITS};
use super::timeout::pause_tolerant_timeout;
use super::{Transport, snapshots};
use crate::state_machine::FetchedSnapshot;

/// Maximum number of consecutive attempts without progress.
const STALLED_MAX: u32 = 8;
/// The same while the quorum waits. The source has probably failed, and the next leader's offer
/// must not wait for it.
const URGENT_STALLED_MAX: u32 = 2;
/// Maximum number of restarts after a checksum mismatch.
const CORRUPT_MAX: u32 = 2;
/// Initial backoff between attempts.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum received bytes in memory. A larger snapshot goes to a file.
const MAX_BUFFER_BYTES: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("node {0} is not a peer")]
    UnknownPeer(NodeId),
    /// The peer no longer has this snapshot. The leader will offer a newer one.
    #[error("the peer does not have the snapshot: {detail}")]
    Gone { detail: String },
    /// The peer responded with another 4xx status.
    #[error("the peer rejected the request with status {status}: {detail}")]
    Rejected { status: u16, detail: String },
    #[error("the snapshot is {len} bytes, but the limit is {max}")]
    TooLarge { len: u64, max: u64 },
    #[error("the snapshot repeatedly failed its checksum; the peer's disk may be failing")]
    Corrupt,
    #[error(transparent)]
    Disk(#[from] SnapshotError),
    #[error("this node is shutting down")]
    Stopped,
    #[error("the snapshot transfer made no progress in several attempts")]
    NoProgress {
        /// The error of the last attempt.
        #[source]
        cause: Box<dyn std::error::Error + Send + Sync>,
    },
}

enum AttemptError {
    /// Retrying cannot succeed.
    Permanent(FetchError),
    /// The bytes received so far belong to another snapshot.
    Changed,
    /// Another attempt can resume the download.
    Retry(Box<dyn std::error::Error + Send + Sync>),
}

impl From<LinkError> for AttemptError {
    fn from(error: LinkError) -> Self {
        Self::Retry(error.into())
    }
}

impl Transport {
    /// Downloads and verifies the snapshot of `group` at `index`. This can take long; drop the
    /// future to cancel it. Two fetches of one group must not overlap.
    ///
    /// # Errors
    ///
    /// Fails if the peer does not have the snapshot, or if the transfer makes no progress.
    pub(crate) async fn fetch(
        &self,
        from: NodeId,
        group: GroupId,
        index: Index,
        copy: &CopyHandle,
    ) -> Result<FetchedSnapshot, FetchError> {
        let fetch = Fetch {
            transport: self,
            from,
            group,
            index,
            copy,
            priority: self.own_priority(group),
            origin: None,
            file: None,
            buffer: BytesMut::new(),
        };
        tokio::select! {
            biased;
            () = self.shared.stop.cancelled() => Err(FetchError::Stopped),
            fetched = fetch.run() => fetched,
        }
    }

    /// Returns the snapshot of `group` whose download is unfinished, if any.
    pub(crate) async fn unfinished_fetch(&self, group: GroupId) -> Option<SnapshotOrigin> {
        let store = self.shared.snapshots.clone();
        let opened = self.on_disk(move || store.open_partial(group)).await;
        // The next fetch reports the error.
        opened.unwrap_or_default().map(|file| file.origin())
    }

    /// Runs `work` on a blocking thread. A shutdown waits for it, even if the fetch was cancelled.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
    ) -> Result<T, FetchError> {
        let outcome = runtime::spawn_blocking("store_download", work).await;
        Ok(outcome.map_err(|_stopping| FetchError::Stopped)??)
    }
}

/// The state of one call of [`Transport::fetch`].
struct Fetch<'a> {
    transport: &'a Transport,
    from: NodeId,
    group: GroupId,
    index: Index,
    copy: &'a CopyHandle,
    priority: Priority,
    /// The snapshot to which the received bytes belong.
    origin: Option<SnapshotOrigin>,
    file: Option<PartialSnapshot>,
    /// The received bytes that follow those in `file`.
    buffer: BytesMut,
}

impl Fetch<'_> {
    async fn run(mut self) -> Result<FetchedSnapshot, FetchError> {
        self.copy.set_source(self.from);
        let fetched = self.resume_and_retry().await;
        if matches!(fetched, Err(FetchError::Disk(_))) {
            // The disk is probably full, and other writers need the space.
            self.discard().await?;
        }
        fetched
    }

    async fn resume_and_retry(&mut self) -> Result<FetchedSnapshot, FetchError> {
        let store = self.store();
        let group = self.group;
        let unfinished = self.transport.on_disk(move || store.open_partial(group)).await?;
        self.file = unfinished.filter(|file| file.origin().index == self.index);
        self.origin = self.file.as_ref().map(PartialSnapshot::origin);
        let mut corrupt = 0;
        loop {
            self.receive_all().await?;
            if let Some(snapshot) = self.finish().await? {
                return Ok(snapshot);
            }
            self.discard().await?;
            if corrupt == CORRUPT_MAX {
                return Err(FetchError::Corrupt);
            }
            corrupt += 1;
            tracing::warn!(peer = %self.from, %group, "fetched snapshot is corrupt");
        }
    }

    /// Downloads the remaining bytes, over as many connections as it takes.
    async fn receive_all(&mut self) -> Result<(), FetchError> {
        let mut backoff = Backoff::default();
        let mut stalled = 0;
        while self.origin.is_none_or(|origin| self.received() != origin.len) {
            let before = self.received();
            let cause = match self.attempt().await {
                Ok(()) => break,
                Err(AttemptError::Permanent(error)) => return Err(error),
                Err(AttemptError::Changed) => {
                    self.discard().await?;
                    "the snapshot changed during the transfer".into()
                }
                Err(AttemptError::Retry(cause)) => cause,
            };
            let received = self.received();
            if received > before {
                stalled = 0;
                backoff.reset();
            } else {
                stalled += 1;
            }
            let limit = if self.priority.is_urgent() { URGENT_STALLED_MAX } else { STALLED_MAX };
            if stalled >= limit {
                return Err(FetchError::NoProgress { cause });
            }
            tracing::info!(peer = %self.from, group = %self.group, got = received, %cause,
                "snapshot transfer interrupted");
            let backoff_max = self.transport.shared.config.backoff_max;
            tokio::time::sleep(backoff.next(INITIAL_RETRY_DELAY, backoff_max)).await;
        }
        Ok(())
    }

    /// Downloads over one connection, continuing after the received bytes.
    async fn attempt(&mut self) -> Result<(), AttemptError> {
        let transport = self.transport;
        let shared = &transport.shared;
        let peer = shared.peer(self.from);
        let peer = peer.ok_or(AttemptError::Permanent(FetchError::UnknownPeer(self.from)))?;
        let is_urgent = self.priority.is_urgent();
        let mut request = Request::get(snapshots::path(self.group, self.index))
            .header(snapshots::FROM, format!("{:016x}", shared.config.node.0))
            .header(QUORUM_WAITS, priority::header_value(is_urgent));
        if let Some(origin) = self.origin
            && self.received() > 0
        {
            request = request
                .header(header::RANGE, format!("bytes={}-", self.received()))
                .header(header::IF_MATCH, snapshots::etag(origin.index, origin.term, origin.crc));
        }
        let (response, _connection) =
            transport.request_stream(&peer, request, Bytes::new()).await?;
        let is_throttled = priority::urgency_in(response.headers()) != Some(true);
        let mut body = self.check_response(response).await?;
        let len = self.origin.map_or(0, |origin| origin.len);
        self.copy.set_bytes_left(len.saturating_sub(self.received()));
        loop {
            let next = tokio::select! {
                biased;
                () = self.priority.becomes(!is_urgent) => {
                    return Err(AttemptError::Retry("the transfer has a new priority".into()));
                }
                next = pause_tolerant_timeout(shared.config.idle_timeout, body.frame()) => next,
            };
            let Some(frame) = next.ok_or(LinkError::IdleTimeout)? else { break };
            let data = frame.map_err(LinkError::from)?.into_data().unwrap_or_default();
            if is_throttled {
                self.priority.pace(&shared.receive_throttle, data.len()).await;
            }
            self.buffer.extend_from_slice(&data);
            if self.buffer.len() >= MAX_BUFFER_BYTES {
                self.spill().await.map_err(AttemptError::Permanent)?;
            }
            peer.metrics.snapshot_received_bytes.add(data.len() as u64);
            self.copy.advance(data.len() as u64);
        }
        match self.received().cmp(&len) {
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Less => {
                Err(AttemptError::Retry("the response body is truncated".into()))
            }
            std::cmp::Ordering::Greater => Err(AttemptError::Changed),
        }
    }

    /// Checks the response status and headers, and returns the body.
    async fn check_response(
        &mut self,
        response: Response<IncomingBody>,
    ) -> Result<IncomingBody, AttemptError> {
        let (head, body) = response.into_parts();
        let malformed = || AttemptError::Retry("the snapshot response headers are invalid".into());
        match head.status {
            StatusCode::OK => {
                let origin = self.parse_origin(&head.headers).ok_or_else(malformed)?;
                let max = self.transport.shared.config.max_snapshot_bytes;
                if origin.len > max {
                    let error = FetchError::TooLarge { len: origin.len, max };
                    return Err(AttemptError::Permanent(error));
                }
                // An unfinished download of another snapshot is kept until now, in case its source
                // returns first.
                self.discard().await.map_err(AttemptError::Permanent)?;
                self.origin = Some(origin);
                Ok(body)
            }
            // `If-Match` guarantees that this is the rest of the same snapshot.
            StatusCode::PARTIAL_CONTENT if self.received() > 0 => Ok(body),
            StatusCode::PRECONDITION_FAILED | StatusCode::RANGE_NOT_SATISFIABLE => {
                Err(AttemptError::Changed)
            }
            status => {
                let limit = self.transport.shared.config.connect_timeout;
                let detail = timeout(limit, read_detail(body)).await.unwrap_or_default();
                Err(match status {
                    StatusCode::NOT_FOUND | StatusCode::GONE => {
                        AttemptError::Permanent(FetchError::Gone { detail })
                    }
                    status if status.is_client_error() => {
                        let status = status.as_u16();
                        AttemptError::Permanent(FetchError::Rejected { status, detail })
                    }
                    status => LinkError::Status { status, detail }.into(),
                })
            }
        }
    }

    fn parse_origin(&self, headers: &HeaderMap) -> Option<SnapshotOrigin> {
        let text = |name| headers.get(name)?.to_str().ok();
        let term = Term(text(snapshots::TERM)?.parse().ok()?);
        let len = text(header::CONTENT_LENGTH)?.parse().ok()?;
        let crc = u32::from_str_radix(text(snapshots::CRC)?, 16).ok()?;
        Some(SnapshotOrigin::new(self.from, (self.index, term), len, crc))
    }

    fn store(&self) -> Arc<SnapshotStore> {
        self.transport.shared.snapshots.clone()
    }

    fn received(&self) -> u64 {
        self.file.as_ref().map_or(0, PartialSnapshot::received) + self.buffer.len() as u64
    }

    /// Moves the buffer to the file.
    async fn spill(&mut self) -> Result<(), FetchError> {
        let origin = self.origin.expect("the response headers precede the body");
        let store = self.store();
        let group = self.group;
        let file = self.file.take();
        let bytes = self.buffer.split();
        let append = move || {
            let mut file = file.map_or_else(|| store.create_partial(group, origin), Ok)?;
            file.append(&bytes)?;
            Ok(file)
        };
        self.file = Some(self.transport.on_disk(append).await?);
        Ok(())
    }

    /// Drops the received bytes, and the group's unfinished download.
    async fn discard(&mut self) -> Result<(), FetchError> {
        self.copy.restart();
        self.origin = None;
        self.buffer.clear();
        let store = self.store();
        let group = self.group;
        let file = self.file.take();
        self.transport
            .on_disk(move || {
                drop(file);
                store.remove_partial(group)
            })
            .await
    }

    /// Returns the snapshot, or `None` if its checksum differs from the source's.
    async fn finish(&mut self) -> Result<Option<FetchedSnapshot>, FetchError> {
        let rest = self.buffer.split().freeze();
        let Some(mut file) = self.file.take() else {
            let is_intact = self.origin.is_some_and(|origin| origin.crc == checksum::crc32c(&rest));
            return Ok(is_intact.then_some(FetchedSnapshot::Memory(rest)));
        };
        self.transport
            .on_disk(move || {
                file.append(&rest)?;
                match file.finish() {
                    Ok((staged, reader)) => {
                        Ok(Some(FetchedSnapshot::Staged(Arc::new(staged), reader)))
                    }
                    Err(SnapshotError::Corrupt { .. }) => Ok(None),
                    Err(error) => Err(error),
                }
            })
            .await
    }
}
