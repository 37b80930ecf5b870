//! The metrics of the Redis listener.

use std::time::Duration;

use redis::{Error, Kind};
use telemetry::metrics::{Counter, Family, Gauge, Histogram, Registry, SECONDS};

/// A script can reply with any other code, which must not become a label or an attribute.
const ERROR_CODES: &str = "ERR EXECABORT INDETERMINATE MASTERDOWN NOAUTH NOPERM NOSCRIPT OOM READONLY TRYAGAIN UNBLOCKED WRONGPASS WRONGTYPE";

/// Returns the code of an error if it is one that the server itself uses.
pub(super) fn known_code(error: &Error) -> Option<&'static str> {
    ERROR_CODES.split(' ').find(|code| *code == error.code())
}

pub(super) struct Metrics {
    pub(super) connections: Gauge,
    pub(super) commands: Family<Counter>,
    errors: Family<Counter>,
    read_duration: Histogram,
    write_duration: Histogram,
    scan_duration: Histogram,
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
            commands: registry.counters(
                "redis_server_commands",
                "Redis commands by name",
                &["command"],
            ),
            errors: registry.counters(
                "redis_server_errors",
                "Error replies by their first word",
                &["error"],
            ),
            read_duration: durations.with(&["read"]),
            write_duration: durations.with(&["write"]),
            scan_duration: durations.with(&["scan"]),
        }
    }

    pub(super) fn count_error(&self, error: &Error) {
        self.errors.with(&[known_code(error).unwrap_or("other")]).inc();
    }

    pub(super) fn observe(&self, kind: Kind, duration: Duration) {
        let histogram = match kind {
            Kind::Local => return,
            Kind::Read => &self.read_duration,
            Kind::Write | Kind::Blocking => &self.write_duration,
            _ => &self.scan_duration,
        };
        histogram.observe(duration.as_secs_f64());
    }
}
