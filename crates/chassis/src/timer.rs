//! Timeouts that cost no timer while a request is fast.
//!
//! Registering and removing a tokio timer takes about 1,200 instructions and two locks, and nearly
//! every request ends long before its timeout. The task of an HTTP/1 connection already has a periodic
//! timer, and polls its request after each tick. A timeout in that task therefore starts a timer only
//! when it would expire before the next tick. It is exactly as precise as a timer of its own.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

/// The time at which a task polls its futures again, even if none of them wakes it.
#[derive(Clone, Copy)]
struct NextPoll {
    at: Instant,
    /// Identifies the task's waker. A combinator such as `FuturesUnordered` has wakers of its own, and
    /// polls only the futures that were woken.
    waker: *const (),
}

thread_local! {
    static NEXT_POLL: Cell<Option<NextPoll>> = const { Cell::new(None) };
}

/// Calls `poll` for a task that will call it again at the time `at`.
pub(crate) fn with_next_poll<T>(
    at: Instant,
    cx: &mut Context<'_>,
    poll: impl FnOnce(&mut Context<'_>) -> T,
) -> T {
    /// Withdraws the promise also if `poll` panics.
    struct Promise;

    impl Drop for Promise {
        fn drop(&mut self) {
            NEXT_POLL.set(None);
        }
    }

    NEXT_POLL.set(Some(NextPoll { at, waker: cx.waker().data() }));
    let _promise = Promise;
    poll(cx)
}

fn is_polled_by(deadline: Instant, cx: &Context<'_>) -> bool {
    NEXT_POLL.get().is_some_and(|next| next.at <= deadline && next.waker == cx.waker().data())
}

/// Expires at a deadline. Its owner must poll it whenever the owner itself is polled.
#[derive(Debug)]
pub(crate) struct Timer {
    deadline: Instant,
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Timer {
    pub(crate) const fn new(deadline: Instant) -> Self {
        Self { deadline, sleep: None }
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.sleep.is_none() && is_polled_by(self.deadline, cx) {
            return Poll::Pending;
        }
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(self.deadline)));
        // A future that always uses up the task's cooperative budget must time out too.
        pin!(unconstrained(sleep)).poll(cx)
    }
}

/// Like [`tokio::time::timeout_at`], but returns `None` if the deadline has passed. It borrows the
/// future, so that the caller's future does not hold it twice.
pub fn timeout_at<F: Future + Unpin>(
    deadline: Instant,
    mut future: F,
) -> impl Future<Output = Option<F::Output>> {
    let mut timer = Timer::new(deadline);
    poll_fn(move |cx| match Pin::new(&mut future).poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => timer.poll(cx).map(|()| None),
    })
}

/// Polls `future` for as long as that needs no timer. Returns `None` once the caller has to watch
/// `deadline` itself, which is at the latest when the server starts to shut down.
pub fn without_timer<F: Future + Unpin>(
    deadline: Instant,
    mut future: F,
) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |cx| {
        if is_polled_by(deadline, cx) {
            Pin::new(&mut future).poll(cx).map(Some)
        } else {
            Poll::Ready(None)
        }
    })
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use futures_util::StreamExt as _;
    use futures_util::stream::FuturesUnordered;

    use super::*;

    const TICK: Duration = Duration::from_secs(1);

    /// Runs a future as a connection's task does.
    async fn with_ticks<T>(future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let mut next = Instant::now() + TICK;
        loop {
            let polled = poll_fn(|cx| with_next_poll(next, cx, |cx| future.as_mut().poll(cx)));
            match tokio::time::timeout_at(next, polled).await {
                Ok(output) => return output,
                Err(_) => next += TICK,
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_expires_at_its_deadline_and_not_at_a_tick() {
        for limit in [TICK / 4, TICK, TICK * 5 / 2, TICK * 3] {
            let start = Instant::now();
            assert_eq!(with_ticks(timeout_at(start + limit, pending::<()>())).await, None);
            assert_eq!(start.elapsed(), limit);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_under_another_waker_has_its_own_timer() {
        let start = Instant::now();
        let limit = TICK * 5 / 2;
        let mut nested = FuturesUnordered::from_iter([timeout_at(start + limit, pending::<()>())]);
        assert_eq!(with_ticks(nested.next()).await, Some(None));
        assert_eq!(start.elapsed(), limit);
    }

    #[tokio::test(start_paused = true)]
    async fn future_runs_without_timer_until_last_tick_before_deadline() {
        let start = Instant::now();
        assert_eq!(with_ticks(without_timer(start + TICK * 5 / 2, pending::<()>())).await, None);
        assert_eq!(start.elapsed(), TICK * 2);
        assert_eq!(without_timer(start + TICK * 9, pending::<()>()).await, None);
    }
}
