//! The digests of this node's states.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use replication::digest::{Sum, of_record};
use replication::{Head, Index, Position};

use crate::replica::ReplicaHandle;
use crate::replica::read::ReadError;
use crate::store::engine::{Engine, EngineError};

/// This node has no digest of that state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DigestError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(
        "position {0} has not been committed and applied on this node yet; retry with a longer deadline"
    )]
    Late(Position),
    #[error("the log entry at index {} has position {there}; check the epoch in `at`", asked.index)]
    Another { asked: Position, there: Position },
    #[error("the digest at this position is no longer kept; omit `at` to get the latest digest")]
    Forgotten,
}

impl ReplicaHandle {
    /// The digest of the newest committed state.
    pub(crate) async fn newest_digest(&self, until: Instant) -> (Head, Sum) {
        // The engine may be an instant behind what is committed.
        let _ = self.carried_out(self.view().commit, until).await;
        self.shared.digests.last().expect("the initial state has a digest")
    }

    /// The digest of the state after the entry at `at`, once this node has come that far.
    pub(crate) async fn digest_at(
        &self,
        at: Position,
        until: Instant,
    ) -> Result<(Head, Sum), DigestError> {
        self.reached(at, until).await?;
        if !self.carried_out(at.index, until).await {
            return Err(DigestError::Late(at));
        }
        let (head, root) = self.shared.digests.at(at.index).ok_or(DigestError::Forgotten)?;
        if at.index != Index::ZERO && head.position != at {
            return Err(DigestError::Another { asked: at, there: head.position });
        }
        Ok((head, root))
    }
}

/// Reads every record, and says whether they add up to the digest that was kept of them. Takes as long
/// as that takes: a second for each gibibyte, or more.
pub(crate) async fn adds_up(engine: Arc<dyn Engine>) -> Result<bool, EngineError> {
    let counted = tokio::task::spawn_blocking(move || is_whole(&*engine)).await;
    counted.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

/// The same on the thread that asks.
pub(crate) fn is_whole(engine: &dyn Engine) -> Result<bool, EngineError> {
    match count(engine) {
        // What cannot be read is not what was written.
        Err(error) if error.is_damage() => {
            tracing::error!(error = crate::chain(&error), "stored state is unreadable");
            Ok(false)
        }
        counted => counted,
    }
}

fn count(engine: &dyn Engine) -> Result<bool, EngineError> {
    let snapshot = engine.snapshot()?;
    let mut sum = Sum::default();
    for record in snapshot.records(Bound::Unbounded) {
        let (key, record) = record?;
        sum = sum.plus(of_record(&key, &record));
    }
    Ok(sum == snapshot.root())
}
