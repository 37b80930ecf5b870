//! Limits the private copies of payloads that exist at a time: log entries, disk reads and peer replies.
//!
//! A semaphore would let a few destinations without a quorum stop all others. If no copy completes for
//! [`STALL_TIMEOUT`], the window therefore stops counting those in flight. Their own timeouts end them.
//! On a slow link or disk, it waits twice as long as the last successful copy has taken.
//!
//! The window starts small, grows with each fast copy and halves with each slow one. Otherwise its copies
//! would queue up on a slow link, ahead of the messages by which the brokers confirm their quorum.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use mutex::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The largest window for reads from the disk.
const WINDOW_BYTES: u64 = 4 << 20;
/// The largest window for copies between brokers, which each hop copies again.
const TRANSFER_WINDOW_BYTES: u64 = 2 << 20;
const MIN_WINDOW_BYTES: u64 = 512 << 10;
/// A copy that ends within this time widens the window.
const FAST_COPY_TIME: Duration = Duration::from_millis(500);
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Admits copies in FIFO order. Clones share the window.
#[derive(Clone, Debug)]
pub(crate) struct CopyWindow(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The size of the permits of the current generation.
    bytes: u64,
    /// The size by which the window exceeds [`MIN_WINDOW_BYTES`].
    growth_bytes: u64,
    max_growth_bytes: u64,
    /// Each stall starts a new generation.
    generation: u64,
    waiters: VecDeque<Waiter>,
    /// The last time at which a permit has ended while others waited, or a wait or generation has started.
    changed_at: Option<Instant>,
    /// The last time at which a copy has succeeded that had to wait.
    advanced_at: Option<Instant>,
    /// The duration of the last successful copy.
    copy_time: Duration,
}

impl State {
    const fn has_capacity(&self) -> bool {
        self.bytes < MIN_WINDOW_BYTES + self.growth_bytes
    }
}

#[derive(Debug)]
struct Waiter {
    bytes: u64,
    admitted: oneshot::Sender<CopyPermit>,
}

/// The permission to hold one copy.
#[derive(Debug)]
#[must_use]
pub(crate) struct CopyPermit {
    window: CopyWindow,
    generation: u64,
    bytes: u64,
    issued_at: Instant,
    has_waited: bool,
}

impl Default for CopyWindow {
    fn default() -> Self {
        Self::up_to(WINDOW_BYTES)
    }
}

impl CopyWindow {
    pub(crate) fn for_transfers() -> Self {
        Self::up_to(TRANSFER_WINDOW_BYTES)
    }

    fn up_to(max_bytes: u64) -> Self {
        let state = State { max_growth_bytes: max_bytes - MIN_WINDOW_BYTES, ..State::default() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Waits until a copy of `bytes` may be made. It is cancel-safe.
    pub(crate) async fn admit(&self, bytes: u64) -> CopyPermit {
        let admitted = {
            let mut state = self.0.lock();
            if state.has_capacity() && state.waiters.is_empty() {
                return self.issue(&mut state, bytes);
            }
            if state.waiters.is_empty() {
                state.changed_at = Some(Instant::now());
            }
            let (sender, admitted) = oneshot::channel();
            state.waiters.push_back(Waiter { bytes, admitted: sender });
            admitted
        };
        // Boxed, to keep the future of the caller small.
        Box::pin(self.wait(admitted)).await
    }

    /// Returns the time since the last [success](CopyPermit::succeed) of a copy that had to wait.
    pub(crate) fn since_advance(&self) -> Option<Duration> {
        self.0.lock().advanced_at.map(|at| at.elapsed())
    }

    async fn wait(&self, mut admitted: oneshot::Receiver<CopyPermit>) -> CopyPermit {
        loop {
            if let Ok(permit) = timeout(STALL_TIMEOUT, &mut admitted).await {
                let mut permit = permit.expect("the window keeps a waiter until it is admitted");
                permit.has_waited = true;
                return permit;
            }
            self.forget_stalled();
            self.admit_waiters();
        }
    }

    fn forget_stalled(&self) {
        let mut state = self.0.lock();
        let timeout = (2 * state.copy_time).clamp(STALL_TIMEOUT, MAX_STALL_TIMEOUT);
        if state.changed_at.is_none_or(|at| at.elapsed() >= timeout) {
            state.generation += 1;
            state.bytes = 0;
            state.growth_bytes /= 2;
            state.changed_at = Some(Instant::now());
        }
    }

    fn issue(&self, state: &mut State, bytes: u64) -> CopyPermit {
        state.bytes += bytes;
        CopyPermit {
            window: self.clone(),
            generation: state.generation,
            bytes,
            issued_at: Instant::now(),
            has_waited: false,
        }
    }

    fn admit_waiters(&self) {
        loop {
            let mut state = self.0.lock();
            let has_capacity = state.has_capacity();
            let Some(waiter) = state.waiters.pop_front_if(|_| has_capacity) else { return };
            if !waiter.admitted.is_closed() {
                let permit = self.issue(&mut state, waiter.bytes);
                // If the waiter has just left, dropping its permit takes the lock.
                drop(state);
                drop(waiter.admitted.send(permit));
            }
        }
    }
}

impl CopyPermit {
    /// Ends the permit, and records that the waiting copies are advancing.
    pub(crate) fn succeed(self) {
        let mut state = self.window.0.lock();
        state.copy_time = self.issued_at.elapsed();
        if state.copy_time > STALL_TIMEOUT {
            state.growth_bytes /= 2;
        }
        if self.has_waited {
            state.advanced_at = Some(Instant::now());
        }
    }
}

impl Drop for CopyPermit {
    fn drop(&mut self) {
        let mut state = self.window.0.lock();
        if state.generation == self.generation {
            state.bytes -= self.bytes;
        }
        if self.issued_at.elapsed() <= FAST_COPY_TIME {
            state.growth_bytes = (state.growth_bytes + self.bytes).min(state.max_growth_bytes);
        }
        if !state.waiters.is_empty() {
            state.changed_at = Some(Instant::now());
            drop(state);
            self.window.admit_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fast_copies_widen_window_up_to_its_limit() {
        let window = CopyWindow::default();
        let start = Instant::now();
        let copy = async |_| {
            let _permit = window.admit(WINDOW_BYTES / 4).await;
            sleep(FAST_COPY_TIME).await;
        };
        // Rounds of 1, 2 and then 4 copies.
        futures_util::future::join_all((0..43).map(copy)).await;
        assert_eq!(start.elapsed(), FAST_COPY_TIME * 12);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_copies_do_not_count_as_stalled_after_first_success() {
        let window = CopyWindow::default();
        let copy = async |_| {
            let permit = window.admit(WINDOW_BYTES).await;
            sleep(STALL_TIMEOUT * 3).await;
            permit.succeed();
        };
        copy(0).await;
        let start = Instant::now();
        futures_util::future::join_all((0..5).map(copy)).await;
        assert_eq!(start.elapsed(), STALL_TIMEOUT * 15);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_copy_and_cancelled_waiter_do_not_block_others() {
        let window = CopyWindow::default();
        let start = Instant::now();
        let stalled = window.admit(WINDOW_BYTES).await;
        assert!(window.admit(WINDOW_BYTES).now_or_never().is_none());
        let next = window.admit(WINDOW_BYTES).await;
        assert_eq!(start.elapsed(), STALL_TIMEOUT);
        drop(stalled);
        assert!(window.admit(1).now_or_never().is_none());
        drop(next);
        assert!(window.admit(1).now_or_never().is_some());
    }
}
