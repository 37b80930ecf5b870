//! The metrics of the Redis listener.

use std::collections::BTreeMap;
use std::time::Duration;

use mutex::Mutex;
use redis::{Error, Kind};
use telemetry::metrics::{Counter, Family, Gauge, Histogram, Registry, SECONDS};

/// A script can reply with any other code, which must not become a label or an attribute.
const ERROR_CODES: &str = "ERR EXECABORT INDETERMINATE INPROG MASTERDOWN NOAUTH NOGOODSLAVE NOPERM NOQUORUM NOSCRIPT OOM READONLY TRYAGAIN UNBLOCKED WRONGPASS WRONGTYPE";

/// Returns the code of an error if it is one that the server itself uses.
pub(super) fn known_code(error: &Error) -> Option<&'static str> {
    ERROR_CODES.split(' ').find(|code| *code == error.code())
}

pub(super) struct Metrics {
    pub(super) connections: Gauge,
    errors: Family<Counter>,
    /// The series of `errors` that exist, which the family cannot list.
    error_series: Mutex<BTreeMap<&'static str, Counter>>,
    read_duration: Histogram,
    write_duration: Histogram,
    scan_duration: Histogram,
    /// The other batches of [`Kind::Local`] are not measured.
    publish_duration: Histogram,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let durations = registry.histograms(
            "redis_server_request_duration_seconds",
            "Duration of a Redis command, or of pipelined commands that run together",
            &["kind"],
            SECONDS,
        );
        Self {
            connections: registry
                .gauge("redis_server_connections", "Open connections of Redis clients"),
            errors: registry.counters(
                "redis_server_errors",
                "Error replies by their first word",
                &["error"],
            ),
            error_series: Mutex::default(),
            read_duration: durations.with(&["read"]),
            write_duration: durations.with(&["write"]),
            scan_duration: durations.with(&["scan"]),
            publish_duration: durations.with(&["pubsub"]),
        }
    }

    pub(super) fn count_error(&self, error: &Error) {
        let code = known_code(error).unwrap_or("other");
        let mut series = self.error_series.lock();
        series.entry(code).or_insert_with(|| self.errors.with(&[code])).inc();
    }

    /// Returns the number of error replies for each code that has occurred.
    pub(super) fn error_counts(&self) -> Vec<(&'static str, u64)> {
        let series = self.error_series.lock();
        series.iter().map(|(code, counter)| (*code, counter.get())).collect()
    }

    pub(super) fn observe(&self, kind: Kind, duration: Duration) {
        let histogram = match kind {
            Kind::Local => &self.publish_duration,
            Kind::Read => &self.read_duration,
            Kind::Write | Kind::Blocking => &self.write_duration,
            _ => &self.scan_duration,
        };
        histogram.observe(duration.as_secs_f64());
    }
}
