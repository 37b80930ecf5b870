//! The window, the queue and the timer of admission by queueing delay.

use std::pin::pin;

use mutex::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{Config, OverloadDetector, Overloaded};
use crate::{Clock as _, SystemClock};

/// Admits the requests to one resource.
#[derive(Debug)]
pub struct QueueDelayHandle {
    config: Config,
    window: Semaphore,
    detector: Mutex<OverloadDetector>,
}

/// The bytes of an admitted request, which return to the window when it is dropped.
#[derive(Debug)]
#[must_use = "the request counts as finished when the permit is dropped"]
pub struct Permit<'a> {
    _bytes: SemaphorePermit<'a>,
}

impl QueueDelayHandle {
    /// Creates a handle with an empty window.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let window = Semaphore::new(config.window_bytes as usize);
        Self { config, window, detector: Mutex::default() }
    }

    /// Waits until a request of `bytes` fits into the window.
    ///
    /// # Errors
    ///
    /// Returns [`Overloaded`] if the request has waited for the target delay during overload.
    pub async fn admit(&self, bytes: usize) -> Result<Permit<'_>, Overloaded> {
        // Several requests must fit, or the stages behind the window could not overlap.
        let cost = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.config.window_bytes / 4);
        if let Ok(bytes) = self.window.try_acquire_many(cost) {
            self.detector.lock().admitted_immediately();
            return Ok(Permit { _bytes: bytes });
        }
        self.detector.lock().queued(SystemClock.now());
        let mut acquired = pin!(self.window.acquire_many(cost));
        loop {
            match tokio::time::timeout(self.config.target, &mut acquired).await {
                Ok(bytes) => return Ok(Permit { _bytes: bytes.expect("it is never closed") }),
                Err(_) => self.detector.lock().check(&self.config, SystemClock.now())?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    const TARGET: Duration = Duration::from_millis(100);
    const INTERVAL: Duration = Duration::from_secs(1);
    const SERVICE_TIME: Duration = Duration::from_millis(50);

    /// A window for four requests of 100 bytes, which serves 80 per second.
    fn handle() -> QueueDelayHandle {
        QueueDelayHandle::new(Config { window_bytes: 400, target: TARGET, interval: INTERVAL })
    }

    /// Returns the time that the request waited, as an error if it was rejected.
    async fn request(handle: &QueueDelayHandle, bytes: usize) -> Result<Duration, Duration> {
        let start = Instant::now();
        let _permit = handle.admit(bytes).await.map_err(|Overloaded| start.elapsed())?;
        let waited = start.elapsed();
        sleep(SERVICE_TIME).await;
        Ok(waited)
    }

    async fn burst(handle: &QueueDelayHandle, count: usize) -> Vec<Result<Duration, Duration>> {
        join_all((0..count).map(|_| request(handle, 100))).await
    }

    #[tokio::test(start_paused = true)]
    async fn burst_that_drains_within_interval_is_not_rejected() {
        let handle = handle();
        for _ in 0..3 {
            let waits: Result<Vec<_>, _> = burst(&handle, 60).await.into_iter().collect();
            assert_eq!(waits.unwrap().last(), Some(&(SERVICE_TIME * 14)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sustained_overload_keeps_delay_at_target_and_window_full() {
        let handle = handle();
        let measured_from = Instant::now() + INTERVAL * 2;
        let end = Instant::now() + INTERVAL * 12;
        let client = async || {
            let mut results = Vec::new();
            while Instant::now() < end {
                let is_measured = Instant::now() >= measured_from;
                let result = request(&handle, 100).await;
                if is_measured {
                    results.push(result);
                }
            }
            results
        };
        let results = join_all((0..200).map(|_| client())).await.concat();
        assert!(results.iter().flatten().all(|waited| *waited <= TARGET));
        assert!(results.iter().flatten().count() >= 790, "the window serves 800 in 10 s");
        let rejections: Vec<_> = results.iter().filter_map(|result| result.err()).collect();
        assert!(!rejections.is_empty());
        assert!(rejections.iter().all(|waited| *waited == TARGET));
    }

    #[tokio::test(start_paused = true)]
    async fn overload_outlasts_short_pause_but_not_long_one() {
        let handle = handle();
        assert!(burst(&handle, 200).await.iter().any(Result::is_err));
        sleep(INTERVAL).await;
        assert!(burst(&handle, 60).await.contains(&Err(TARGET)));
        sleep(INTERVAL * 5).await;
        assert!(burst(&handle, 60).await.iter().all(Result::is_ok));
    }

    #[tokio::test(start_paused = true)]
    async fn four_requests_larger_than_window_run_concurrently() {
        let handle = handle();
        let waits = join_all((0..5).map(|_| request(&handle, usize::MAX))).await;
        assert_eq!(waits[..4], [Ok(Duration::ZERO); 4]);
        assert_eq!(waits[4], Ok(SERVICE_TIME));
    }
}
