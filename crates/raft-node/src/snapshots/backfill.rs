//! Backfill: copies the retained entries of a fetched snapshot from other members into the local
//! log.
//!
//! Entries arrive in throttled chunks from any member that has them. Each chunk is durable before
//! the next is read, so a restarted process resumes where it stopped.
//!
//! The source may have compacted some of the entries away. The commands that released them are then
//! committed, so this replica applies them before it serves any request for those entries. It is
//! therefore safe to skip an entry that a source which has applied the snapshot's index lacks.

use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::{GroupId, Index, NodeId};
use storage::{Entry, SubmitError, Wal, Write};
use tokio::sync::Semaphore;
use tokio::time::Duration;

use crate::transport::{EntriesError, RANGES_MAX, Transport};

/// Maximum number of groups that are backfilled concurrently.
const CONCURRENT_MAX: usize = 4;
/// Bytes of entries per WAL write.
const CHUNK_BYTES: usize = 1 << 20;
/// Delay after a source has made no progress, or after the WAL had no capacity.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The entries that one group lacks.
pub(crate) struct BackfillJob {
    pub(crate) group: GroupId,

    /// The first index after the snapshot.
    pub(crate) next: Index,
    pub(crate) missing: Vec<RangeInclusive<Index>>,
    /// The members to fetch from, in order of preference.
    pub(crate) sources: Vec<NodeId>,
}

/// Runs backfill jobs. Clones share the concurrency limit.
#[derive(Clone)]
pub(crate) struct Backfiller {
    wal: Wal,
    transport: Transport,
    permits: Arc<Semaphore>,
}

impl Backfiller {
    pub(crate) fn new(wal: Wal, transport: Transport) -> Self {
        let permits = Arc::new(Semaphore::new(CONCURRENT_MAX));
        Self { wal, transport, permits }
    }

    /// Fetches all missing entries, retrying indefinitely. Returns `None` if the job was abandoned.
    pub(crate) async fn run(&self, job: BackfillJob) -> Option<()> {
        let _permit = self.permits.acquire().await.ok()?;
        self.wait_for_reset(&job).await?;
        RunningJob { backfiller: self, job }.run().await
    }

    /// Waits until the log has been reset to continue after the snapshot.
    async fn wait_for_reset(&self, job: &BackfillJob) -> Option<()> {
        let mut durable = self.wal.durable();
        loop {
            let state = self.wal.group(job.group);
            if state.is_some_and(|state| state.filling && state.first == job.next) {
                return Some(());
            }
            durable.changed().await.ok()?;
        }
    }
}

struct RunningJob<'a> {
    backfiller: &'a Backfiller,
    job: BackfillJob,
}

impl RunningJob<'_> {
    /// Returns `None` if the WAL rejects the entries because the log was reset again or removed.
    async fn run(&mut self) -> Option<()> {
        let mut attempt = 0;
        while !self.job.missing.is_empty() {
            let Some(&source) = self.job.sources.get(attempt % self.job.sources.len().max(1))
            else {
                // The group has no other member.
                tracing::error!(group = %self.job.group, "no peer can supply the entries that the \
                    snapshot refers to");
                return None;
            };
            let before = self.job.missing.len();
            let fetched = self.fetch_from(source).await?;
            if let Err(cause) = fetched {
                tracing::info!(group = %self.job.group, peer = %source, %cause, "cannot fetch log \
                    entries; retrying");
                attempt += 1;
                if before == self.job.missing.len() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
        Some(())
    }

    /// Fetches and writes one batch of missing ranges from `source`.
    async fn fetch_from(&mut self, source: NodeId) -> Option<Result<(), EntriesError>> {
        let (group, through) = (self.job.group, Index(self.job.next.0 - 1));
        let count = self.job.missing.len().min(RANGES_MAX);
        let ranges = &self.job.missing[..count];
        let last = *ranges[count - 1].end();
        let response = self.backfiller.transport.entries(source, group, through, ranges).await;
        let mut response = match response {
            Ok(response) => response,
            Err(error) => return Some(Err(error)),
        };
        loop {
            let mut chunk: Vec<Entry> = Vec::new();
            let mut bytes = 0;
            let has_ended = loop {
                match response.next().await {
                    Ok(Some(entry)) => {
                        bytes += entry.cost();
                        chunk.push(entry);
                        if bytes >= CHUNK_BYTES {
                            break Ok(false);
                        }
                    }
                    Ok(None) => break Ok(true),
                    Err(error) => break Err(error),
                }
            };
            if let Some(newest) = chunk.last().map(|entry| entry.index) {
                self.write(chunk, bytes).await?;
                self.drop_through(newest);
            }
            match has_ended {
                Ok(false) => {}
                // The source no longer retains the entries that it did not send.
                Ok(true) => {
                    self.drop_through(last);
                    return Some(Ok(()));
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Returns once the entries are durable.
    async fn write(&mut self, entries: Vec<Entry>, bytes: usize) -> Option<()> {
        self.backfiller.transport.receive_throttle().take(bytes).await;
        let (wal, group) = (&self.backfiller.wal, self.job.group);
        let token = loop {
            let write = Write::Refill { group, entries: entries.clone() };
            match wal.submit_freeing(vec![write]) {
                Ok(token) => break token,
                Err(SubmitError::QueueFull | SubmitError::DiskFull) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => {
                    tracing::debug!(%group, %error, "backfill stopped: the log rejected the \
                        entries");
                    return None;
                }
            }
        };
        wal.wait_durable(token).await.ok()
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
