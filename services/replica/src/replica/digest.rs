//! Looks up the digest of this node's state at a log position.

use std::time::Instant;

use replication::digest::Sum;
use replication::{Head, Index, Position};

use super::ReplicaHandle;
use super::read::ReadError;

/// The reason why this node has no digest for a position.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DigestError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(
        "position {0} has not been committed and applied on this node yet; retry with a longer deadline"
    )]
    NotApplied(Position),
    #[error("the log entry at index {} has position {actual}; check the epoch in `at`", requested.index)]
    OtherEpoch { requested: Position, actual: Position },
    #[error("the digest at this position is no longer kept; omit `at` to get the latest digest")]
    Evicted,
}

impl ReplicaHandle {
    /// Returns the digest of the latest committed state.
    pub(crate) async fn newest_digest(&self, deadline: Instant) -> (Head, Sum) {
        // The engine may lag slightly behind the commit index.
        let _ = self.wait_applied(self.view().commit, deadline).await;
        self.shared.digests.last().expect("the initial state has a digest")
    }

    /// Waits until the entry at `at` is applied, and returns the digest of the resulting state.
    pub(crate) async fn digest_at(
        &self,
        at: Position,
        deadline: Instant,
    ) -> Result<(Head, Sum), DigestError> {
        self.wait_visible(at, deadline).await?;
        if !self.wait_applied(at.index, deadline).await {
            return Err(DigestError::NotApplied(at));
        }
        let (head, root) = self.shared.digests.at(at.index).ok_or(DigestError::Evicted)?;
        if at.index != Index::ZERO && head.position != at {
            return Err(DigestError::OtherEpoch { requested: at, actual: head.position });
        }
        Ok((head, root))
    }
}
