//! Rejects a primary whose log contradicts this node's committed entries.
//!
//! The replica cannot determine which side has the wrong data directory. It keeps its log, reports
//! the conflict and keeps searching for a primary, so it recovers by itself if the other side was
//! wrong.

use std::sync::Arc;
use std::time::{Duration, Instant};

use replication::Fault;

use super::Driver;

/// Time after which a conflict is forgotten unless a handshake finds it again.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(20);

/// The latest conflict with a primary.
pub(super) struct Conflict {
    member: Arc<str>,
    reason: Arc<str>,
    found_at: Instant,
}

impl Driver {
    /// Ends the connection to `member` and reports `fault`.
    pub(super) fn reject_primary(&mut self, member: Arc<str>, fault: &Fault) {
        let reason: Arc<str> = format!("cannot follow `{member}`: {fault}").into();
        if self.conflict.as_ref().is_none_or(|current| current.reason != reason) {
            tracing::error!(%reason, "replication stopped; operator action required");
        }
        self.conflict = Some(Conflict { member, reason, found_at: self.clock.now() });
        self.as_replica.forget_primary();
        self.as_replica.disconnect();
    }

    /// Forgets the conflict with `member`, which is not a primary any more.
    pub(super) fn clear_conflict_with(&mut self, member: &str) {
        self.conflict.take_if(|conflict| *conflict.member == *member);
    }

    pub(super) fn expire_conflict(&mut self) {
        let now = self.clock.now();
        self.conflict.take_if(|conflict| now > conflict.found_at + CONFLICT_TIMEOUT);
    }

    pub(super) fn conflict_reason(&self) -> Option<Arc<str>> {
        self.conflict.as_ref().map(|conflict| Arc::clone(&conflict.reason))
    }
}
