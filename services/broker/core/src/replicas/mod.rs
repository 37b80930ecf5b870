//! The lifecycle of a local replica: one task per group, which runs a [`LeaderTask`] while it
//! leads.
//!
//! ```text
//! follower ──elected──▶ read barrier ─▶ lead(epoch) ─▶ configure ─▶ maintain, maintain, …
//!     ▲                                                                 │
//!     └─────────── follow(): drops the leader-local state ◀─────────────┘ leadership lost
//! ```
//!
//! **Invariant:** a state machine delivers messages only in a term in which this node leads and has
//! applied every entry that was acknowledged earlier.
//! **Invariant:** work that starts in one term never continues in another.

mod completeness;
mod corruption;
mod sleep;
mod suspension;
mod transfer_job;

use std::sync::Arc;
use std::time::Duration;

use consensus::Term;
use messaging::ids::Epoch;
use raft_node::{Group, Leadership};
use runtime::Spawn as _;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::directory::{Directory, LeaderTerm};
use crate::error::MessageError;
use crate::node::Activity;
use crate::retry::Backoff;
use crate::route::{GroupHandle as _, OpContext, Router};
use crate::storage::state_machine::HostedMachine;
use corruption::report_corrupt_once;

pub(crate) use completeness::{CompletenessQuery, HostedGroup, is_complete};
pub(crate) use corruption::report_corrupt;
pub(crate) use sleep::NextRun;
pub(crate) use transfer_job::TransferJob;

/// Delay before an incomplete replica checks again whether it may lead.
const INCOMPLETE_BACKOFF: Backoff = Backoff::constant_ms(1_000);
/// Interval between attempts to confirm leadership with a quorum.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);

/// The background work of a group's leader. An instance lives for one term.
pub(crate) trait LeaderTask: Send + 'static {
    /// The name in health checks and metrics.
    const NAME: &str;
    type On: HostedGroup;
    /// The group's settings in the catalog.
    type Entry: Send + Sync + 'static;

    /// Returns the group's current settings, or `None` if it was deleted.
    fn entry(handle: &Self::On, directory: &Directory) -> Option<Arc<Self::Entry>>;

    /// Applies the current settings. Runs at the start of the term and after each change.
    fn configure(
        &mut self,
        ctx: &OpContext<Self::On>,
    ) -> impl Future<Output = Result<(), MessageError>> + Send;

    /// Does the work that is due, and returns when to run next.
    fn maintain(
        &mut self,
        ctx: &OpContext<Self::On>,
    ) -> impl Future<Output = Result<NextRun, MessageError>> + Send;

    /// Records in the log that all deliveries of this term are there.
    fn log_handover(
        _ctx: &OpContext<Self::On>,
    ) -> impl Future<Output = Result<(), MessageError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Revokes that record, before the deliveries resume in the same term.
    fn revoke_handover(
        _ctx: &OpContext<Self::On>,
    ) -> impl Future<Output = Result<(), MessageError>> + Send {
        std::future::ready(Ok(()))
    }
}

/// Runs the replica until it is removed or the process stops. `new_task` is called once per term of
/// leadership.
pub(crate) fn spawn<H: HostedGroup, T: LeaderTask<On = H>>(
    router: &Arc<Router>,
    handle: Arc<H>,
    group: Group<H::Machine>,
    end: CancellationToken,
    new_task: impl Fn() -> T + Send + 'static,
) {
    let router = router.clone();
    let tasks = router.node.tasks.clone();
    tasks.spawn_essential("replica", async move {
        let stop = router.node.stop.clone();
        let stopped = async {
            serve(&router, &handle, &group, new_task).await;
            group.ended().await
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => (),
            () = end.cancelled() => (),
            failure = stopped => {
                corruption::handle_stopped_group(&router.node, handle.route(), &end, &failure);
            }
        }
        handle.route().set_leader_term(None);
    });
}

async fn serve<H: HostedGroup, T: LeaderTask<On = H>>(
    router: &Arc<Router>,
    handle: &Arc<H>,
    group: &Group<H::Machine>,
    new_task: impl Fn() -> T,
) {
    let mut leadership = group.leadership();
    loop {
        let current = *leadership.borrow_and_update();
        if current.is_here {
            let ctx = OpContext::new(router, handle, group.clone(), None, ());
            tokio::select! {
                () = leadership_lost(leadership.clone(), current.term) => (),
                () = lead(ctx, current.term, new_task()) => (),
            }
            handle.route().set_leader_term(None);
            if group.local(HostedMachine::follow).await.is_err() {
                return;
            }
            handle.route().deliveries.open();
            handle.route().wake();
        } else if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Resolves when this node no longer leads in `term`.
async fn leadership_lost(mut leadership: watch::Receiver<Leadership>, term: Term) {
    // An error means that the group has stopped, which also ends the leadership.
    let _ = leadership.wait_for(|current| !current.is_here || current.term != term).await;
}

/// Runs the leader's duties until the future is dropped or the group stops.
async fn lead<T: LeaderTask>(mut ctx: OpContext<T::On>, term: Term, task: T) {
    while ctx.group.leading().await != Some(term) {
        tokio::time::sleep(CONFIRM_INTERVAL).await;
    }
    let me = ctx.node().id();
    let is_alone = ctx.group.status().await.is_ok_and(|status| {
        status.membership.members().into_iter().eq([me]) && !status.membership.is_joint()
    });
    // A sole member has no other replica to defer to.
    while !is_alone && !is_complete(&ctx.group).await.unwrap_or(true) {
        let group = ctx.group.id().0;
        let title = ctx.handle.route().title();
        tracing::error!(group, title, "replica is missing messages and cannot lead");
        report_corrupt_once(ctx.node(), ctx.group.id(), ctx.handle.route().placement()).await;
        ctx.group.resign().await;
        INCOMPLETE_BACKOFF.sleep().await;
    }
    // Only one incarnation of one process leads a term, so the term can serve as the lease epoch.
    let epoch = Epoch(term.0);
    let maintenance = ctx.handle.route().maintenance.clone();
    if ctx.group.local(move |machine| machine.lead(epoch, maintenance)).await.is_err() {
        return;
    }
    ctx.led = Some(LeaderTerm { term, since: Instant::now(), is_alone });
    ctx.handle.route().set_leader_term(ctx.led);
    ctx.node().elections.send_if_modified(|groups| groups.insert(ctx.group.id()));
    match ctx.node().activity {
        Activity::Normal => run_task(&ctx, task).await,
        Activity::Passive => std::future::pending().await,
    }
}

async fn run_task<T: LeaderTask>(ctx: &OpContext<T::On>, mut task: T) {
    let mut configured: Option<Arc<T::Entry>> = None;
    let mut configured_suspension = None;
    let job = ctx.node().jobs.register_for(T::NAME, ctx.handle.route().title());
    let gate = &ctx.handle.route().deliveries;
    loop {
        let is_paused = gate.is_pause_requested() && gate.close().await;
        if !is_paused {
            gate.open();
        }
        job.start();
        let entry = T::entry(&ctx.handle, &ctx.node().directory());
        let suspended = ctx.node().directory().suspension;
        let is_new = match (&entry, &configured) {
            (Some(entry), Some(previous)) => {
                !Arc::ptr_eq(entry, previous) || configured_suspension != Some(suspended)
            }
            (entry, _) => entry.is_some(),
        };
        let mut outcome = Ok(());
        if is_new {
            outcome = Box::pin(suspension::follow(ctx, suspended)).await;
            if outcome.is_ok() {
                outcome = task.configure(ctx).await;
            }
            // A failed attempt may have reached the log.
            configured_suspension = outcome.is_ok().then_some(suspended);
            if outcome.is_ok() {
                configured = entry;

                // Long polls must notice a deleted subscription.
                ctx.handle.route().wake();
            }
        }
        let next = match outcome {
            Ok(()) => task.maintain(ctx).await,
            Err(error) => Err(error),
        };
        job.finish(&next);
        if is_paused && !matches!(next, Ok(NextRun::Now)) {
            Box::pin(await_handover::<T>(ctx, next.map(drop))).await;
            continue;
        }
        tokio::select! {
            () = sleep::until(ctx, next, &ctx.handle.route().maintenance) => (),
            () = gate.pause_requested(), if !is_paused => (),
        }
    }
}

/// Completes a pause, and returns if it ends within the term. `logged` is the outcome of the run that
/// has logged the last deliveries.
async fn await_handover<T: LeaderTask>(
    ctx: &OpContext<T::On>,
    mut logged: Result<(), MessageError>,
) {
    let route = ctx.handle.route();
    if logged.is_ok() {
        logged = T::log_handover(ctx).await;
    }
    if let Err(error) = logged {
        tracing::debug!(title = route.title(), %error, "cannot log the deliveries for a handover");
    }
    route.deliveries.hold().await;
    // A handover with an unknown outcome may be in the log too.
    while T::revoke_handover(ctx).await.is_err() {
        tokio::time::sleep(CONFIRM_INTERVAL).await;
    }
}
