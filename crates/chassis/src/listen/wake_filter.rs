//! Suppresses redundant self-wakeups while a connection task reads a request body.
//!
//! Taking a body frame wakes hyper so that it reads the next one. Within hyper's own task, that
//! causes an extra poll of the whole connection, down to the handler, after every body. Code that
//! has taken the last frame, or that wakes hyper itself, avoids this with [`without_self_wake`].

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

thread_local! {
    static IS_SUPPRESSED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `action` without waking the current connection task. If hyper has more work afterwards, the
/// caller must wake it.
pub fn without_self_wake<T>(action: impl FnOnce() -> T) -> T {
    let _restore = RestoreFlag(IS_SUPPRESSED.replace(true));
    action()
}

/// Restores the previous flag on drop, also after a panic.
struct RestoreFlag(bool);

impl Drop for RestoreFlag {
    fn drop(&mut self) {
        IS_SUPPRESSED.set(self.0);
    }
}

/// Polls a future with a waker that [`without_self_wake`] can suppress.
#[derive(Default)]
pub(super) struct WakeFilter(Option<Arc<FilteredWaker>>);

struct FilteredWaker(Waker);

impl Wake for FilteredWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !IS_SUPPRESSED.get() {
            self.0.wake_by_ref();
        }
    }
}

impl WakeFilter {
    pub(super) fn poll<F: Future>(
        &mut self,
        future: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<F::Output> {
        // A task's waker rarely changes, so this allocates once per connection.
        let cached = self.0.take().filter(|task| task.0.will_wake(cx.waker()));
        let task =
            self.0.insert(cached.unwrap_or_else(|| Arc::new(FilteredWaker(cx.waker().clone()))));
        future.poll(&mut Context::from_waker(&Waker::from(Arc::clone(task))))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn only_wakeups_inside_scope_are_suppressed() {
        let count = Arc::new(Count::default());
        let waker = Waker::from(Arc::clone(&count));
        let work = poll_fn(|cx| {
            without_self_wake(|| cx.waker().wake_by_ref());
            cx.waker().wake_by_ref();
            let elsewhere = cx.waker().clone();
            without_self_wake(|| std::thread::spawn(|| elsewhere.wake()).join()).unwrap();
            Poll::<()>::Pending
        });
        let mut work = pin!(work);
        let mut filter = WakeFilter::default();
        for polls in 1..3 {
            assert!(filter.poll(work.as_mut(), &mut Context::from_waker(&waker)).is_pending());
            assert_eq!(count.0.load(Relaxed), 2 * polls);
        }
    }
}
