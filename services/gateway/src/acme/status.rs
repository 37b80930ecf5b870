//! The status of a host, and the gauge that summarizes all hosts.

use chassis::clock::Clock;
use telemetry::metrics::Registry;

/// The state of a host's certificate on this gateway. Times are Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostStatus {
    /// End date of the certificate that this gateway serves.
    pub not_after_ms: Option<u64>,
    /// Cause of the last failure, until an attempt succeeds. It can quote the CA.
    pub last_error: Option<String>,
    /// Time of the next renewal or retry. `None` until the first attempt has ended.
    pub next_attempt_ms: Option<u64>,
}

impl HostStatus {
    pub(crate) fn label(&self, now_ms: u64) -> &'static str {
        if self.not_after_ms.unwrap_or(0) <= now_ms {
            "missing"
        } else if self.last_error.is_some() {
            "failing"
        } else {
            "valid"
        }
    }
}

pub(super) fn export(
    registry: &Registry,
    clock: Clock,
    statuses: impl Fn() -> Vec<HostStatus> + Send + Sync + 'static,
) {
    let hosts = registry.gauges(
        "gateway_acme_hosts",
        "ACME hosts by state: valid, failing (valid but cannot be renewed) or missing (no valid certificate)",
        &["state"],
    );
    registry.before_encoding(move || {
        let statuses = statuses();
        let now_ms = clock.unix_ms();
        for label in ["valid", "failing", "missing"] {
            let count = statuses.iter().filter(|status| status.label(now_ms) == label).count();
            hosts.with(&[label]).set_count(count as u64);
        }
    });
}
