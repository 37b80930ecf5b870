//! The signals of a graceful shutdown.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// The period between the start of a graceful shutdown and the closing of all connections.
#[derive(Debug, Default)]
pub struct DrainPeriod {
    pub(crate) announced: CancellationToken,
    pub(crate) started: CancellationToken,
    /// Set with `started`, for checks on each request, where a token would take a lock.
    pub(crate) has_started: Arc<AtomicBool>,
    pub(crate) expired: CancellationToken,
    pub(crate) connections: TaskTracker,
    pub(crate) before: Hooks,
    pub(crate) after: Hooks,
}

/// The tasks of a service that run at one step of a graceful shutdown.
#[derive(Debug, Default)]
pub(crate) struct Hooks {
    pub(crate) started: CancellationToken,
    pub(crate) unfinished: TaskTracker,
}

impl DrainPeriod {
    /// Cancelled when readiness fails, `drain.delay_ms` before the listeners close.
    #[must_use]
    pub const fn announced(&self) -> &CancellationToken {
        &self.announced
    }

    /// Cancelled when the listeners close.
    #[must_use]
    pub const fn started(&self) -> &CancellationToken {
        &self.started
    }

    /// Cancelled after `drain.timeout_seconds`. The connections stay open for a moment longer, in which
    /// the proxy can end each call in the way of its protocol.
    #[must_use]
    pub const fn expired(&self) -> &CancellationToken {
        &self.expired
    }

    /// Makes the drain wait until the token is dropped, as it does for a connection. A tunnel needs this,
    /// because it has taken its connection from the server.
    pub fn hold(&self) -> TaskTrackerToken {
        self.connections.token()
    }
}
