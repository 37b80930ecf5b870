//! A Tokio clock that follows real time but skips the periods in which the runtime is stalled.
//!
//! A test that runs its client and its servers on one current-thread runtime can then use short
//! timeouts: they expire only after the runtime has had the chance to do the work. Tokio's
//! `start_paused` does not suit such a test, because it jumps to the next timer while data is still
//! in a socket.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

/// Real time between two steps of the clock.
const TICK_INTERVAL: Duration = Duration::from_millis(1);
/// Largest step of the clock, however much real time has passed.
const MAX_STEP_MS: u64 = 4;

type Observer = Box<dyn Fn(Duration)>;

thread_local! {
    /// `None` while this thread's runtime uses real time.
    static OBSERVERS: RefCell<Option<Vec<Observer>>> = const { RefCell::new(None) };
    /// Remaining time for which the clock skips its steps.
    static FROZEN_FOR: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The virtual time of the current runtime, which must be a current-thread one.
#[derive(Debug)]
pub struct VirtualTime(());

impl VirtualTime {
    /// Switches the runtime to virtual time for the rest of its life. Further calls do nothing.
    #[expect(clippy::disallowed_methods, reason = "the task ends with the test's runtime")]
    pub fn enable() {
        if OBSERVERS.with_borrow(Option::is_some) {
            return;
        }
        OBSERVERS.set(Some(Vec::new()));
        tokio::time::pause();
        let (sender, steps) = mpsc::channel(1);
        // While a blocking task runs, Tokio does not advance a paused clock by itself.
        tokio::task::spawn_blocking(move || measure_steps(&sender));
        tokio::spawn(Self(()).advance(steps));
    }

    /// Enables virtual time and calls `observer` with each step, to keep another clock in sync.
    pub fn observe(observer: impl Fn(Duration) + 'static) {
        Self::enable();
        OBSERVERS.with_borrow_mut(|all| all.get_or_insert_default().push(Box::new(observer)));
    }

    /// Enables virtual time and stops it while `future` runs, so that no timeout expires however
    /// slowly another process responds. The clock resumes after [`TIMEOUT`](crate::TIMEOUT), so
    /// that a hang still times out.
    pub async fn frozen<T>(future: impl Future<Output = T>) -> T {
        Self::enable();
        FROZEN_FOR.set(crate::TIMEOUT);
        let output = future.await;
        FROZEN_FOR.set(Duration::ZERO);
        output
    }

    async fn advance(self, mut steps: mpsc::Receiver<Duration>) {
        while let Some(step) = steps.recv().await {
            if !FROZEN_FOR.get().is_zero() {
                FROZEN_FOR.set(FROZEN_FOR.get().saturating_sub(step));
                continue;
            }
            OBSERVERS.with_borrow(|all| all.iter().flatten().for_each(|observer| observer(step)));
            tokio::time::advance(step).await;
        }
    }
}

impl Drop for VirtualTime {
    /// The thread may run another test after this runtime has shut down.
    fn drop(&mut self) {
        OBSERVERS.set(None);
        FROZEN_FOR.set(Duration::ZERO);
    }
}

/// Sends the elapsed real time in whole milliseconds, until the runtime shuts down.
#[expect(clippy::disallowed_methods, reason = "the source of real time")]
fn measure_steps(steps: &mpsc::Sender<Duration>) {
    let start = Instant::now();
    let mut previous_ms = 0;
    loop {
        std::thread::sleep(TICK_INTERVAL);
        let now_ms = start.elapsed().as_millis() as u64;
        let step = Duration::from_millis((now_ms - previous_ms).min(MAX_STEP_MS));
        previous_ms = now_ms;
        if steps.blocking_send(step).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test stalls its runtime")]
    async fn stall_is_skipped_and_observer_stays_in_sync() {
        let observed = Rc::new(Cell::new(Duration::ZERO));
        let total = Rc::clone(&observed);
        VirtualTime::observe(move |step| total.set(total.get() + step));
        let start = tokio::time::Instant::now();
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(start.elapsed(), Duration::ZERO);
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert_eq!(start.elapsed(), observed.get());
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the thread stands for a slow process")]
    async fn frozen_clock_expires_no_timeout() {
        let slow = tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_millis(50)));
        let wait = async { tokio::time::timeout(Duration::from_millis(5), slow).await };
        assert!(VirtualTime::frozen(wait).await.is_ok());
    }
}
