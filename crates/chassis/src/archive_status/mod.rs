//! The newest recoverable point of a continuous backup, as the service sees it.
//!
//! A dead archiver exports no metrics, so the node that it polls records the point that each request
//! reports. The record survives a restart. It is not replicated, because an idle service would then
//! write to its log for every poll: readers merge the records of all nodes instead.
//!
//! The requests also report the archiver's failing jobs, which the node lists as the notice `archiver`.

mod failure;
mod file;
mod routes;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::archive_status::{ArchiveStatus, ArchiveStatusResponse};
use runtime::Spawn as _;
use telemetry::metrics::Registry;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

use self::failure::ReportedFailure;
use crate::clock::Clock;
use crate::context::Context;

pub use routes::{RULE, openapi, router};

/// The shortest interval between two writes of the file. A crash loses at most this much progress.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Records the reports of the archiver on one node. Clones share the record.
#[derive(Clone, Debug)]
pub struct ArchiveMonitor {
    status: watch::Sender<ArchiveStatus>,
    /// The lock orders the writes of the file.
    path: Arc<Mutex<PathBuf>>,
    clock: Clock,
    failure: Arc<ReportedFailure>,
}

impl ArchiveMonitor {
    /// Loads the record from `data_dir`, registers its metrics, and starts saving its changes.
    #[must_use]
    pub fn start<C>(context: &Context<C>, data_dir: &Path) -> Self {
        let monitor = Self::open(data_dir, context.clock.clone());
        monitor.register_metrics(&context.metrics);
        let failure = Arc::clone(&monitor.failure);
        context.health.transient_notice("archiver", move || failure.notice());
        let changes = monitor.status.subscribe();
        let saving = monitor.clone().save_changes(changes, context.stop.clone());
        context.tasks.spawn_essential("archive_status", saving);
        monitor
    }

    fn open(data_dir: &Path, clock: Clock) -> Self {
        let path = data_dir.join(file::NAME);
        let status = file::load(&path).unwrap_or_else(|error| {
            let path = path.display();
            tracing::warn!(%path, %error, "cannot read the archive status; the archiver's next request replaces it");
            ArchiveStatus::default()
        });
        Self {
            status: watch::Sender::new(status),
            path: Arc::new(Mutex::new(path)),
            failure: Arc::new(ReportedFailure::new(clock.clone())),
            clock,
        }
    }

    /// Records the archiver's description of its failing jobs. An empty text means that none fails.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn record_failure(&self, failure: &str) {
        self.failure.record(failure);
    }

    /// Records that an archive of this cluster can be restored until `point_ms`. 0 means no point.
    pub fn record(&self, point_ms: u64) {
        if point_ms == 0 {
            return;
        }
        // A time in the future would hide a dead archiver until then.
        let now_ms = self.clock.unix_ms();
        self.status.send_if_modified(|status| {
            let previous = *status;
            let newest_ms = status.newest_point_ms.unwrap_or_default().max(point_ms);
            status.newest_point_ms = Some(newest_ms.min(now_ms));
            status.retired_ms = status.retired_ms.map(|retired_ms| retired_ms.min(now_ms));
            *status != previous
        });
    }

    async fn retire(&self) -> io::Result<()> {
        let now_ms = self.clock.unix_ms();
        self.status.send_modify(|status| {
            status.retired_ms = Some(now_ms).max(status.newest_point_ms);
        });
        self.save().await
    }

    fn response(&self) -> ArchiveStatusResponse {
        ArchiveStatusResponse::new(*self.status.borrow(), self.clock.unix_ms())
    }

    fn register_metrics(&self, registry: &Registry) {
        let newest_point = registry.gauge(
            "archive_newest_point_timestamp_seconds",
            "Unix time of the newest recoverable point that an archiver has reported to this node, or 0",
        );
        let retired = registry.gauge(
            "archive_retired_timestamp_seconds",
            "Unix time at which the archiver was last retired through this node, or 0",
        );
        let seconds = |time_ms: Option<u64>| time_ms.unwrap_or_default() as f64 / 1000.0;
        let status = self.status.subscribe();
        registry.before_encoding(move || {
            let status = *status.borrow();
            newest_point.set(seconds(status.newest_point_ms));
            retired.set(seconds(status.retired_ms));
        });
    }

    async fn save_changes(
        self,
        mut changes: watch::Receiver<ArchiveStatus>,
        stop: CancellationToken,
    ) {
        loop {
            // A change that is pending at the shutdown is still saved.
            tokio::select! {
                biased;
                _ = changes.changed() => (),
                () = stop.cancelled() => return,
            }
            if let Err(error) = self.save().await {
                tracing::warn!(%error, "cannot save the archive status");
            }
            stop.run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL)).await;
        }
    }

    async fn save(&self) -> io::Result<()> {
        let path = Arc::clone(&self.path).lock_owned().await;
        let status = *self.status.borrow();
        runtime::spawn_blocking("archive_status_write", move || file::save(&path, status)).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn active_point_ms(monitor: &ArchiveMonitor) -> Option<u64> {
        monitor.response().status.active_point_ms()
    }

    #[tokio::test]
    async fn point_never_goes_back_or_lies_in_future() {
        let dir = tempfile::tempdir().unwrap();
        let monitor = ArchiveMonitor::open(dir.path(), Clock::manual(5000));
        for (reported_ms, expected) in
            [(0, None), (3000, Some(3000)), (2000, Some(3000)), (u64::MAX, Some(5000))]
        {
            monitor.record(reported_ms);
            assert_eq!(active_point_ms(&monitor), expected, "{reported_ms}");
        }
    }

    #[tokio::test]
    async fn point_and_retirement_survive_restart_until_later_report() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Clock::manual(5000);
        let monitor = ArchiveMonitor::open(dir.path(), clock.clone());
        let changes = monitor.status.subscribe();
        monitor.record(4000);
        let stop = CancellationToken::new();
        stop.cancel();
        monitor.save_changes(changes, stop).await;

        let monitor = ArchiveMonitor::open(dir.path(), clock.clone());
        assert_eq!(active_point_ms(&monitor), Some(4000));
        monitor.retire().await.unwrap();

        let monitor = ArchiveMonitor::open(dir.path(), clock.clone());
        assert_eq!(active_point_ms(&monitor), None);
        clock.advance(Duration::from_secs(2));
        monitor.record(6000);
        assert_eq!(active_point_ms(&monitor), Some(6000));
    }
}
