//! The suspension of a cluster's retention and webhooks.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Reads which activities are suspended.
pub const SUSPENSION: &str = "/v1/cluster/suspension";
/// Suspends an activity.
pub const SUSPEND: &str = "/v1/cluster/suspend/{activity}";
/// Resumes an activity.
pub const RESUME: &str = "/v1/cluster/resume/{activity}";
/// The values of `activity` in [`SUSPEND`] and [`RESUME`].
pub const SUSPENDABLE: &[&str] = &["all", "retention", "webhooks"];

/// The activities that are suspended on all brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SuspensionResponse {
    /// True if retention limits, compaction and all expiry that deletes data are suspended.
    pub retention: bool,
    /// True if no webhook is called.
    pub webhooks: bool,
}

impl SuspensionResponse {
    /// Creates a response.
    #[must_use]
    pub const fn new(retention: bool, webhooks: bool) -> Self {
        Self { retention, webhooks }
    }
}
