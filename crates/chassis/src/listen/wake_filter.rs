//! A waker that does not wake its own task for nothing.
//!
//! Whoever takes a piece of a body wakes hyper, which is to read the next one. In the task that polls hyper
//! anyway this means one more turn of everything in it, down to the service, after every body. So pieces are
//! taken [`quietly`], by those who ask hyper again themselves or took the last one.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

thread_local! {
    static IS_QUIET: Cell<bool> = const { Cell::new(false) };
}

/// Does `take` without waking the connection's task that it runs in. If hyper has more to do afterwards,
/// the caller has to see to that.
pub fn quietly<T>(take: impl FnOnce() -> T) -> T {
    let _before = Before(IS_QUIET.replace(true));
    take()
}

/// Puts it back, also when something panics.
struct Before(bool);

impl Drop for Before {
    fn drop(&mut self) {
        IS_QUIET.set(self.0);
    }
}

/// Polls the future of a task so that parts of it can be [`quietly`] done.
#[derive(Default)]
pub(super) struct Hush(Option<Arc<Task>>);

struct Task(Waker);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !IS_QUIET.get() {
            self.0.wake_by_ref();
        }
    }
}

impl Hush {
    pub(super) fn poll<F: Future>(
        &mut self,
        future: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<F::Output> {
        // A task keeps its waker, so there is one of these for each connection.
        let known = self.0.take().filter(|task| task.0.will_wake(cx.waker()));
        let task = self.0.insert(known.unwrap_or_else(|| Arc::new(Task(cx.waker().clone()))));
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
    fn only_what_is_done_quietly_wakes_nobody() {
        let count = Arc::new(Count::default());
        let waker = Waker::from(Arc::clone(&count));
        let work = poll_fn(|cx| {
            quietly(|| cx.waker().wake_by_ref());
            cx.waker().wake_by_ref();
            let elsewhere = cx.waker().clone();
            quietly(|| std::thread::spawn(|| elsewhere.wake()).join()).unwrap();
            Poll::<()>::Pending
        });
        let mut work = pin!(work);
        let mut hush = Hush::default();
        for turns in 1..3 {
            assert!(hush.poll(work.as_mut(), &mut Context::from_waker(&waker)).is_pending());
            assert_eq!(count.0.load(Relaxed), 2 * turns);
        }
    }
}
