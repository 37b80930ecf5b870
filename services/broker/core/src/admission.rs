//! Admission of large publishes and sends by queueing delay.
//!
//! Each topic and queue has its own window, so that one without a quorum holds up no other. A
//! request is admitted as a whole, before any part of it is proposed.

use std::time::Duration;

use resilience::queue_delay::{Config, Overloaded, Permit, QueueDelayHandle};

use crate::error::LogError;

/// A request with fewer message bytes is always admitted.
const LARGE_BYTES: usize = 32 * 1024;
/// Message bytes of large requests in flight, per topic or queue and broker. It equals one WAL batch.
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// The longest wait for the window during overload.
const TARGET_DELAY_MS: u64 = 100;
/// The time for which requests may queue before that counts as overload.
const INTERVAL: Duration = Duration::from_secs(1);

/// The window of one topic or queue.
#[derive(Debug)]
pub(crate) struct BatchAdmission(QueueDelayHandle);

impl Default for BatchAdmission {
    fn default() -> Self {
        let target = Duration::from_millis(TARGET_DELAY_MS);
        Self(QueueDelayHandle::new(Config {
            window_bytes: WINDOW_BYTES,
            target,
            interval: INTERVAL,
        }))
    }
}

impl BatchAdmission {
    /// Admits a request with `bytes` of messages. Hold the result until they are stored.
    pub(crate) async fn admit(&self, bytes: usize) -> Result<Option<Permit<'_>>, LogError> {
        if bytes < LARGE_BYTES {
            return Ok(None);
        }
        // Boxed, to keep the future of a small request small.
        Box::pin(self.0.admit(bytes)).await.map(Some).map_err(|Overloaded| LogError::Saturated)
    }
}

#[cfg(test)]
mod tests {
    use api::problem::Code;
    use chassis::problem::Problem;

    use super::*;
    use crate::error::MessageError;

    #[tokio::test]
    async fn full_window_rejects_large_request_as_overloaded_and_admits_small_one() {
        let admission = BatchAdmission::default();
        let mut permits = Vec::new();
        for _ in 0..WINDOW_BYTES as usize / LARGE_BYTES {
            permits.push(admission.admit(LARGE_BYTES).await.unwrap());
        }
        assert!(admission.admit(LARGE_BYTES - 1).await.unwrap().is_none());
        let error = admission.admit(LARGE_BYTES).await.unwrap_err();
        assert_eq!(Problem::from(MessageError::from(error)).code(), Code::Overloaded);
        permits.pop();
        assert!(admission.admit(LARGE_BYTES).await.unwrap().is_some());
    }
}
