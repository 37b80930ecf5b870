//! Publishes the running bulk copies of a node as metrics, as the health notice `copy_progress`, and
//! as stalled [jobs](crate::jobs).
//!
//! A service has one [`CopyTracker`]. Its copy loops report to the tracker, and its start function
//! calls [`observe`] once. The tracker is defined in `resilience::copy_progress`, because `raft-node`
//! does not depend on this crate; `raft_node::Groups::copies` returns that of a Raft node.
//!
//! ```
//! use chassis::copy_progress::{self, CopyKind, CopySubject, CopyTracker};
//!
//! fn start<C>(context: &chassis::Context<C>, jobs: &chassis::jobs::Jobs) -> CopyTracker {
//!     let tracker = CopyTracker::default();
//!     let node = context.node.clone();
//!     let describe = move |report: &_| copy_progress::status(&node, report);
//!     copy_progress::observe(context, jobs, tracker.clone(), describe);
//!     tracker
//! }
//!
//! /// One attempt. A retry with the same kind and subject continues the same record.
//! fn resync(tracker: &CopyTracker, chunks: &[Result<Vec<u8>, String>], total_bytes: u64) {
//!     let copy = tracker.start(CopyKind::Resync, CopySubject::Named("group main".to_owned()));
//!     copy.set_source("replica-1");
//!     // This attempt does not keep the bytes of an earlier one.
//!     copy.restart();
//!     copy.set_bytes_left(total_bytes);
//!     for chunk in chunks {
//!         match chunk {
//!             Ok(chunk) => copy.advance(chunk.len() as u64),
//!             Err(error) => return copy.fail(error),
//!         }
//!     }
//!     copy.finish();
//! }
//! ```

use std::sync::Arc;
use std::time::Duration;

use api::copy_progress::{CopyProgress, CopyStatus};
use erased::SortErased as _;
pub use resilience::copy_progress::{CopyHandle, CopyKind, CopyReport, CopySubject, CopyTracker};
use telemetry::metrics::Registry;

use crate::context::Context;
use crate::jobs::Jobs;

/// The name of a stalled copy among the background jobs.
const JOB_NAME: &str = "copy";
/// The notice omits younger copies, which are part of an ordinary restart.
const MIN_NOTICE_AGE: Duration = Duration::from_secs(2);
/// Maximum number of copies that the notice describes.
const MAX_DESCRIBED: usize = 3;

/// Converts the report of a copy that `node` receives to its API representation.
#[must_use]
pub fn status(node: &str, report: &CopyReport) -> CopyStatus {
    let subject = report.subject.to_string();
    let mut status =
        CopyStatus::new(node.to_owned(), report.kind.name(), subject, progress(report));
    status.source.clone_from(&report.source);
    status.queued = report.is_queued;
    status.error.clone_from(&report.error);
    status
}

fn progress(report: &CopyReport) -> CopyProgress {
    CopyProgress::new(report.bytes_copied, report.bytes_left, report.bytes_per_second)
        .with_stalled(report.is_stalled())
}

/// Registers the metrics, the notice and the job. `describe` is [`status`], or a wrapper that replaces
/// IDs with names. It must not block.
pub fn observe<C>(
    context: &Context<C>,
    jobs: &Jobs,
    tracker: CopyTracker,
    describe: impl Fn(&CopyReport) -> CopyStatus + Send + Sync + 'static,
) {
    register_metrics(&context.metrics, tracker.clone());
    let copies = Arc::new(DescribedCopies { tracker, describe: Box::new(describe) });
    let noticed = Arc::clone(&copies);
    context.health.transient_notice("copy_progress", move || noticed.notice());
    jobs.watch(JOB_NAME, move || copies.stalls());
}

struct DescribedCopies {
    tracker: CopyTracker,
    describe: Box<dyn Fn(&CopyReport) -> CopyStatus + Send + Sync>,
}

impl DescribedCopies {
    fn notice(&self) -> Result<(), String> {
        let mut reports = self.tracker.reports();
        reports.retain(|report| report.age >= MIN_NOTICE_AGE);
        if reports.is_empty() {
            return Ok(());
        }
        reports.sort_erased_by_key(|report| report.is_queued);
        let described = reports.iter().take(MAX_DESCRIBED);
        let mut parts: Vec<_> =
            described.map(|report| (self.describe)(report).to_string()).collect();
        if reports.len() > MAX_DESCRIBED {
            let total = CopyProgress::total(reports.iter().map(progress));
            parts.push(format!("all {} copies: {total}", reports.len()));
        }
        Err(parts.join("; "))
    }

    fn stalls(&self) -> Vec<String> {
        let stalled = self.tracker.reports().into_iter().filter(CopyReport::is_stalled);
        let describe = |report: CopyReport| {
            let seconds = report.idle.as_secs();
            format!("a copy has made no progress for {seconds} s: {}", (self.describe)(&report))
        };
        stalled.map(describe).collect()
    }
}

fn register_metrics(metrics: &Registry, tracker: CopyTracker) {
    const LABELS: &[&str] = &["kind"];
    let running =
        metrics.gauges("copies_running", "Bulk copies that this node is receiving.", LABELS);
    let stalled =
        metrics.gauges("copies_stalled", "Bulk copies without progress for 30 s.", LABELS);
    let bytes_left = metrics.gauges(
        "copy_remaining_bytes",
        "Estimated bytes that the running copies have yet to receive.",
        LABELS,
    );
    let seconds_left = metrics.gauges(
        "copy_remaining_seconds",
        "Estimated time until the running copies finish; NaN if unknown or stalled.",
        LABELS,
    );
    let received = metrics.counters(
        "copy_received_bytes",
        "Bytes received by bulk copies, including those that a restart discarded.",
        LABELS,
    );
    metrics.before_encoding(move || {
        let all = tracker.reports();
        for &kind in CopyKind::ALL {
            let label = [kind.name()];
            let copies: Vec<_> =
                all.iter().filter(|report| report.kind == kind).map(progress).collect();
            let stalled_count = copies.iter().filter(|copy| copy.stalled).count();
            let total = CopyProgress::total(copies.iter().copied());
            let seconds = match total.seconds_left {
                Some(seconds) => seconds as f64,
                None if copies.is_empty() => 0.0,
                None => f64::NAN,
            };
            running.with(&label).set_count(copies.len() as u64);
            stalled.with(&label).set_count(stalled_count as u64);
            bytes_left.with(&label).set_count(total.bytes_left.unwrap_or_default());
            seconds_left.with(&label).set(seconds);
            received.with(&label).catch_up(tracker.received_bytes(kind));
        }
    });
}
