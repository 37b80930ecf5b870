//! Retries the reads of a restore while the storage is slow or unavailable.
//!
//! A failed restore discards its work, so it waits much longer than the archiver, which must return to
//! its service. The retries of `object_store` cannot do that. Their timeout counts from the first
//! attempt, which a slow download uses up, and they do not sign the request again.
//!
//! Writes are not retried here. A restore writes only its lease, and works without one.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use bytes::Bytes;
use cli::output::note;
use mutex::Mutex;
use tokio::time::{Instant, sleep};

use super::{Creation, FileEntry, Outage, Storage};

/// The time after its first failure for which a request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3600);
/// The same for a storage that has never responded, whose address is probably wrong.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(5);
/// The shortest time between two messages about retries.
const NOTE_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct Retrying {
    inner: Arc<dyn Storage>,
    has_responded: AtomicBool,
    next_note: Mutex<Instant>,
}

impl Retrying {
    pub(crate) fn new(inner: Arc<dyn Storage>) -> Self {
        Self { inner, has_responded: false.into(), next_note: Mutex::new(Instant::now()) }
    }

    async fn retry<T, F>(&self, request: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut first_failure = None;
        let mut delay = MIN_DELAY;
        loop {
            let error = match request().await {
                Ok(value) => {
                    self.has_responded.store(true, Relaxed);
                    return Ok(value);
                }
                Err(error) => error,
            };
            let Some(outage) = Outage::of(&error) else { return Err(error) };
            self.has_responded.fetch_or(outage == Outage::Overloaded, Relaxed);
            let has_responded = self.has_responded.load(Relaxed);
            let timeout = if has_responded { RETRY_TIMEOUT } else { FIRST_CONTACT_TIMEOUT };
            if first_failure.get_or_insert_with(Instant::now).elapsed() >= timeout {
                let timeout = humantime::format_duration(timeout);
                return Err(error.context(format!("the storage has been failing for {timeout}")));
            }
            self.report(&error);
            sleep(delay).await;
            delay = MAX_DELAY.min(2 * delay);
        }
    }

    fn report(&self, error: &anyhow::Error) {
        let mut next_note = self.next_note.lock();
        if Instant::now() >= *next_note {
            *next_note = Instant::now() + NOTE_INTERVAL;
            note!("retrying: {error:#}");
        }
    }
}

#[async_trait]
impl Storage for Retrying {
    async fn create(&self, path: &str, content: Bytes) -> Result<Creation> {
        self.inner.create(path, content).await
    }

    async fn replace(&self, path: &str, content: Bytes) -> Result<()> {
        self.inner.replace(path, content).await
    }

    async fn read(&self, path: &str) -> Result<Option<Bytes>> {
        self.retry(|| self.inner.read(path)).await
    }

    async fn files_after(&self, folder: &str, after: &str) -> Result<Vec<FileEntry>> {
        self.retry(|| self.inner.files_after(folder, after)).await
    }

    async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        self.retry(|| self.inner.folders(folder)).await
    }

    async fn delete(&self, folder: &str, names: Vec<String>) -> Result<()> {
        self.inner.delete(folder, names).await
    }

    async fn remove_incomplete_writes(&self) -> Result<()> {
        self.inner.remove_incomplete_writes().await
    }
}

impl fmt::Display for Retrying {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::Memory;
    use crate::storage::{Misconfigured, Unavailable};

    /// Sends a request that fails until `duration` has passed, and returns true if it succeeds.
    async fn outlasts(storage: &Retrying, outage: Outage, duration: Duration) -> bool {
        let end = Instant::now() + duration;
        let request = || async move {
            if Instant::now() >= end {
                return Ok(());
            }
            Err(Unavailable { outage, text: "down".to_owned() }.into())
        };
        storage.retry(request).await.is_ok()
    }

    fn storage() -> Retrying {
        Retrying::new(Arc::new(Memory::default()))
    }

    #[tokio::test(start_paused = true)]
    async fn storage_that_has_responded_is_retried_for_long() {
        assert!(outlasts(&storage(), Outage::Overloaded, RETRY_TIMEOUT / 2).await);
        assert!(!outlasts(&storage(), Outage::Overloaded, 2 * RETRY_TIMEOUT).await);
        let storage = storage();
        assert!(!outlasts(&storage, Outage::Unreachable, 2 * FIRST_CONTACT_TIMEOUT).await);
        storage.read("a").await.unwrap();
        assert!(outlasts(&storage, Outage::Unreachable, RETRY_TIMEOUT / 2).await);
    }

    #[tokio::test(start_paused = true)]
    async fn permanent_error_is_not_retried() {
        let start = Instant::now();
        let request = || async { Err::<(), _>(Misconfigured("no bucket".to_owned()).into()) };
        assert!(storage().retry(request).await.unwrap_err().is::<Misconfigured>());
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
