//! Flags for the redelivery backoff of queues and subscriptions.

use super::settings::Patch;

#[derive(Debug, clap::Args)]
pub(crate) struct RetryArgs {
    /// Delay before a failed message is redelivered, in milliseconds. It doubles with each failure.
    #[arg(long, value_name = "MS")]
    retry_initial_ms: Option<u64>,
    /// Upper limit of the doubling delay, in milliseconds.
    #[arg(long, value_name = "MS")]
    retry_max_ms: Option<u64>,
    /// Explicit delays after the first, second and later failures, in milliseconds
    /// (comma-separated). Replaces the doubling delay.
    #[arg(long, value_name = "MS", value_delimiter = ',',
        conflicts_with_all = ["retry_initial_ms", "retry_max_ms"])]
    retry_delays_ms: Option<Vec<u64>>,
}

impl RetryArgs {
    /// The two kinds of backoff are mutually exclusive, so setting one clears the other.
    pub(super) fn add_to(&self, patch: &mut Patch) {
        if self.retry_delays_ms.is_some() {
            patch.clear(&["/retry/initial_ms", "/retry/max_ms"]);
        } else if self.retry_initial_ms.is_some() || self.retry_max_ms.is_some() {
            patch.clear(&["/retry/delays_ms"]);
        }
        patch.set("retry-initial-ms", self.retry_initial_ms);
        patch.set("retry-max-ms", self.retry_max_ms);
        patch.set("retry-delays-ms", self.retry_delays_ms.as_ref());
    }
}
