//! A write workload that continues through faults and records the acknowledged writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use reqwest::RequestBuilder;
use testkit::eventually;
use tokio::task::JoinSet;
use tokio::time::sleep;

const WRITERS: u64 = 8;

/// Concurrent writers. Each write has a unique number.
pub(crate) struct Load {
    writers: JoinSet<Vec<u64>>,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
}

impl Load {
    /// Starts the writers. `request` builds the write for a number.
    pub(crate) fn start<F>(request: F) -> Self
    where
        F: Fn(u64) -> RequestBuilder + Clone + Send + 'static,
    {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let request = request.clone();
            let stop = Arc::clone(&stop);
            let acknowledged = Arc::clone(&acknowledged);
            writers.spawn(async move {
                let mut numbers = Vec::new();
                for number in (writer..).step_by(WRITERS as usize) {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    // A rejected, interrupted or timed-out write carries no guarantee.
                    let response = request(number).timeout(Duration::from_secs(10)).send().await;
                    if response.is_ok_and(|response| response.status().is_success()) {
                        numbers.push(number);
                        acknowledged.fetch_add(1, Ordering::Relaxed);
                    } else {
                        sleep(Duration::from_millis(5)).await;
                    }
                }
                numbers
            });
        }
        Self { writers, stop, acknowledged }
    }

    /// Waits for `more` further acknowledged writes. The timeout applies to each write, not to the
    /// total.
    pub(crate) async fn progress(&self, more: u64) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + more;
        loop {
            let count = self.acknowledged.load(Ordering::Relaxed);
            if count >= goal {
                return;
            }
            eventually("another write is acknowledged", async || {
                self.acknowledged.load(Ordering::Relaxed) > count
            })
            .await;
        }
    }

    /// Stops the writers and returns the sorted numbers of the acknowledged writes.
    pub(crate) async fn finish(self) -> Vec<u64> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all: Vec<u64> = self.writers.join_all().await.into_iter().flatten().collect();
        all.sort_unstable();
        all
    }
}
