//! The gap in the offsets with which a partition of a re-created topic starts.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures_util::future::BoxFuture;
use tokio::sync::OnceCell;

use crate::error::{LogError, MessageError};

/// The progress of a partition that must skip offsets before its first message.
#[derive(Debug, Default)]
pub(crate) struct InitialGap {
    /// Set once this broker has skipped them as the leader.
    skipped: Arc<OnceCell<()>>,
    /// Set once this broker knows that a leader has configured the partition.
    pub(crate) is_confirmed: AtomicBool,
}

impl InitialGap {
    /// Runs `skip` unless an earlier call has succeeded. It continues if the caller is cancelled,
    /// because the next caller would otherwise skip the offsets again.
    pub(crate) async fn skip_once(
        &self,
        skip: BoxFuture<'static, Result<(), MessageError>>,
    ) -> Result<(), MessageError> {
        let skipped = self.skipped.clone();
        let once = async move { skipped.get_or_try_init(|| skip).await.copied() };
        runtime::spawn("skip_initial_gap", once).await.map_err(|_| LogError::Indeterminate)?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn offsets_are_skipped_once_although_first_caller_is_cancelled() {
        let gap = InitialGap::default();
        let proposals = Arc::new(AtomicU32::new(0));
        let skip = || {
            let proposals = proposals.clone();
            let proposal = async move {
                proposals.fetch_add(1, Ordering::Relaxed);
                sleep(Duration::from_secs(2)).await;
                Ok(())
            };
            proposal.boxed()
        };
        assert!(timeout(Duration::from_secs(1), gap.skip_once(skip())).await.is_err());
        gap.skip_once(skip()).await.unwrap();
        assert_eq!(proposals.load(Ordering::Relaxed), 1);
    }
}
