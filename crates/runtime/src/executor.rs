//! The executor for the tasks that hyper starts.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use crate::owner::Scope;
use crate::tasks;

/// Runs hyper's tasks, such as the streams of an HTTP/2 connection, as request tasks of the current node.
#[derive(Clone, Copy, Debug)]
pub struct Executor {
    name: &'static str,
    ends_at_stop: bool,
}

impl Executor {
    /// For a server. Its tasks end with their connection.
    pub const SERVER: Self = Self { name: "http2_stream", ends_at_stop: false };

    /// For a client. Its tasks are dropped when the node stops, because a pool keeps its connections open.
    pub const CLIENT: Self = Self { name: "http2_client", ends_at_stop: true };

    #[inline(never)]
    fn start(self, mut task: BoxFuture<'static, ()>) {
        let scope = Scope::current(None).for_request();
        if self.ends_at_stop {
            task = tasks::until(scope.owner.stop().clone(), task);
        }
        let registration = scope.register(self.name, Some(&scope.tasks));
        tasks::start(scope, registration, task);
    }
}

/// Runs `work` as a request task of the current node, and drops it when the node stops.
pub fn spawn_until_stop(name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    Executor { name, ends_at_stop: true }.start(work.boxed());
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        self.start(task.boxed());
    }
}
