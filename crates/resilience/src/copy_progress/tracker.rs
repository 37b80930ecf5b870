//! The table of running copies, and the handle through which a copy reports its progress.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mutex::Mutex;

use super::{CopyKind, CopyMeter, CopyReport, CopySubject};

/// Time for which the record of an unfinished copy outlives its last handle, so that a retry can
/// continue it. It must exceed the backoff between attempts.
pub const RETRY_WINDOW: Duration = Duration::from_secs(15);

type CopyKey = (CopyKind, CopySubject);

/// The running copies of one node. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct CopyTracker {
    table: Arc<Mutex<CopyTable>>,
}

#[derive(Debug, Default)]
struct CopyTable {
    records: BTreeMap<CopyKey, CopyRecord>,
    /// Bytes received since the process started, including discarded ones.
    received_bytes: BTreeMap<CopyKind, u64>,
    /// The earliest time at which [`CopyTracker::start`] removes expired records again.
    next_sweep: Option<Instant>,
}

#[derive(Debug)]
struct CopyRecord {
    meter: CopyMeter,
    /// An aborted attempt can drop its handle after the next attempt has started.
    handles: usize,
    /// The time at which a handle was last dropped.
    released_at: Instant,
    is_finished: bool,
}

/// One attempt of a copy. Dropping it without [`finish`](Self::finish) ends the copy unless a retry
/// starts within [`RETRY_WINDOW`].
#[derive(Debug)]
#[must_use = "the attempt ends when the handle is dropped"]
pub struct CopyHandle {
    tracker: CopyTracker,
    key: CopyKey,
}

impl CopyTracker {
    /// Registers an attempt. It continues the unfinished copy of the same kind and subject, if any.
    pub fn start(&self, kind: CopyKind, subject: CopySubject) -> CopyHandle {
        let now = now();
        let key = (kind, subject);
        let mut table = self.table.lock();
        if table.next_sweep.is_none_or(|due| now >= due) {
            table.remove_expired(now);
        }
        let record = table.records.entry(key.clone()).or_insert_with(|| CopyRecord::new(now));
        if record.is_finished || record.is_expired(now) {
            *record = CopyRecord { handles: record.handles, ..CopyRecord::new(now) };
        }
        record.handles += 1;
        CopyHandle { tracker: self.clone(), key }
    }

    /// Ends all copies of `subject` immediately, because the node no longer needs the data.
    pub fn cancel(&self, subject: &CopySubject) {
        let mut table = self.table.lock();
        for kind in CopyKind::ALL {
            if let Some(record) = table.records.get_mut(&(*kind, subject.clone())) {
                record.is_finished = true;
            }
        }
    }

    /// Returns the unfinished copies, ordered by kind and subject.
    #[must_use]
    pub fn reports(&self) -> Vec<CopyReport> {
        let now = now();
        let mut table = self.table.lock();
        table.remove_expired(now);
        let unfinished = table.records.iter().filter(|(_, record)| !record.is_finished);
        unfinished
            .map(|((kind, subject), record)| record.meter.report(*kind, subject.clone(), now))
            .collect()
    }

    /// Returns the bytes that all copies of `kind` have received, including discarded ones.
    #[must_use]
    pub fn received_bytes(&self, kind: CopyKind) -> u64 {
        self.table.lock().received_bytes.get(&kind).copied().unwrap_or_default()
    }
}

impl CopyTable {
    fn remove_expired(&mut self, now: Instant) {
        self.records.retain(|_, record| !record.is_expired(now));
        self.next_sweep = Some(now + RETRY_WINDOW);
    }
}

impl CopyRecord {
    const fn new(now: Instant) -> Self {
        Self { meter: CopyMeter::new(now), handles: 0, released_at: now, is_finished: false }
    }

    fn is_expired(&self, now: Instant) -> bool {
        self.handles == 0 && (self.is_finished || now >= self.released_at + RETRY_WINDOW)
    }
}

impl CopyHandle {
    /// Names the node or group that sends the data. It may change during the copy.
    pub fn set_source(&self, source: impl Display) {
        let source = source.to_string();
        self.update(|record| record.meter.source = Some(source));
    }

    /// Sets the bytes that have yet to arrive, or an estimate. This does not count as progress.
    pub fn set_bytes_left(&self, bytes: u64) {
        self.update(|record| record.meter.bytes_left = Some(bytes));
    }

    /// Reports that `bytes` more have arrived, and subtracts them from the bytes left.
    pub fn advance(&self, bytes: u64) {
        let mut table = self.tracker.table.lock();
        *table.received_bytes.entry(self.key.0).or_default() += bytes;
        if let Some(record) = table.records.get_mut(&self.key) {
            record.meter.advance(bytes, now());
        }
    }

    /// Reports that the bytes copied so far were discarded. After the second restart, the copy makes
    /// progress only when it gets further than before.
    pub fn restart(&self) {
        self.update(|record| record.meter.restart());
    }

    /// Records the error of an attempt, which a stall then names as its cause.
    pub fn fail(&self, error: impl Display) {
        let error = error.to_string();
        self.update(|record| record.meter.error = Some(error));
    }

    /// Awaits `turn`, such as a permit of a concurrency limit. The wait does not count towards a
    /// stall, because the copies that run meanwhile report their own.
    pub async fn queued<T>(&self, turn: impl Future<Output = T>) -> T {
        self.update(|record| record.meter.queued_at = record.meter.queued_at.or(Some(now())));
        let output = turn.await;
        self.update(|record| record.meter.dequeue(now()));
        output
    }

    /// Ends the copy, because it is complete or no longer needed.
    pub fn finish(self) {
        self.update(|record| record.is_finished = true);
    }

    fn update(&self, change: impl FnOnce(&mut CopyRecord)) {
        if let Some(record) = self.tracker.table.lock().records.get_mut(&self.key) {
            change(record);
        }
    }
}

impl Drop for CopyHandle {
    fn drop(&mut self) {
        self.update(|record| {
            record.handles -= 1;
            record.released_at = now();
            if record.handles == 0 {
                record.meter.dequeue(record.released_at);
            }
        });
    }
}

/// Reads tokio's clock, which tests can pause.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::super::STALL_TIMEOUT;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn start(tracker: &CopyTracker) -> CopyHandle {
        tracker.start(CopyKind::Backfill, CopySubject::Group(7))
    }

    fn only_report(tracker: &CopyTracker) -> CopyReport {
        let [report] = tracker.reports().try_into().unwrap();
        report
    }

    #[tokio::test(start_paused = true)]
    async fn long_copy_with_progress_has_its_rate_and_is_never_stalled() {
        let tracker = CopyTracker::default();
        let copy = start(&tracker);
        copy.set_bytes_left(1_000_000);
        for _ in 0..720 {
            sleep(SECOND).await;
            copy.advance(1_000);
            let report = only_report(&tracker);
            assert!(!report.is_stalled());
            assert!((950..=1_060).contains(&report.bytes_per_second), "{report:?}");
        }
        assert_eq!(only_report(&tracker).bytes_left, Some(280_000));
        sleep(STALL_TIMEOUT).await;
        assert!(only_report(&tracker).is_stalled());
        copy.finish();
        assert_eq!(tracker.reports(), []);
        assert_eq!(tracker.received_bytes(CopyKind::Backfill), 720_000);
    }

    #[tokio::test(start_paused = true)]
    async fn copy_whose_attempts_all_fail_is_stalled_until_it_advances() {
        let tracker = CopyTracker::default();
        for _ in 0..STALL_TIMEOUT.as_secs() {
            start(&tracker).fail("connection refused");
            assert!(!only_report(&tracker).is_stalled());
            sleep(SECOND).await;
        }
        let report = only_report(&tracker);
        assert!(report.is_stalled());
        assert_eq!(report.error.as_deref(), Some("connection refused"));
        start(&tracker).advance(1);
        let report = only_report(&tracker);
        assert!(!report.is_stalled());
        assert_eq!(report.error, None);
    }

    #[tokio::test(start_paused = true)]
    async fn copy_that_keeps_restarting_is_stalled_although_bytes_arrive() {
        let tracker = CopyTracker::default();
        let copy = start(&tracker);
        copy.set_bytes_left(1_000);
        for _ in 0..STALL_TIMEOUT.as_secs() + 2 {
            copy.advance(100);
            copy.restart();
            sleep(SECOND).await;
        }
        let report = only_report(&tracker);
        assert!(report.is_stalled());
        assert_eq!(report.bytes_left, Some(1_000));
        copy.advance(101);
        assert!(!only_report(&tracker).is_stalled());
    }

    #[tokio::test(start_paused = true)]
    async fn time_in_queue_does_not_count_towards_stall() {
        let tracker = CopyTracker::default();
        let copy = start(&tracker);
        sleep(SECOND).await;
        let turn = async {
            sleep(STALL_TIMEOUT * 2).await;
            only_report(&tracker)
        };
        let queued = copy.queued(turn).await;
        assert!(queued.is_queued);
        assert_eq!(queued.idle, SECOND);
        sleep(SECOND).await;
        assert_eq!(only_report(&tracker).idle, SECOND * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn copy_ends_without_retry_or_when_cancelled() {
        let tracker = CopyTracker::default();
        start(&tracker).advance(5);
        sleep(RETRY_WINDOW).await;
        assert_eq!(tracker.reports(), []);
        let copy = start(&tracker);
        assert_eq!(only_report(&tracker).bytes_copied, 0);
        tracker.cancel(&CopySubject::Group(7));
        assert_eq!(tracker.reports(), []);
        let next = start(&tracker);
        drop(copy);
        next.advance(3);
        assert_eq!(only_report(&tracker).bytes_copied, 3);
    }
}
