//! The metrics of the Redis listener.

use std::time::Duration;

use redis::{Error, Kind};
use telemetry::metrics::{Counter, Family, Gauge, Histogram, Registry, SECONDS};

/// A script can reply with any other code, which must not become a label.
const ERROR_CODES: &str = "ERR EXECABORT INDETERMINATE MASTERDOWN NOAUTH NOPERM NOSCRIPT OOM READONLY TRYAGAIN WRONGPASS WRONGTYPE";

pub(super) struct Metrics {
    pub(super) connections: Gauge,
    pub(super) commands: Family<Counter>,
    errors: Family<Counter>,
    /// For reads, writes and scans.
    durations: [Histogram; 3],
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
            durations: ["read", "write", "scan"].map(|kind| durations.with(&[kind])),
        }
    }

    pub(super) fn count_error(&self, error: &Error) {
        let code = ERROR_CODES.split(' ').find(|code| *code == error.code());
        self.errors.with(&[code.unwrap_or("other")]).inc();
    }

    pub(super) fn observe(&self, kind: Kind, duration: Duration) {
        let index = match kind {
            Kind::Local => return,
            Kind::Read => 0,
            Kind::Write => 1,
            _ => 2,
        };
        self.durations[index].observe(duration.as_secs_f64());
    }
}
