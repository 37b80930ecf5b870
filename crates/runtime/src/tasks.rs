//! Asynchronous tasks. Each one is boxed, so that the programs have one copy of Tokio's task code.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::owner::{CURRENT, Registration, Scope};
use crate::simulation;

type Task = BoxFuture<'static, ()>;

/// Starts tasks that a [`TaskTracker`] waits for. `name` appears in the log if the task panics or
/// delays the shutdown.
pub trait Spawn {
    /// Starts a task whose panic stops the node. It must end by itself when the node stops.
    fn spawn_essential(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()>;

    /// Like [`spawn_essential`](Self::spawn_essential), but drops the task when `stop` is cancelled.
    fn spawn_until(
        &self,
        name: &'static str,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()>;

    /// Starts a task that serves one request or connection. Its panic affects nothing else. It must end
    /// by itself when the node stops.
    fn spawn_for_request(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()>;

    /// Like [`spawn_for_request`](Self::spawn_for_request), but drops the task when `stop` is cancelled.
    fn spawn_for_request_until(
        &self,
        name: &'static str,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()>;
}

impl Spawn for TaskTracker {
    fn spawn_essential(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        start_essential(self, name, task.boxed())
    }

    fn spawn_until(
        &self,
        name: &'static str,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        start_essential(self, name, until(stop, task.boxed()))
    }

    fn spawn_for_request(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        start_for_request(self, name, task.boxed())
    }

    fn spawn_for_request_until(
        &self,
        name: &'static str,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        start_for_request(self, name, until(stop, task.boxed()))
    }
}

#[inline(never)]
pub(crate) fn until(stop: CancellationToken, task: Task) -> Task {
    stop.run_until_cancelled_owned(task).map(drop).boxed()
}

#[inline(never)]
fn start_essential(tasks: &TaskTracker, name: &'static str, task: Task) -> JoinHandle<()> {
    let scope = Scope { tasks: tasks.clone(), is_essential: true, ..Scope::current(Some(tasks)) };
    let registration = scope.register(name, Some(tasks));
    start(scope, registration, task)
}

#[inline(never)]
fn start_for_request(tasks: &TaskTracker, name: &'static str, task: Task) -> JoinHandle<()> {
    let scope = Scope::current(Some(tasks)).for_request();
    let registration = scope.register(name, Some(tasks));
    start(scope, registration, task)
}

#[expect(clippy::disallowed_methods, reason = "the one place that starts tasks")]
pub(crate) fn start(scope: Scope, registration: Registration, task: Task) -> JoinHandle<()> {
    let owned = CURRENT.scope(scope, Registered { task, registration });
    match simulation::host() {
        None => tokio::spawn(owned),
        Some(host) => host.spawn(owned.boxed()),
    }
}

/// The order of the fields makes the registration outlive the task.
struct Registered {
    task: Task,
    registration: Registration,
}

impl Future for Registered {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { task, registration } = self.get_mut();
        registration.guard(|| task.poll_unpin(cx))
    }
}
