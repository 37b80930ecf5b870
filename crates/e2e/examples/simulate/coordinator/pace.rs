//! Spends the CPU time of a run on the requests that are most likely to find a fault.
//!
//! The clients sleep for seconds. They wake on common ticks, so that their requests overlap, and just
//! before each fault, so that it strikes requests in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mutex::Mutex;
use sim::Rng;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::load::Pace;

const TICK_MS: u64 = 500;
/// The mean ratio of a pause to that of the fault tests.
const SLOWDOWN: u64 = 500;

/// Clones share the state.
#[derive(Clone)]
pub(super) struct Pacer(Arc<State>);

struct State {
    start: Instant,
    rng: Mutex<Rng>,
    wake: Arc<Notify>,
    is_at_full_rate: AtomicBool,
}

impl Pacer {
    pub(super) fn new(rng: Rng, before_fault: Arc<Notify>) -> Self {
        Self(Arc::new(State {
            start: Instant::now(),
            rng: Mutex::new(rng),
            wake: before_fault,
            is_at_full_rate: AtomicBool::new(false),
        }))
    }

    pub(super) fn pace(&self) -> Pace {
        let pacer = self.clone();
        Box::new(move |full| Box::pin(pacer.clone().pause(full)))
    }

    /// Wakes the clients, and lets them run at the rate of the fault tests.
    pub(super) fn stop_waiting(&self) {
        self.0.is_at_full_rate.store(true, Ordering::Relaxed);
        self.0.wake.notify_waiters();
    }

    pub(super) fn resume_waiting(&self) {
        self.0.is_at_full_rate.store(false, Ordering::Relaxed);
    }

    async fn pause(self, full: Duration) {
        let State { start, rng, wake, is_at_full_rate } = &*self.0;
        if is_at_full_rate.load(Ordering::Relaxed) {
            return sleep(full).await;
        }
        let pause_ms = rng.lock().range(1..2 * SLOWDOWN * full.as_millis() as u64);
        let end_ms = (start.elapsed().as_millis() as u64 + pause_ms).next_multiple_of(TICK_MS);
        tokio::select! {
            biased;
            () = sleep_until(*start + Duration::from_millis(end_ms)) => {}
            () = wake.notified() => {}
        }
    }
}
