//! Tokio tasks without another copy of the task code.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

type Output = Box<dyn Any + Send>;
type Work = Box<dyn FnOnce() -> Output + Send>;

/// The spawning functions of a [`TaskTracker`].
pub trait SpawnErased {
    /// Like [`TaskTracker::spawn`].
    fn spawn_erased(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()>;

    /// Spawns a task that is dropped when `stop` is cancelled.
    fn spawn_until(
        &self,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()>;

    /// Like [`TaskTracker::spawn_blocking`].
    fn spawn_blocking_erased<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> BlockingTask<T>;
}

impl SpawnErased for TaskTracker {
    fn spawn_erased(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        spawn(self, task.boxed())
    }

    fn spawn_until(
        &self,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        spawn_until(self, stop, task.boxed())
    }

    fn spawn_blocking_erased<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> BlockingTask<T> {
        BlockingTask { handle: start_blocking(Some(self), erase(work)), output: PhantomData }
    }
}

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    BlockingTask { handle: start_blocking(None, erase(work)), output: PhantomData }
}

/// The handle of blocking work. The work continues if the handle is dropped.
#[derive(Debug)]
pub struct BlockingTask<T> {
    handle: JoinHandle<Output>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let restore = |output: Output| *output.downcast().expect("the work returns a T");
        self.handle.poll_unpin(cx).map_ok(restore)
    }
}

fn erase<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Work {
    Box::new(move || Box::new(work()))
}

#[inline(never)]
fn spawn(tasks: &TaskTracker, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tasks.spawn(task)
}

#[inline(never)]
fn spawn_until(
    tasks: &TaskTracker,
    stop: CancellationToken,
    task: BoxFuture<'static, ()>,
) -> JoinHandle<()> {
    spawn(tasks, stop.run_until_cancelled_owned(task).map(drop).boxed())
}

#[inline(never)]
fn start_blocking(tasks: Option<&TaskTracker>, work: Work) -> JoinHandle<Output> {
    match tasks {
        Some(tasks) => tasks.spawn_blocking(work),
        None => tokio::task::spawn_blocking(work),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_output_or_its_panic() {
        assert_eq!(spawn_blocking(|| "done".to_owned()).await.unwrap(), "done");
        assert!(spawn_blocking::<u8>(|| panic!("injected")).await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn tracker_holds_tasks_until_they_end() {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let (release, released) = std::sync::mpsc::sync_channel(1);
        tasks.spawn_until(stop.clone(), std::future::pending());
        tasks.spawn_erased(stop.clone().cancelled_owned());
        let blocking = tasks.spawn_blocking_erased(move || released.recv());
        assert_eq!(tasks.len(), 3);

        stop.cancel();
        release.send(7).unwrap();
        tasks.close();
        tasks.wait().await;
        assert_eq!(blocking.await.unwrap(), Ok(7));
    }
}
