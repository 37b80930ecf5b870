//! The limits on the pauses with which congested receivers slow down a publisher or an incoming link.
//!
//! Pauses let a subscriber keep up with a faster publisher. But they also delay the publisher's other
//! subscribers, so a subscriber that is stuck or very slow must reach its own limit instead.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join};
use tokio::time::Instant;

/// The longest single pause.
pub(super) const MAX_PAUSE: Duration = Duration::from_millis(10);

/// The number of consecutive expired pauses after which nothing waits for a receiver until it has drained.
pub(super) const MAX_EXPIRED_PAUSES: u32 = 20;

/// The time that a source can save up for pauses.
pub(super) const MAX_ALLOWANCE: Duration = Duration::from_millis(250);

/// The bytes per second below which pauses do not slow down a publisher.
pub(super) const MIN_PUBLISHER_RATE: u64 = 8_000_000;

/// The same for an incoming link. It is higher, because all clients of two brokers share the link.
pub(super) const MIN_LINK_RATE: u64 = 32_000_000;

/// The bytes that each message adds to these rates, so that empty messages also count.
const MESSAGE_OVERHEAD_BYTES: u64 = 64;

/// A wait that a publisher must finish before it publishes more messages.
#[must_use = "a publisher that does not pause overruns its subscribers"]
pub struct Pause(BoxFuture<'static, ()>);

impl Pause {
    pub async fn wait(self) {
        self.0.await;
    }

    /// Returns a pause that ends after both `pause` and `wait`.
    pub(super) fn join(pause: Option<Self>, wait: BoxFuture<'static, ()>) -> Self {
        match pause {
            Some(pause) => Self(join(pause.0, wait).map(drop).boxed()),
            None => Self(wait),
        }
    }
}

/// The number of consecutive pauses that one receiver has let expire.
#[derive(Default)]
pub(super) struct ExpiredPauses(AtomicU32);

impl ExpiredPauses {
    pub(super) fn is_stuck(&self) -> bool {
        self.0.load(Relaxed) >= MAX_EXPIRED_PAUSES
    }

    pub(super) fn reset(&self) {
        self.0.store(0, Relaxed);
    }

    /// Waits for `drained` for at most [`MAX_PAUSE`], and counts the outcome.
    pub(super) async fn wait(&self, drained: BoxFuture<'_, ()>) {
        let before = self.0.load(Relaxed);
        match tokio::time::timeout(MAX_PAUSE, drained).await {
            Ok(()) => self.reset(),
            // The concurrent pauses of many publishers count as one.
            Err(_) => self.0.store(before + 1, Relaxed),
        }
    }
}

/// A token bucket of the time for which one source may pause. Its traffic fills the bucket.
pub(super) struct Allowance {
    min_rate: u64,
    /// The bytes that have not been converted into time.
    bytes: u64,
    /// The bucket as of the start of the last pause.
    saved: Duration,
    /// The microseconds that the last pause has taken. It is allocated for the first pause.
    spent_micros: Option<Arc<AtomicU64>>,
}

impl Allowance {
    pub(super) const fn new(min_rate: u64) -> Self {
        Self { min_rate, bytes: 0, saved: MAX_ALLOWANCE, spent_micros: None }
    }

    #[inline]
    pub(super) const fn count(&mut self, message_bytes: usize) {
        self.bytes += message_bytes as u64 + MESSAGE_OVERHEAD_BYTES;
    }

    fn available(&self) -> Duration {
        let spent = self.spent_micros.as_ref().map_or(0, |spent| spent.load(Relaxed));
        let earned = Duration::from_micros(self.bytes.saturating_mul(1_000_000) / self.min_rate);
        (self.saved.saturating_sub(Duration::from_micros(spent)) + earned).min(MAX_ALLOWANCE)
    }

    /// Returns true if the bucket holds a whole pause.
    pub(super) fn permits_pause(&self) -> bool {
        self.available() >= MAX_PAUSE
    }

    /// Returns a pause that runs `wait`, and takes its duration from the bucket.
    pub(super) fn spend(&mut self, wait: impl Future + Send + 'static) -> Pause {
        self.saved = self.available();
        self.bytes = 0;
        let spent_micros = Arc::clone(self.spent_micros.get_or_insert_default());
        spent_micros.store(0, Relaxed);
        Pause(Box::pin(async move {
            let start = Instant::now();
            wait.await;
            // A late timer is not the receiver's fault.
            let spent = start.elapsed().min(MAX_PAUSE);
            spent_micros.store(spent.subsec_micros().into(), Relaxed);
        }))
    }
}
