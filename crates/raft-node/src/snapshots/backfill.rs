//! Backfill: copies the retained entries of a fetched snapshot from other members into the local
//! log.
//!
//! Entries arrive in throttled chunks from any member that has them. Each chunk is durable before
//! the next is written, so a restarted process resumes where it stopped.
//!
//! A backfill runs to its end, whatever snapshots the leader takes meanwhile. If the leader has
//! compacted its log by then, the member installs a newer snapshot and backfills only the entries
//! between the two. These rounds get shorter as long as the copy is faster than the writes.
//!
//! The source may have compacted some of the entries away. The commands that released them are then
//! committed, so this replica applies them before it serves any request for those entries. It is
//! therefore safe to skip an entry that a source which has applied the snapshot's index lacks.

use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::{GroupId, Index, NodeId, Term};
use resilience::copy_progress::{CopyHandle, CopyKind, CopySubject};
use storage::{Entry, IoToken, SubmitError, Wal, Write};
use telemetry::trace::Span;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::Duration;

use super::remaining::RemainingBytes;
use crate::transport::{
    Entries, EntriesError, EntriesRequest, Priority, RANGES_MAX, SMALL_COPIES_MAX,
    SMALL_COPY_BYTES, Transport,
};

/// Maximum number of groups that are backfilled concurrently. As many again may run while their
/// quorums wait for them.
const CONCURRENT_MAX: usize = 4;
/// Bytes of entries per WAL write, unless the WAL queue is too small for that.
const CHUNK_BYTES: usize = 1 << 20;
/// Delay after a source has made no progress, or after the WAL had no capacity.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The entries that one group lacks.
pub(crate) struct BackfillJob {
    pub(crate) group: GroupId,
    /// The last entry that the snapshot covers.
    pub(crate) through: Index,
    /// The term of that entry.
    pub(crate) term: Term,
    pub(crate) missing: Vec<RangeInclusive<Index>>,
    /// The members to fetch from, in order of preference. They change during a long backfill.
    pub(crate) sources: watch::Receiver<Vec<NodeId>>,
}

/// Runs backfill jobs. Clones share the concurrency limits.
#[derive(Clone)]
pub(crate) struct Backfiller {
    wal: Wal,
    transport: Transport,
    permits: Arc<Permits>,
    /// The size at which a chunk is complete.
    chunk_bytes: usize,
}

struct Permits {
    ordinary: Semaphore,
    urgent: Semaphore,
    small: Semaphore,
    /// For the size queries of jobs that wait for one of the other permits.
    queries: Semaphore,
}

impl Backfiller {
    pub(crate) fn new(wal: Wal, transport: Transport, max_batch_bytes: usize) -> Self {
        let permits = Permits {
            ordinary: Semaphore::new(CONCURRENT_MAX),
            urgent: Semaphore::new(CONCURRENT_MAX),
            small: Semaphore::new(SMALL_COPIES_MAX),
            queries: Semaphore::new(CONCURRENT_MAX),
        };
        // The last entry of a chunk can double its size.
        let chunk_bytes = CHUNK_BYTES.min(max_batch_bytes / 2);
        Self { wal, transport, permits: Arc::new(permits), chunk_bytes }
    }

    /// Fetches all missing entries, retrying indefinitely. Returns `None` if the job was abandoned.
    ///
    /// The tracked copy stays unfinished, because it may continue with the next snapshot.
    pub(crate) async fn run(&self, mut job: BackfillJob) -> Option<()> {
        let group = job.group;
        let copy = self.transport.copies().start(CopyKind::Backfill, CopySubject::Group(group.0));
        let priority = self.transport.own_priority(group);
        self.wait_for_reset(&job).await?;
        // The backfill of a superseded snapshot may have added entries until the reset.
        job.missing = self.wal.missing(group, &job.missing);
        let remaining = RemainingBytes::new(&self.transport, &copy, &job);
        let _permit = copy.queued(Box::pin(self.permit(&priority, &remaining))).await?;
        let mut span = Span::internal("backfill")
            .attr("quartet.group", group.0)
            .attr("quartet.index", job.through.0)
            .start();
        let mut running = RunningJob {
            backfiller: self,
            job,
            copy: &copy,
            remaining: &remaining,
            priority,
            copied_bytes: 0,
            last_write: None,
        };
        let outcome = tokio::select! {
            outcome = running.run() => outcome,
            never = remaining.query_periodically() => match never {},
        };
        span.set("quartet.copy.bytes", running.copied_bytes);
        outcome
    }

    /// Waits for a permit. An urgent job does not wait for throttled ones, nor a small job for large ones.
    async fn permit(
        &self,
        priority: &Priority,
        remaining: &RemainingBytes<'_>,
    ) -> Option<SemaphorePermit<'_>> {
        let small = async {
            let bytes = remaining.query_once(&self.permits.queries).await;
            if bytes.is_none_or(|bytes| bytes > SMALL_COPY_BYTES) {
                std::future::pending::<()>().await;
            }
            self.permits.small.acquire().await
        };
        let urgent = async {
            priority.becomes(true).await;
            self.permits.urgent.acquire().await
        };
        tokio::select! {
            biased;
            permit = self.permits.ordinary.acquire() => permit.ok(),
            permit = urgent => permit.ok(),
            permit = small => permit.ok(),
        }
    }

    /// Waits until the log has been reset to continue after the snapshot.
    async fn wait_for_reset(&self, job: &BackfillJob) -> Option<()> {
        let mut durable = self.wal.durable();
        loop {
            let state = self.wal.group(job.group);
            if state.is_some_and(|state| state.filling && state.first == job.through.next()) {
                return Some(());
            }
            durable.changed().await.ok()?;
        }
    }
}

struct RunningJob<'a> {
    backfiller: &'a Backfiller,
    job: BackfillJob,
    copy: &'a CopyHandle,
    remaining: &'a RemainingBytes<'a>,
    priority: Priority,
    copied_bytes: u64,
    /// The newest chunk that was submitted to the WAL.
    last_write: Option<IoToken>,
}

/// Consecutive entries of a response.
struct Chunk {
    entries: Vec<Entry>,
    bytes: usize,
    end: ChunkEnd,
}

/// The reason why a chunk has no further entries.
enum ChunkEnd {
    /// It has reached the size of a chunk.
    Full,
    EndOfResponse,
    /// The response failed. The entries before the failure are valid.
    Failed(EntriesError),
}

async fn read_chunk(response: &mut Entries, chunk_bytes: usize) -> Chunk {
    let mut entries = Vec::new();
    let mut bytes = 0;
    let end = loop {
        match response.next().await {
            Ok(Some(entry)) => {
                bytes += entry.cost();
                entries.push(entry);
                if bytes >= chunk_bytes {
                    break ChunkEnd::Full;
                }
            }
            Ok(None) => break ChunkEnd::EndOfResponse,
            Err(error) => break ChunkEnd::Failed(error),
        }
    };
    Chunk { entries, bytes, end }
}

impl RunningJob<'_> {
    /// Returns `None` if the WAL rejects the entries because the log was reset again or removed.
    async fn run(&mut self) -> Option<()> {
        let priority = self.priority.clone();
        // Consecutive requests without progress. Each selects the next source.
        let mut failures = 0;
        while !self.job.missing.is_empty() {
            let sources = self.job.sources.borrow().clone();
            let Some(&source) = sources.get(failures % sources.len().max(1)) else {
                self.copy.fail("the group has no other member that could supply the entries");
                self.job.sources.changed().await.ok()?;
                continue;
            };
            self.copy.set_source(source);
            let copied_before = self.copied_bytes;
            let is_urgent = priority.is_urgent();
            let fetched = tokio::select! {
                fetched = self.fetch_from(source, is_urgent) => fetched?,
                // The source learns the new priority from the next request.
                () = priority.becomes(!is_urgent) => Ok(()),
            };
            if let Err(cause) = &fetched {
                tracing::info!(group = %self.job.group, peer = %source, %cause, "cannot fetch log \
                    entries; retrying");
                self.copy.fail(cause);
            }
            if fetched.is_ok() || self.copied_bytes > copied_before {
                failures = 0;
            } else {
                failures += 1;
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        self.await_last_write().await
    }

    /// Fetches and writes one batch of missing ranges from `source`. Cancelling it loses at most the
    /// chunk in memory.
    async fn fetch_from(
        &mut self,
        source: NodeId,
        is_urgent: bool,
    ) -> Option<Result<(), EntriesError>> {
        let count = self.job.missing.len().min(RANGES_MAX);
        let ranges = &self.job.missing[..count];
        let last = *ranges[count - 1].end();
        let request = EntriesRequest {
            through_term: Some(self.job.term),
            is_urgent: Some(is_urgent),
            ..EntriesRequest::new(self.job.group, self.job.through, ranges)
        };
        let transport = &self.backfiller.transport;
        let mut response = match transport.entries(source, request).await {
            Ok(response) => response,
            Err(error) => return Some(Err(error)),
        };
        let chunk_bytes = self.backfiller.chunk_bytes;
        loop {
            let Chunk { entries: chunk, bytes, end } = read_chunk(&mut response, chunk_bytes).await;
            if let Some(newest) = chunk.last().map(|entry| entry.index) {
                if !response.is_urgent {
                    self.pace(bytes).await;
                }
                // An entry of the maximum size fills a WAL write by itself.
                let is_small = |entry: &Entry| entry.cost() < chunk_bytes;
                for entries in chunk.chunk_by(|_, next| is_small(next)) {
                    self.submit(entries).await?;
                }
                self.drop_through(newest);
                self.copied_bytes += bytes as u64;
                self.remaining.advance(&self.job.missing, chunk.len() as u64, bytes as u64);
            }
            match end {
                ChunkEnd::Full => {}
                // The source no longer retains the entries that it did not send.
                ChunkEnd::EndOfResponse => {
                    self.drop_through(last);
                    return Some(Ok(()));
                }
                ChunkEnd::Failed(error) => return Some(Err(error)),
            }
        }
    }

    /// Waits until the bandwidth limit admits `bytes`, or until the quorum waits for this member.
    async fn pace(&self, bytes: usize) {
        tokio::select! {
            biased;
            () = self.remaining.urgent_at_source() => {}
            () = self.priority.pace(self.backfiller.transport.receive_throttle(), bytes) => {}
        }
    }

    /// Submits a chunk once the previous one is durable. The next one arrives during its write.
    async fn submit(&mut self, entries: &[Entry]) -> Option<()> {
        self.await_last_write().await?;
        let group = self.job.group;
        loop {
            let write = Write::Refill { group, entries: entries.to_vec() };
            match self.backfiller.wal.submit_freeing(vec![write]) {
                Ok(token) => {
                    self.last_write = Some(token);
                    return Some(());
                }
                Err(error @ (SubmitError::QueueFull | SubmitError::DiskFull)) => {
                    self.copy.fail(error);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => {
                    tracing::debug!(%group, %error, "backfill stopped: the log rejected the \
                        entries");
                    return None;
                }
            }
        }
    }

    async fn await_last_write(&self) -> Option<()> {
        match self.last_write {
            Some(token) => self.backfiller.wal.wait_durable(token).await.ok(),
            None => Some(()),
        }
    }

    fn drop_through(&mut self, through: Index) {
        let done = self.job.missing.partition_point(|range| *range.end() <= through);
        self.job.missing.drain(..done);
        if let Some(first) = self.job.missing.first_mut()
            && *first.start() <= through
        {
            *first = through.next()..=*first.end();
        }
    }
}
