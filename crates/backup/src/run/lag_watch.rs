//! Logs the groups that lag, and looks for an endpoint that reaches them.

use archive::lag::Lag;

use super::source::Source;

/// A shorter lag, such as that of an election, is not reported.
const GRACE_MS: u64 = 10_000;
/// The longest interval between reports. It doubles up to this, because the next endpoint may be down.
const MAX_INTERVAL_MS: u64 = 600_000;

#[derive(Default)]
pub(super) struct LagWatch {
    since_ms: Option<u64>,
    next_report_ms: u64,
    /// The lag has outlasted its grace period.
    pub(super) is_reported: bool,
}

impl LagWatch {
    pub(super) fn observe(&mut self, lag: Option<&Lag>, source: &dyn Source, now_ms: u64) {
        let Some(lag) = lag else {
            if std::mem::take(self).is_reported {
                tracing::info!("all groups have caught up");
            }
            return;
        };
        let lasted_ms = now_ms.saturating_sub(*self.since_ms.get_or_insert(now_ms));
        if lasted_ms < GRACE_MS || now_ms < self.next_report_ms {
            return;
        }
        tracing::warn!(groups = %lag, "some groups are unavailable; archiving the others");
        if self.is_reported {
            source.fail_over();
        }
        self.is_reported = true;
        self.next_report_ms = now_ms + (lasted_ms + 3 * GRACE_MS).min(MAX_INTERVAL_MS);
    }
}
