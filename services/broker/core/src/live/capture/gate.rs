//! Holds back publishers while this broker may have missed a change of the captures.
//!
//! A change is confirmed without a broker that has not responded for 1 s. A broker that has just
//! started, or whose process was paused, therefore runs a read barrier on the catalog before it accepts
//! messages. Exchanges use a lease for this, which costs a read barrier after each idle second and a
//! delay while the catalog has no quorum. Live messages must have neither, so a local timer detects
//! the pause instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::node::Node;
use crate::retry::Backoff;

const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The time after a tick for which the gate stays open. It is shorter than the time for which a change
/// waits for a broker.
const OPEN_TIME: Duration = Duration::from_millis(750);
/// The time after which the broker continues with the captures that it knows.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const BACKOFF: Backoff = Backoff::constant_ms(20);

pub(super) struct Gate {
    origin: Instant,
    /// In milliseconds since `origin`.
    open_until_ms: AtomicU64,
    opened: Notify,
}

impl Gate {
    /// Returns a closed gate.
    pub(super) fn new() -> Self {
        Self { origin: Instant::now(), open_until_ms: AtomicU64::new(0), opened: Notify::new() }
    }

    fn millis(&self, time: Instant) -> u64 {
        u64::try_from((time - self.origin).as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn is_open(&self) -> bool {
        self.millis(Instant::now()) < self.open_until_ms.load(Ordering::Acquire)
    }

    /// Waits until the gate opens. The wait is bounded, because its task ends at shutdown.
    pub(super) async fn wait(self: Arc<Self>) {
        let opened = self.opened.notified();
        if !self.is_open() {
            let _ = tokio::time::timeout(CATCH_UP_TIMEOUT + OPEN_TIME, opened).await;
        }
    }

    pub(super) async fn run(self: Arc<Self>, node: Arc<Node>) {
        loop {
            self.tick(catch_up(&node)).await;
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    }

    /// Keeps the gate open, or runs `catch_up` and then opens it.
    async fn tick(&self, catch_up: impl Future<Output = ()>) {
        // A pause after this reading must not go unnoticed.
        let mut now = Instant::now();
        if !self.is_open() {
            if tokio::time::timeout(CATCH_UP_TIMEOUT, catch_up).await.is_err() {
                tracing::debug!("cannot reach the catalog; continuing with the known captures");
            }
            now = Instant::now();
        }
        self.open_until_ms.store(self.millis(now + OPEN_TIME), Ordering::Release);
        self.opened.notify_waiters();
    }
}

async fn catch_up(node: &Node) {
    while node.current_directory().await.is_err() {
        BACKOFF.sleep().await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn gate_needs_catch_up_only_after_start_or_pause() {
        let gate = Arc::new(Gate::new());
        let mut waiting = gate.clone().wait().boxed();
        assert_eq!((&mut waiting).now_or_never(), None);
        gate.tick(ready(())).await;
        assert_eq!(waiting.now_or_never(), Some(()));

        for _ in 0..10 {
            tokio::time::advance(TICK_INTERVAL).await;
            assert_eq!(gate.tick(pending()).now_or_never(), Some(()));
        }
        tokio::time::advance(OPEN_TIME).await;
        assert!(!gate.is_open());
        gate.tick(pending()).await;
        assert!(gate.is_open(), "a catalog without a quorum does not stop live messages");
    }
}
