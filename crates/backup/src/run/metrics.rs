//! The metrics of the archiver.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use telemetry::metrics::{Counter, Registry};

use crate::clock;

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) bases: Counter,
    pub(crate) gaps: Counter,
    pub(crate) base_bytes: Counter,
    pub(crate) change_bytes: Counter,
    pub(crate) service_failures: Counter,
    pub(crate) storage_failures: Counter,
    pub(crate) retention_failures: Counter,
    /// 0 while the archive has no recoverable point.
    newest_point_ms: Arc<AtomicU64>,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> Self {
        let bytes = registry.counters(
            "archiver_stored_bytes",
            "Compressed bytes written to the archive",
            &["kind"],
        );
        let failures = registry.counters(
            "archiver_failures",
            "Failed attempts to read from the service, to write to the storage or to apply retention",
            &["cause"],
        );
        let metrics = Self {
            bases: registry.counter("archiver_bases", "Base backups stored"),
            gaps: registry.counter(
                "archiver_gaps",
                "Times that the changes could not be continued, so that a new base was needed",
            ),
            base_bytes: bytes.with(&["base"]),
            change_bytes: bytes.with(&["changes"]),
            service_failures: failures.with(&["service"]),
            storage_failures: failures.with(&["storage"]),
            retention_failures: failures.with(&["retention"]),
            newest_point_ms: Arc::default(),
        };
        let age = registry.gauge(
            "archiver_newest_point_age_seconds",
            "Age of the newest recoverable point, or of the process while the archive has none",
        );
        let started_ms = clock::now_ms();
        let observed = metrics.clone();
        registry.before_encoding(move || {
            let point_ms = observed.newest_point_ms().unwrap_or(started_ms);
            age.set(clock::now_ms().saturating_sub(point_ms) as f64 / 1000.0);
        });
        metrics
    }

    /// Returns the time of the newest recoverable point.
    pub(crate) fn newest_point_ms(&self) -> Option<u64> {
        Some(self.newest_point_ms.load(Ordering::Relaxed)).filter(|&time_ms| time_ms > 0)
    }

    pub(crate) fn observe_point(&self, time_ms: u64) {
        self.newest_point_ms.fetch_max(time_ms, Ordering::Relaxed);
    }
}
