//! Bounds the bytes that publishers have in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// The bytes in flight at which a publisher waits. It exceeds one batch, so that the next batch
/// fills while the previous one is committed.
const PUBLISHER_BYTES: usize = 4 << 20;
/// The bytes in flight of all publishers at which each may have only one message in flight. A queue
/// without a quorum therefore slows down the publishers of other queues, but does not stop them.
const BROKER_BYTES: usize = 64 << 20;

/// The bytes in flight of all publishers of this broker.
#[derive(Default)]
pub(super) struct BrokerWindow(Arc<AtomicUsize>);

impl BrokerWindow {
    pub(super) fn open(&self) -> Arc<Window> {
        let total = self.0.clone();
        Arc::new(Window { bytes: AtomicUsize::new(0), total, released: Notify::new() })
    }
}

/// The bytes in flight of one publisher.
pub(super) struct Window {
    bytes: AtomicUsize,
    total: Arc<AtomicUsize>,
    released: Notify,
}

/// The share of one message, which is released on drop.
pub(super) struct Reservation {
    window: Arc<Window>,
    bytes: usize,
}

impl Window {
    pub(super) fn reserve(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.bytes.fetch_add(bytes, Ordering::AcqRel);
        self.total.fetch_add(bytes, Ordering::Relaxed);
        Reservation { window: self.clone(), bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Acquire) == 0
    }

    pub(super) fn has_capacity(&self) -> bool {
        let bytes = self.bytes.load(Ordering::Acquire);
        bytes == 0 || (bytes < PUBLISHER_BYTES && self.total.load(Ordering::Relaxed) < BROKER_BYTES)
    }

    /// Waits for a condition that holds at the latest when the window is empty.
    pub(super) async fn wait_until(self: Arc<Self>, condition: fn(&Self) -> bool) {
        loop {
            let released = self.released.notified();
            if condition(&self) {
                return;
            }
            released.await;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.window.total.fetch_sub(self.bytes, Ordering::Relaxed);
        self.window.bytes.fetch_sub(self.bytes, Ordering::AcqRel);
        self.window.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn full_broker_window_leaves_each_publisher_one_message() {
        let broker = BrokerWindow::default();
        let stalled = broker.open().reserve(BROKER_BYTES);
        let window = broker.open();
        assert!(window.has_capacity());
        let first = window.reserve(1);
        let mut ready = window.clone().wait_until(Window::has_capacity).boxed();
        assert_eq!((&mut ready).now_or_never(), None);
        drop(first);
        assert_eq!(ready.now_or_never(), Some(()));

        drop(stalled);
        let _almost_all = window.reserve(PUBLISHER_BYTES - 1);
        assert!(window.has_capacity());
        let _rest = window.reserve(1);
        assert!(!window.has_capacity());
    }
}
