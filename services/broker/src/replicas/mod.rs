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
mod sleep;

use crate::route::GroupHandle as _;
use std::sync::Arc;
use std::time::Duration;

use consensus::Term;
use messaging::ids::Epoch;
use raft_node::{Group, Leadership};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::directory::{Directory, LeaderTerm, LocalReplica, ReplicaFault};
use crate::error::MessageError;
use crate::route::{OpContext, Router};
use crate::storage::state_machine::HostedMachine;
use completeness::report_corrupt_once;

pub(crate) use completeness::{CompletenessQuery, HostedGroup, is_complete, report_corrupt};
pub(crate) use sleep::NextRun;

/// Before a copy that is not fit to lead looks again whether it is.
const UNFIT: Duration = Duration::from_secs(1);
/// Between two tries to lead, while no majority confirms it.
const RETRY: Duration = Duration::from_millis(50);

/// The background work of a group's leader. An instance lives for one term.
pub(crate) trait LeaderTask: Send + 'static {
    type On: HostedGroup;
    /// The group's settings in the catalog.
    type Entry: Send + Sync + 'static;

    /// Returns the group's current settings, or `None` if it was deleted.
    fn entry(handle: &Self::On, directory: &Directory) -> Option<Arc<Self::Entry>>;

    /// Applies the current settings. Runs at the start of the term and after each change.
    fn configure(
        &mut self,
        at: &OpContext<Self::On>,
    ) -> impl Future<Output = Result<(), MessageError>> + Send;

    /// Does the work that is due, and returns when to run next.
    fn maintain(
        at: &OpContext<Self::On>,
    ) -> impl Future<Output = Result<NextRun, MessageError>> + Send;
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
    tasks.spawn(async move {
        let stop = router.node.stop.clone();
// A group only ends by itself if its log or state machine is unusable.
let failed = async {
serve(&router, &handle, &group, new_task).await;
group.ended().await
};
        tokio::select! {
            biased;
            () = stop.cancelled() => (),
            () = end.cancelled() => (),
            reason = failed => {
                let route = handle.route();
                tracing::error!(group = route.id.0, title = route.title(), %reason, "replica stopped");
                route.set_replica(LocalReplica::Faulted(ReplicaFault::Damaged(reason.to_string())));
                report_corrupt(&router.node, route);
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
        let now = *leadership.borrow_and_update();
        if now.is_here {
            let at = OpContext::new(router, handle, group.clone(), None, ());
            tokio::select! {
                () = is_over(leadership.clone(), now.term) => (),
                () = lead(at, now.term, new_task()) => (),
            }
            handle.route().set_leader_term(None);
            if group.local(HostedMachine::follow).await.is_err() {
                return;
            }
            handle.route().wake();
        } else if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Resolves when this node does not lead in this term any more.
async fn is_over(mut leadership: watch::Receiver<Leadership>, term: Term) {
    // A group that has ended leads nothing either.
    let _ = leadership.wait_for(|now| !now.is_here || now.term != term).await;
}

/// Leads until it is cancelled, or the group has ended.
async fn lead<T: LeaderTask>(mut at: OpContext<T::On>, term: Term, task: T) {
    while at.group.leading().await != Some(term) {
        tokio::time::sleep(RETRY).await;
    }
    let me = at.node().id();
    let is_alone = at.group.status().await.is_ok_and(|status| {
        status.membership.members().into_iter().eq([me]) && !status.membership.is_joint()
    });
    // Whoever is alone has what there is.
    while !is_alone && !is_complete(&at.group).await.unwrap_or(true) {
        let (group, title) = (at.group.id().0, at.handle.route().title());
        tracing::error!(group, title, "replica is missing messages and cannot lead");
        report_corrupt_once(at.node(), at.group.id(), &at.handle.route().placement()).await;
        at.group.resign().await;
        tokio::time::sleep(UNFIT).await;
    }
    // A term is led by one life of one process, which is all an epoch must be.
    let epoch = Epoch(term.0);
    let maintenance = at.handle.route().maintenance.clone();
    if at.group.local(move |machine| machine.lead(epoch, maintenance)).await.is_err() {
        return;
    }
    let led = LeaderTerm { term, since: Instant::now(), is_alone };
    at.led = Some(led);
    at.handle.route().set_leader_term(at.led);
    run_task(&at, task).await;
}

async fn run_task<T: LeaderTask>(at: &OpContext<T::On>, mut task: T) {
    let mut configured: Option<Arc<T::Entry>> = None;

    loop {
        let entry = T::entry(&at.handle, &at.node().directory());
        let is_new = match (&entry, &configured) {
            (Some(entry), Some(known)) => !Arc::ptr_eq(entry, known),
            (entry, _) => entry.is_some(),
        };
        let mut outcome = Ok(());
        if is_new {
            outcome = task.configure(at).await;
            if outcome.is_ok() {
                configured = entry;

                // Consumers that wait find a subscription gone.
                at.handle.route().wake();
            }
        }
        let next = match outcome {
            Ok(()) => T::maintain(at).await,
            Err(error) => Err(error),
        };
        sleep::until(at, next).await;
    }
}
