//! Writes in bursts, for a service whose time goes into its sockets.
//!
//! A thread that reads, thinks and writes for one request after the other changes between its own code and the
//! kernel's all the time, and wakes a reader for every write. So on a busy thread a task lets the others that
//! are ready go first, once, before it writes. They do the same, and the writes follow each other (Larus and
//! Parkes, *Using Cohort Scheduling to Enhance Server Performance*, 2002). Nobody waits for a timer or for a
//! request that has not come, and a thread with little to do writes at once.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::{Context, Poll};

use tokio::runtime::Builder;

/// A thread is busy when it has so many writes in a round: from running out of work to the next time.
const BUSY_WRITES: u8 = 4;
/// Sockets that are taken up at once. Their requests stay in the processor's cache from reading to writing;
/// the others wait in the kernel, in the order in which they came.
const SOCKETS_MAX: usize = 64;
/// Polls after which a thread that never runs out of work looks at sockets and timers: enough for a burst.
const POLLS_MAX: u32 = 256;
/// A thread has room for 256 tasks, which streams of HTTP/2 can exceed. The rest wait in a shared queue, and
/// would do so many times as long if it did not look there after so many polls.
const SHARED_QUEUE_POLLS: u32 = 2;

/// Writes of a thread in this round and in the one before.
#[derive(Clone, Copy, Default)]
struct Writes {
    now: u8,
    before: u8,
}

thread_local! {
    /// None on threads that make no bursts.
    static WRITES: Cell<Option<Writes>> = const { Cell::new(None) };
}

/// Has the workers of a runtime make bursts.
pub(crate) fn configure(runtime: &mut Builder) {
    runtime
        .max_io_events_per_tick(SOCKETS_MAX)
        .event_interval(POLLS_MAX)
        .global_queue_interval(SHARED_QUEUE_POLLS)
        .on_thread_park(end_round);
}

/// This thread counts as busy, so that tests with one request meet what others meet under load.
pub(crate) fn pretend_busy() {
    WRITES.set(Some(Writes { now: 0, before: BUSY_WRITES }));
}

fn end_round() {
    WRITES.set(Some(Writes { now: 0, before: WRITES.get().unwrap_or_default().now }));
}

/// Counts a write. Whether the thread is busy.
fn count_write() -> bool {
    let Some(Writes { now, before }) = WRITES.get() else { return false };
    WRITES.set(Some(Writes { now: now.saturating_add(1), before }));
    now.max(before) >= BUSY_WRITES
}

/// Call it right before a write: on a busy thread, the tasks that are ready go first. Does nothing without
/// [`ServiceConfig::WRITES_IN_BURSTS`](crate::config::ServiceConfig::WRITES_IN_BURSTS).
pub fn join_burst() -> impl Future<Output = ()> {
    let mut turn = Turn::default();
    poll_fn(move |cx| turn.poll(cx))
}

/// [`join_burst`] for one write after the other.
#[derive(Default)]
pub(crate) struct Turn {
    has_waited: bool,
}

impl Turn {
    pub(crate) fn poll(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.has_waited = !self.has_waited && count_write();
        if !self.has_waited {
            return Poll::Ready(());
        }
        // Not `yield_now`, which first takes up more sockets.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::future::join_all;

    use super::*;

    /// In which order so many requests that are ready together read and write.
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
    async fn bursts_come_and_go_with_the_load() {
        end_round();
        assert_eq!(round(2).await, "rwrw");
        assert_eq!(round(7).await, "rwrwrwrwrrrwww");
        assert_eq!(round(3).await, "rrrwww");
        assert_eq!(round(3).await, "rwrwrw");
    }

    #[tokio::test]
    async fn other_threads_write_at_once() {
        assert_eq!(round(7).await, "rw".repeat(7));
    }
}
