//! Write batching (cohort scheduling), for services that spend most of their time in socket calls.
//!
//! A thread that reads, handles and writes one request at a time keeps switching between user space
//! and the kernel, and wakes a reader with every write. On a busy thread, a task therefore yields
//! once to the other ready tasks before it writes. They do the same, so the writes run back to back
//! (Larus and Parkes, *Using Cohort Scheduling to Enhance Server Performance*, 2002). No task waits
//! for a timer or for a future request, and a lightly loaded thread writes immediately.
//!
//! Without it, the gateway needs 9% more CPU time for its writes to upstreams and 12% more for those
//! to clients. With tokio's default intervals, it needs 23% more at 512 connections.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::{Context, Poll};

use tokio::runtime::Builder;

/// A thread is busy if it makes this many writes in a round, the time between two parks.
const BUSY_WRITES: u8 = 4;
/// Socket events per poll of the I/O driver. Their requests stay in the CPU cache from read to
/// write, while other sockets wait in the kernel in arrival order.
const MAX_IO_EVENTS: usize = 64;
/// Task polls after which a thread that never parks checks sockets and timers. One batch fits.
const EVENT_POLLS: u32 = 256;
/// Task polls between checks of tokio's global queue. HTTP/2 streams can overflow a worker's local
/// queue of 256 tasks, and with the default interval the overflow would wait many times longer.
const GLOBAL_QUEUE_POLLS: u32 = 2;

/// A thread's write counts in the current and the previous round.
#[derive(Clone, Copy, Default)]
struct WriteCounts {
    current: u8,
    previous: u8,
}

thread_local! {
    /// `None` on threads that do not batch writes.
    static WRITES: Cell<Option<WriteCounts>> = const { Cell::new(None) };
}

/// Enables write batching on the workers of a runtime.
pub(crate) fn configure(runtime: &mut Builder) {
    runtime
        .max_io_events_per_tick(MAX_IO_EVENTS)
        .event_interval(EVENT_POLLS)
        .global_queue_interval(GLOBAL_QUEUE_POLLS)
        .on_thread_park(end_round);
}

/// Marks this thread as busy, so that tests with a single request exercise batching.
pub(crate) fn pretend_busy() {
    WRITES.set(Some(WriteCounts { current: 0, previous: BUSY_WRITES }));
}

fn end_round() {
    let previous = WRITES.get().unwrap_or_default().current;
    WRITES.set(Some(WriteCounts { current: 0, previous }));
}

/// Counts a write and returns true if the thread is busy.
fn count_write() -> bool {
    let Some(WriteCounts { current, previous }) = WRITES.get() else { return false };
    WRITES.set(Some(WriteCounts { current: current.saturating_add(1), previous }));
    current.max(previous) >= BUSY_WRITES
}

/// Yields once to the other ready tasks if the thread is busy. Call it right before a write.
///
/// It does nothing without
/// [`ServiceSettings::WRITES_IN_BURSTS`](crate::config::ServiceSettings::WRITES_IN_BURSTS).
pub fn join_burst() -> impl Future<Output = ()> {
    let mut batch_yield = BatchYield::default();
    poll_fn(move |cx| batch_yield.poll(cx))
}

/// The poll-based form of [`join_burst`], reusable for successive writes.
#[derive(Default)]
pub(crate) struct BatchYield {
    has_yielded: bool,
}

impl BatchYield {
    pub(crate) fn poll(&mut self, cx: &Context<'_>) -> Poll<()> {
        // A write yields only once, and is counted only then.
        if self.has_yielded {
            self.has_yielded = false;
            return Poll::Ready(());
        }
        let is_busy = count_write();
        if !is_busy {
            return Poll::Ready(());
        }
        self.has_yielded = true;
        // `yield_now` would first poll more sockets.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::future::join_all;

    use super::*;

    /// Returns the order of reads and writes for `requests` that are ready together.
    async fn round(requests: usize) -> String {
        let order = RefCell::new(String::new());
        join_all((0..requests).map(async |_| {
            order.borrow_mut().push('r');
            join_burst().await;
            order.borrow_mut().push('w');
        }))
        .await;
        end_round();
        order.into_inner()
    }

    #[tokio::test]
    async fn batching_starts_and_stops_with_load() {
        end_round();
        assert_eq!(round(2).await, "rwrw");
        assert_eq!(round(7).await, "rwrwrwrwrrrwww");
        assert_eq!(round(3).await, "rrrwww");
        assert_eq!(round(3).await, "rwrwrw");
    }

    #[tokio::test]
    async fn unconfigured_thread_writes_immediately() {
        assert_eq!(round(7).await, "rw".repeat(7));
    }
}
