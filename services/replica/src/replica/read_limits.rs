//! Concurrency limits for reads that load much data on a blocking thread, where the body budget of
//! `chassis` cannot see it yet.

use std::sync::Arc;

use api::problem::Code;
use chassis::problem::Problem;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::blocking;

/// List pages that are read concurrently. Further requests wait.
const MAX_PAGE_READS: usize = 8;
/// Single keys that are read concurrently from a slow disk. Further requests wait.
const MAX_SLOW_KEY_READS: usize = 8;
/// Concurrent snapshot downloads. Each occupies a thread for as long as its client takes.
const MAX_SNAPSHOT_DOWNLOADS: usize = 8;
/// Lua scripts that run concurrently outside the driver, each with an interpreter. Further ones wait.
const MAX_READ_ONLY_SCRIPTS: usize = 4;
/// Long Redis reads that run concurrently. They do not wait for scripts, which can run for a minute.
const MAX_LONG_READS: usize = 4;
/// Collections that change feeds assemble concurrently. Further feeds wait, so that they leave the
/// other cores to writers.
const MAX_FEED_VALUE_READS: usize = 2;
/// Memory for the collections that all change feeds cache.
const MAX_FEED_CACHE_BYTES: usize = 128 << 20;

#[derive(Debug)]
pub(crate) struct ReadLimits {
    pages: Arc<Semaphore>,
    slow_keys: Semaphore,
    discarded: Arc<Semaphore>,
    dry_runs: Arc<Semaphore>,
    snapshots: Arc<Semaphore>,
    scripts: Arc<Semaphore>,
    long_reads: Arc<Semaphore>,
    feed_values: Arc<Semaphore>,
    feed_cache: Arc<Semaphore>,
}

impl Default for ReadLimits {
    fn default() -> Self {
        Self {
            pages: Arc::new(Semaphore::new(MAX_PAGE_READS)),
            slow_keys: Semaphore::new(MAX_SLOW_KEY_READS),
            discarded: Arc::new(Semaphore::new(1)),
            dry_runs: Arc::new(Semaphore::new(1)),
            snapshots: Arc::new(Semaphore::new(MAX_SNAPSHOT_DOWNLOADS)),
            scripts: Arc::new(Semaphore::new(MAX_READ_ONLY_SCRIPTS)),
            long_reads: Arc::new(Semaphore::new(MAX_LONG_READS)),
            feed_values: Arc::new(Semaphore::new(MAX_FEED_VALUE_READS)),
            feed_cache: Arc::new(Semaphore::new(MAX_FEED_CACHE_BYTES)),
        }
    }
}

impl ReadLimits {
    /// Runs `read`, which loads one page of keys, on a blocking thread.
    pub(crate) async fn page<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        run_blocking(&self.pages, read).await
    }

    /// Runs `read`, which loads one key from an engine whose disk is slow. Such a read occupies a
    /// blocking thread, and the runtime needs a free one to replace the worker that runs it.
    pub(crate) async fn slow_key<T>(&self, read: impl FnOnce() -> T) -> T {
        let _permit = self.slow_keys.acquire().await;
        read()
    }

    /// Runs `read`, which evaluates a long write and discards its changes, on a blocking thread.
    pub(crate) async fn dry_run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        run_blocking(&self.dry_runs, read).await
    }

    /// Runs `read`, which loads whole files of discarded writes, on a blocking thread.
    pub(crate) async fn discarded<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        run_blocking(&self.discarded, read).await
    }

    /// Runs `read`, which assembles one collection for a change feed, on a blocking thread.
    pub(crate) async fn feed_value<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        run_blocking(&self.feed_values, read).await
    }

    /// Returns the memory budget of the change feeds' caches, with one permit per byte.
    pub(crate) fn feed_cache_budget(&self) -> Arc<Semaphore> {
        Arc::clone(&self.feed_cache)
    }

    /// Waits until another script may run outside the driver.
    pub(crate) async fn script(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.scripts).acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Waits until another Redis read may run on a thread of its own.
    pub(crate) async fn long_read(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.long_reads).acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Admits a snapshot download, or rejects it with 503.
    pub(crate) fn snapshot(&self) -> Result<OwnedSemaphorePermit, Problem> {
        Arc::clone(&self.snapshots).try_acquire_owned().map_err(|_| {
            let detail = format!(
                "this node is already serving {MAX_SNAPSHOT_DOWNLOADS} snapshot downloads; retry \
                 when one has finished, or use another node"
            );
            Problem::new(Code::Overloaded, detail)
        })
    }
}

async fn run_blocking<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    read: impl FnOnce() -> T + Send + 'static,
) -> T {
    let permit = Arc::clone(permits).acquire_owned().await.expect("the semaphore is never closed");
    // The permit travels with the result: the thread continues if the request is cancelled.
    blocking::run("long_read", move || (read(), permit)).await.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_beyond_limit_is_rejected_until_one_ends() {
        let limits = ReadLimits::default();
        let mut downloads: Vec<_> =
            (0..MAX_SNAPSHOT_DOWNLOADS).map(|_| limits.snapshot().unwrap()).collect();
        assert_eq!(limits.snapshot().unwrap_err().code(), Code::Overloaded);
        downloads.pop();
        assert!(limits.snapshot().is_ok());
    }
}
