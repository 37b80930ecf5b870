//! The state of a service's continuous backup, as the archiver has reported it to the nodes.
//!
//! The archiver reports only to the node that it polls, so the state of a service is the
//! [merge](ArchiveStatus::merge) of those of all its nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET`: returns the [`ArchiveStatus`] of one node. `DELETE`: retires the service's archiver.
pub const ARCHIVE_STATUS: &str = "/v1/archive/status";

/// The state of a continuous backup. Times are Unix times in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// The time of the newest recoverable point. Null if no archiver has reported one.
    pub newest_point_ms: Option<u64>,
    /// The time at which an operator last retired the archiver, or null.
    pub retired_ms: Option<u64>,
}

impl ArchiveStatus {
    /// Combines the states of two nodes of one service.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            newest_point_ms: self.newest_point_ms.max(other.newest_point_ms),
            retired_ms: self.retired_ms.max(other.retired_ms),
        }
    }

    /// Returns the newest recoverable point, unless the archiver was retired after it.
    #[must_use]
    pub fn active_point_ms(self) -> Option<u64> {
        self.newest_point_ms.filter(|_| self.newest_point_ms > self.retired_ms)
    }
}

/// The response of [`ARCHIVE_STATUS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ArchiveStatusResponse {
    #[serde(flatten)]
    pub status: ArchiveStatus,
    /// The node's current time, from which a client computes the age without its own clock.
    pub now_ms: u64,
}

impl ArchiveStatusResponse {
    /// Creates the response of a node whose clock shows `now_ms`.
    #[must_use]
    pub const fn new(status: ArchiveStatus, now_ms: u64) -> Self {
        Self { status, now_ms }
    }
}
