//! Leader jobs that move messages, within their log or to another Raft group. That can take long, and
//! the other group may be full or unavailable, so each job has its own task and delays neither the leader
//! task nor another job.

use std::sync::Arc;

use chassis::jobs::Job;
use runtime::Spawn as _;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::sleep::{self, NextRun};
use crate::error::MessageError;
use crate::route::{GroupHandle, OpContext};

/// A running job. A [`LeaderTask`](super::LeaderTask) owns it, so it ends with the term.
pub(crate) struct TransferJob {
    wakeup: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

impl TransferJob {
    pub(crate) fn spawn<H: GroupHandle, F>(
        ctx: &OpContext<H>,
        job: Job,
        pass: impl Fn(OpContext<H>, Job) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Result<NextRun, MessageError>> + Send + 'static,
    {
        let wakeup = Arc::new(Notify::new());
        let tasks = &ctx.node().tasks;
        let stop = ctx.node().stop.clone();
        let ctx = ctx.clone();
        let woken = Arc::clone(&wakeup);
        let task = tasks.spawn_until("leader_job", stop, async move {
            loop {
                let running = Box::pin(pass(ctx.clone(), job.clone()));
                let next = job.run(running).await;
                if !matches!(next, Ok(NextRun::Due(_))) {
                    // Messages that the pass has released may have expired meanwhile.
                    ctx.handle.route().maintenance.notify_one();
                }
                sleep::until(&ctx, next, &woken).await;
            }
        });
        Self { wakeup, _task: AbortOnDropHandle::new(task) }
    }

    /// Schedules another pass.
    pub(crate) fn wake(&self) {
        self.wakeup.notify_one();
    }
}
