//! A monotonic time that does not advance during a long pause of the process.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use mutex::Mutex;

const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest time between two ticks that counts as a pause.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// The time for which the process has run. A pause shows as a gap between two ticks.
#[derive(Debug)]
pub(super) struct RunningTime {
    clock: Clock,
    start: Instant,
    /// The value of `total_ms` from which the time since the last tick is skipped.
    limit_ms: AtomicI64,
    skipped_ms: AtomicI64,
    /// `None` until [`Self::skip_pauses`] runs.
    last_tick: Mutex<Option<Tick>>,
}

#[derive(Debug)]
struct Tick {
    /// On the runtime's clock, so that a step of a manual clock is not a pause.
    at: tokio::time::Instant,
    max_gap: Duration,
}

impl RunningTime {
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            start: clock.now(),
            clock,
            limit_ms: AtomicI64::new(i64::MAX),
            skipped_ms: AtomicI64::new(0),
            last_tick: Mutex::default(),
        }
    }

    pub(super) fn elapsed_ms(&self) -> i64 {
        // The clock is read last, so a pause between these lines exceeds the limit.
        let limit_ms = self.limit_ms.load(SeqCst);
        let skipped_ms = self.skipped_ms.load(SeqCst);
        let total_ms = self.total_ms();
        // A request can run before the first tick after a pause.
        if total_ms > limit_ms { self.tick() } else { total_ms - skipped_ms }
    }

    /// Counts at most `max_gap` of each pause from now on. It never returns.
    pub(super) async fn skip_pauses(&self, max_gap: Duration) {
        let max_gap = max_gap.max(MIN_PAUSE);
        *self.last_tick.lock() = Some(Tick { at: tokio::time::Instant::now(), max_gap });
        loop {
            self.tick();
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    }

    /// Accounts for a pause since the last tick, and returns the running time.
    fn tick(&self) -> i64 {
        let mut last_tick = self.last_tick.lock();
        let now = tokio::time::Instant::now();
        let total_ms = self.total_ms();
        if let Some(tick) = &mut *last_tick {
            if tick.at.elapsed() > tick.max_gap {
                let excess_ms = total_ms - self.limit_ms.load(SeqCst);
                self.skipped_ms.fetch_add(excess_ms.max(0), SeqCst);
            }
            tick.at = now;
            self.limit_ms.store(total_ms + millis(tick.max_gap), SeqCst);
        }
        total_ms - self.skipped_ms.load(SeqCst)
    }

    fn total_ms(&self) -> i64 {
        millis(self.clock.now().saturating_duration_since(self.start))
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX >> 1)
}
