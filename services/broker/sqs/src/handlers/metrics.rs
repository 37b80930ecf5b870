//! The metrics of SQS requests. The HTTP metrics have one route for all actions, and no error codes.

use std::sync::OnceLock;
use std::time::Duration;

use serde_json::Value;
use telemetry::metrics::{Counter, Family, Histogram, Registry, SECONDS};

use super::response::failed_entries;
use crate::protocol::{ACTIONS, Fault};

pub(super) struct Metrics {
    durations: Family<Histogram>,
    /// The series of each of [`ACTIONS`], whose lookup would allocate.
    duration_series: [OnceLock<Histogram>; ACTIONS.len()],
    errors: Family<Counter>,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        Self {
            durations: registry.histograms(
                "sqs_server_request_duration_seconds",
                "Duration of SQS requests, including the wait of `ReceiveMessage`",
                &["action"],
                SECONDS,
            ),
            duration_series: Default::default(),
            errors: registry.counters(
                "sqs_server_errors",
                "Failed SQS actions and entries of batches, by error code",
                &["error"],
            ),
        }
    }

    pub(super) fn record(
        &self,
        action: Option<&str>,
        duration: Duration,
        result: &Result<Value, Fault>,
    ) {
        if let Some(index) = ACTIONS.iter().position(|known| Some(*known) == action) {
            let create = || self.durations.with(&[ACTIONS[index]]);
            self.duration_series[index].get_or_init(create).observe(duration.as_secs_f64());
        }
        match result {
            Ok(value) => {
                for code in failed_entries(value) {
                    self.errors.with(&[code]).inc();
                }
            }
            Err(fault) => self.errors.with(&[fault.code.shape()]).inc(),
        }
    }
}
