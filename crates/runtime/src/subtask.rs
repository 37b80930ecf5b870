//! Work that a task starts and may wait for.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};

use crate::owner::Scope;
use crate::{simulation, tasks, threads};

type Output = Box<dyn Any + Send>;

/// Runs `work` in its own task. The node's shutdown waits for it.
pub fn spawn<T: Send + 'static>(
    name: &'static str,
    work: impl Future<Output = T> + Send + 'static,
) -> Subtask<T> {
    let handle = start(name, work.map(|output| Box::new(output) as Output).boxed());
    Subtask { handle, output: PhantomData }
}

/// Runs `work` on a thread that may block. The node's shutdown waits for it.
///
/// In a simulation, `work` runs on the only thread. It may use the node's file system, but must not
/// wait for a task, a channel or a timer.
pub fn spawn_blocking<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Subtask<T> {
    let handle = start_blocking(name, Box::new(move || Box::new(work())));
    Subtask { handle, output: PhantomData }
}

static AFTER_BLOCKING: OnceLock<fn()> = OnceLock::new();

/// Makes each thread of [`spawn_blocking`] call `cleanup` after its work. Only the first call in a
/// process has an effect.
pub fn after_blocking(cleanup: fn()) {
    AFTER_BLOCKING.get_or_init(|| cleanup);
}

/// Resolves with the result of the work, or with its panic. The work continues if this is dropped.
#[derive(Debug)]
pub struct Subtask<T> {
    handle: Handle,
    output: PhantomData<fn() -> T>,
}

impl<T> Subtask<T> {
    /// Makes dropping this cancel the work, unless it is blocking work that has started.
    #[must_use]
    pub fn abort_on_drop(mut self) -> Self {
        self.handle.aborts_on_drop = true;
        self
    }

    /// Returns true if the work has ended.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.handle.task.is_finished()
    }
}

impl<T: 'static> Future for Subtask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let restore = |output: Output| *output.downcast().expect("the work returns a T");
        self.handle.poll(cx).map_ok(restore)
    }
}

/// The output passes through a channel, so the task drops it if the caller has dropped the handle.
/// Tokio would drop it after the tracker has released the task.
#[derive(Debug)]
struct Handle {
    task: JoinHandle<()>,
    output: oneshot::Receiver<Output>,
    aborts_on_drop: bool,
}

impl Handle {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Output, JoinError>> {
        ready!(self.task.poll_unpin(cx))?;
        Poll::Ready(Ok(self.output.try_recv().expect("a task that ended has sent its output")))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.aborts_on_drop {
            self.task.abort();
        }
    }
}

#[inline(never)]
fn start(name: &'static str, work: BoxFuture<'static, Output>) -> Handle {
    let (sender, output) = oneshot::channel();
    let scope = Scope::current(None);
    let registration = scope.register(name, Some(&scope.tasks));
    let task = work.map(|result| drop(sender.send(result)));
    Handle { task: tasks::start(scope, registration, task.boxed()), output, aborts_on_drop: false }
}

#[inline(never)]
fn start_blocking(name: &'static str, work: Box<dyn FnOnce() -> Output + Send>) -> Handle {
    if let Some(host) = simulation::host() {
        return start(name, host.disk_delay().map(|()| work()).boxed());
    }
    let (sender, output) = oneshot::channel();
    let scope = Scope::current(None);
    let registration = scope.register(name, Some(&scope.tasks));
    let work = move || {
        drop(sender.send(work()));
        if let Some(cleanup) = AFTER_BLOCKING.get() {
            cleanup();
        }
    };
    let work = threads::owned(scope, registration, Box::new(work));
    #[expect(clippy::disallowed_methods, reason = "the one place that starts blocking work")]
    let task = tokio::task::spawn_blocking(work);
    Handle { task, output, aborts_on_drop: false }
}
