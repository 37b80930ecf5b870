//! Keeps the clocks of the C library equal to Tokio's paused clock.

use std::cell::Cell;
use std::time::Duration;

use seeded_libc::Clocks;

/// The monotonic clock at the start. Code subtracts durations from an instant, so it is far from 0.
const MONOTONIC_START: Duration = Duration::from_secs(1_000_000);
/// The wall clock at the start: 2030-01-01.
const WALL_START: Duration = Duration::from_secs(1_893_456_000);
/// Number of polls at one instant after which the tasks count as spinning.
const MAX_POLLS_PER_INSTANT: u64 = 1_000_000;

thread_local! {
    static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static OFFSET_MS: Cell<i64> = const { Cell::new(0) };
    static POLLS: Cell<u64> = const { Cell::new(0) };
}

/// Returns the simulated time since the start.
pub(crate) fn elapsed() -> Duration {
    ELAPSED.get()
}

/// Sets the simulated time since the start.
pub(crate) fn advance_to(elapsed: Duration) {
    if ELAPSED.replace(elapsed) != elapsed {
        POLLS.set(0);
    }
    publish();
}

/// Sets the error of the wall clock, and returns the previous one.
pub(crate) fn replace_offset(offset_ms: i64) -> i64 {
    let previous = OFFSET_MS.replace(offset_ms);
    publish();
    previous
}

/// Panics if tasks keep waking each other. Time would never advance, so no timeout could end the run.
pub(crate) fn count_poll() {
    POLLS.set(POLLS.get() + 1);
    if POLLS.get() > MAX_POLLS_PER_INSTANT {
        POLLS.set(0);
        panic!("the tasks were polled {MAX_POLLS_PER_INSTANT} times without waiting for a timer");
    }
}

fn publish() {
    let wall = WALL_START + elapsed();
    let offset = Duration::from_millis(OFFSET_MS.get().unsigned_abs());
    let wall = if OFFSET_MS.get() < 0 { wall - offset } else { wall + offset };
    seeded_libc::set_clocks(Clocks { monotonic: MONOTONIC_START + elapsed(), wall });
}
