//! Estimates the bytes that a backfilling member has yet to copy.
//!
//! The member knows only the indexes of the entries that it lacks, so it queries a source for the
//! size of the log after its position. That includes the entries written since the snapshot, which
//! later rounds copy. A source of release 0.2.0 or older reports no size, and the estimate then
//! comes from the average size of the received entries.
//!
//! The response also says whether the source finds that the quorum waits for this member. A heavily
//! throttled member learns that here first, because it reads its transfer with a long delay.

use std::convert::Infallible;
use std::ops::RangeInclusive;

use consensus::{GroupId, Index, NodeId, Term};
use mutex::Mutex;
use resilience::copy_progress::CopyHandle;
use tokio::sync::{Semaphore, watch};
use tokio::time::Duration;

use super::backfill::BackfillJob;
use crate::transport::{EntriesRequest, Transport};

const QUERY_INTERVAL: Duration = Duration::from_secs(2);

/// Reports the progress and the remaining bytes of one backfill to the copy tracker.
pub(super) struct RemainingBytes<'a> {
    transport: &'a Transport,
    copy: &'a CopyHandle,
    group: GroupId,
    through: Index,
    term: Term,
    sources: watch::Receiver<Vec<NodeId>>,
    tally: Mutex<Tally>,
    is_urgent_at_source: watch::Sender<bool>,
}

struct Tally {
    /// No entry up to this index is missing.
    position: Index,
    missing_entries: u64,
    received_entries: u64,
    received_bytes: u64,
    /// A source has reported a size.
    is_measured: bool,
}

impl<'a> RemainingBytes<'a> {
    pub(super) fn new(transport: &'a Transport, copy: &'a CopyHandle, job: &BackfillJob) -> Self {
        let count = |range: &RangeInclusive<Index>| range.end().0 - range.start().0 + 1;
        let tally = Tally {
            position: position(&job.missing, job.through),
            missing_entries: job.missing.iter().map(count).sum(),
            received_entries: 0,
            received_bytes: 0,
            is_measured: false,
        };
        Self {
            transport,
            copy,
            group: job.group,
            through: job.through,
            term: job.term,
            sources: job.sources.clone(),
            tally: Mutex::new(tally),
            is_urgent_at_source: watch::Sender::new(false),
        }
    }

    /// Records a chunk of at least one entry, after which the ranges `missing` remain.
    pub(super) fn advance(&self, missing: &[RangeInclusive<Index>], entries: u64, bytes: u64) {
        let mut tally = self.tally.lock();
        tally.position = position(missing, self.through);
        tally.missing_entries = tally.missing_entries.saturating_sub(entries);
        tally.received_entries += entries;
        tally.received_bytes += bytes;
        self.copy.advance(bytes);
        if !tally.is_measured {
            let average_bytes = tally.received_bytes / tally.received_entries;
            self.copy.set_bytes_left(tally.missing_entries.saturating_mul(average_bytes));
        }
    }

    /// Queries a source once, for a job that waits for its turn. Returns the size that it reports.
    pub(super) async fn query_once(&self, permits: &Semaphore) -> Option<u64> {
        let _permit = permits.acquire().await.ok()?;
        self.query().await
    }

    /// Keeps the estimate current while the source's log grows. Never resolves.
    pub(super) async fn query_periodically(&self) -> Infallible {
        let is_measured = self.tally.lock().is_measured;
        if !is_measured {
            self.query().await;
        }
        loop {
            tokio::time::sleep(QUERY_INTERVAL).await;
            self.query().await;
        }
    }

    /// Resolves when the latest query has found that the quorum waits for this member.
    pub(super) async fn urgent_at_source(&self) {
        let mut is_urgent = self.is_urgent_at_source.subscribe();
        // The wait cannot fail, because this value owns the sender.
        let _ = is_urgent.wait_for(|is_urgent| *is_urgent).await;
    }

    async fn query(&self) -> Option<u64> {
        let source = self.sources.borrow().first().copied()?;
        let position = self.tally.lock().position;
        let received_before = self.tally.lock().received_bytes;
        let request = EntriesRequest {
            through_term: Some(self.term),
            measure_after: Some(position),
            ..EntriesRequest::new(self.group, self.through, &[])
        };
        // The backfill itself reports a source that fails.
        let response = self.transport.entries(source, request).await.ok();
        let is_urgent = response.as_ref().is_some_and(|response| response.is_urgent);
        self.is_urgent_at_source.send_replace(is_urgent);
        let bytes = response?.bytes_after?;
        let mut tally = self.tally.lock();
        tally.is_measured = true;
        let received_since = tally.received_bytes - received_before;
        self.copy.set_bytes_left(bytes.saturating_sub(received_since));
        Some(bytes)
    }
}

/// Returns the index before the first missing entry.
fn position(missing: &[RangeInclusive<Index>], through: Index) -> Index {
    missing.first().map_or(through, |range| Index(range.start().0 - 1))
}
