//! The metrics of the archiver.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use archive::lag::Lag;
use mutex::Mutex;
use telemetry::metrics::{Counter, Overflow, Registry};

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
    lag: Arc<Mutex<Option<Lag>>>,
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
            lag: Arc::default(),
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
        metrics.register_lag(registry);
        metrics
    }

    fn register_lag(&self, registry: &Registry) {
        let count = registry.gauge(
            "archiver_lagging_groups",
            "Groups whose recovery point is older than that of the others",
        );
        let points = registry.gauges(
            "archiver_lagging_group_point_timestamp_seconds",
            "Unix time up to which a lagging group is archived, or 0; only for the 20 that lag most",
            &["group"],
        );
        let observed = self.clone();
        registry.before_encoding(move || {
            let lag = observed.lag();
            count.set_count(lag.as_ref().map_or(0, |lag| lag.count));
            let groups = lag.map(|lag| lag.groups).unwrap_or_default();
            points.set_all(
                groups.iter().map(|group| {
                    ([group.name.as_str()], group.time_ms.unwrap_or_default() as f64 / 1000.0)
                }),
                Overflow::Max,
            );
        });
    }

    pub(crate) fn lag(&self) -> Option<Lag> {
        self.lag.lock().clone()
    }

    pub(crate) fn observe_lag(&self, lag: Option<Lag>) {
        *self.lag.lock() = lag;
    }

    /// Returns the time of the newest recoverable point.
    pub(crate) fn newest_point_ms(&self) -> Option<u64> {
        Some(self.newest_point_ms.load(Ordering::Relaxed)).filter(|&time_ms| time_ms > 0)
    }

    pub(crate) fn observe_point(&self, time_ms: u64) {
        self.newest_point_ms.fetch_max(time_ms, Ordering::Relaxed);
    }
}
