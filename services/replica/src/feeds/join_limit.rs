//! Limits the number of feeds that hold a whole write that spans log entries.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

const MAX_HOLDERS: usize = 2;
/// Time in which a client must read one event while other feeds wait.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct JoinLimit {
    permits: Semaphore,
    /// Each waiting feed has a clone.
    waiting: Arc<()>,
}

impl JoinLimit {
    pub(super) fn new() -> Self {
        Self { permits: Semaphore::new(MAX_HOLDERS), waiting: Arc::default() }
    }

    pub(crate) async fn acquire(&self) -> SemaphorePermit<'_> {
        let _waiting = Arc::clone(&self.waiting);
        self.permits.acquire().await.expect("the semaphore is never closed")
    }

    /// Completes when a holder that waits for its client must release its permit.
    pub(crate) async fn preempted(&self) {
        loop {
            tokio::time::sleep(SEND_TIMEOUT).await;
            if Arc::strong_count(&self.waiting) > 1 {
                return;
            }
        }
    }
}
