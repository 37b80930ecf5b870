//! Brings the membership and the leader of one group in line with its placement.
//!
//! The steps follow [`placement::step`](messaging::placement::step). The mover reads the group's
//! status first, then the catalog behind a read barrier. It changes the membership only in the term
//! that it observed, and confirms its leadership before it reports a move as finished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::jobs::Job;
use consensus::{Change, GroupId, Index, NodeId, RoleName, Status, Term};
use erased::join_all;
use futures_util::FutureExt as _;
use messaging::catalog::{CATALOG, Catalog, CatalogCommand, Placement};
use messaging::placement::admission::{MIN_TENURE, MOVE_OVERHEAD_BYTES};
use messaging::placement::{GroupView, Step, step};
use mutex::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};

use crate::cluster::handover;
use crate::directory::{LeaderTerm, with_handle};
use crate::error::{AdminError, LogError};
use crate::exchanges::freshness::AwaitRevision;
use crate::replicas::{CompletenessQuery, HostedGroup};
use crate::route::Router;

/// The backoff between the checks of a learner's progress.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(100);
/// Delay after a failure, and between the checks of a preferred leader that is not ready.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum time to wait until the brokers of a move know of it.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);
/// The bytes of the leadership transfers in flight to one broker. The target of a transfer has the
/// committed log, so each counts only the overhead of a move.
const TRANSFER_WINDOW_BYTES: u64 = 8 << 20;
/// Maximum number of concurrent status requests. They share the Raft driver's inbox with proposals.
const MAX_STATUS_REQUESTS: usize = 64;

/// The state that the movers of all groups share.
pub(super) struct Shared {
    router: Arc<Router>,
    job: Job,
    status_permits: Semaphore,
    transfer_windows: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl Shared {
    pub(super) fn new(router: Arc<Router>, job: Job) -> Self {
        let status_permits = Semaphore::new(MAX_STATUS_REQUESTS);
        Self { router, job, status_permits, transfer_windows: Mutex::default() }
    }

    fn transfer_window(&self, to: NodeId) -> Arc<Semaphore> {
        let permits = (TRANSFER_WINDOW_BYTES / MOVE_OVERHEAD_BYTES) as usize;
        let mut windows = self.transfer_windows.lock();
        windows.entry(to).or_insert_with(|| Arc::new(Semaphore::new(permits))).clone()
    }
}

/// The condition for a mover's next step. A wakeup ends any wait.
enum Wait {
    /// The group needs nothing from this broker.
    Done,
    /// The group has applied the membership entry with this index.
    Applied(watch::Receiver<Index>, Index),
    /// The window of leadership transfers to this broker has capacity.
    TransferWindow(NodeId),
    Backoff,
    Delay(Duration),
}

/// The part of the catalog that concerns one group on this broker.
struct Assignment {
    placement: Arc<Placement>,
    revision: u64,
    is_draining: bool,
    is_preferred_up: bool,
}

impl Assignment {
    fn read(catalog: &Catalog, group: GroupId, me: NodeId) -> Option<Self> {
        let placement = catalog.groups().get(&group)?.clone();
        let brokers = catalog.brokers();
        Some(Self {
            revision: catalog.revision(),
            is_draining: brokers.get(&me).is_some_and(|broker| broker.draining),
            is_preferred_up: brokers.get(&placement.preferred).is_some_and(|broker| broker.up),
            placement,
        })
    }

    /// Returns the wait of a settled group that has no step to take.
    fn idle_wait(&self, me: NodeId, led: LeaderTerm) -> Wait {
        if self.placement.move_.is_some() {
            return Wait::Backoff;
        }
        if self.placement.preferred == me || !self.is_preferred_up {
            return Wait::Done;
        }
        let tenure_left = if self.is_draining {
            Duration::ZERO
        } else {
            MIN_TENURE.saturating_sub(led.since.elapsed())
        };
        Wait::Delay(tenure_left.max(RETRY_DELAY))
    }
}

/// The commit index at which a leader first observed a learner. The learner must catch up to it.
#[derive(Clone, Copy)]
struct CatchUpTarget {
    learner: NodeId,
    term: Term,
    index: Index,
}

/// Executes the placement of one group.
pub(super) struct GroupMover {
    shared: Arc<Shared>,
    id: GroupId,
    wakeup: Arc<Notify>,
    backoff: Duration,
    catch_up_target: Option<CatchUpTarget>,
    /// The generation of the last move that its brokers were given time to learn.
    announced: Option<u64>,
    /// Admits a leadership transfer in the next step.
    transfer_permit: Option<OwnedSemaphorePermit>,
}

impl GroupMover {
    pub(super) fn new(shared: Arc<Shared>, id: GroupId, wakeup: Arc<Notify>) -> Self {
        Self {
            shared,
            id,
            wakeup,
            backoff: MIN_BACKOFF,
            catch_up_target: None,
            announced: None,
            transfer_permit: None,
        }
    }

    /// Runs until the group matches its placement or has another leader, and returns its ID.
    pub(super) async fn run(mut self) -> GroupId {
        let wakeup = self.wakeup.clone();
        loop {
            self.shared.job.start();
            let outcome = self.advance().await;
            self.shared.job.finish(&outcome);
            self.transfer_permit = None;
            let wait = outcome.unwrap_or_else(|error| {
                tracing::debug!(group = self.id.0, %error, "replica reassignment postponed");
                Wait::Delay(RETRY_DELAY)
            });
            let is_done = matches!(wait, Wait::Done);
            if is_done && wakeup.notified().now_or_never().is_none() {
                return self.id;
            }
            tokio::select! {
                () = wakeup.notified() => (),
                () = self.wait(wait) => (),
            }
        }
    }

    async fn wait(&mut self, wait: Wait) {
        match wait {
            Wait::Done => (),
            Wait::Applied(mut applied, index) => {
                self.backoff = MIN_BACKOFF;
                // Another leader may replace the entry.
                let _ = timeout(RETRY_DELAY, applied.wait_for(|applied| *applied >= index)).await;
            }
            Wait::TransferWindow(to) => {
                self.transfer_permit = self.shared.transfer_window(to).acquire_owned().await.ok();
            }
            Wait::Backoff => {
                sleep(self.backoff).await;
                self.backoff = MAX_BACKOFF.min(self.backoff * 2);
            }
            Wait::Delay(delay) => sleep(delay).await,
        }
    }

    async fn advance(&mut self) -> Result<Wait, AdminError> {
        let handle = self.shared.router.node.directory().groups.get(&self.id).cloned();
        let Some(handle) = handle else { return Ok(Wait::Done) };
        with_handle!(&handle, |handle| Box::pin(self.step(handle)).await)
    }

    async fn step<H: HostedGroup>(&mut self, handle: &Arc<H>) -> Result<Wait, AdminError> {
        let shared = self.shared.clone();
        let router = &shared.router;
        let catalog = &router.node.catalog;
        let route = handle.route();
        let me = router.node.id();
        let id = self.id;
        let Some(group) = route.group() else { return Ok(Wait::Done) };
        let Some(led) = route.led() else { return Ok(Wait::Done) };
        let permit = shared.status_permits.acquire().await;
        let applied = group.applied();
        let applied_before = *applied.borrow();
        let Ok(status) = group.status().await else { return Ok(Wait::Done) };
        if status.role != RoleName::Leader || status.term != led.term {
            return Ok(Wait::Done);
        }
        // The local catalog shows whether a linearizable read is worthwhile.
        let local = catalog.local(move |machine| Assignment::read(&machine.state, id, me)).await?;
        drop(permit);
        let Some(local) = local else { return Ok(Wait::Done) };
        let view = self.view(&local, &status, led);
        let expected = step(&local.placement, me, &view);
        match expected {
            Step::Wait if view.settled => return Ok(local.idle_wait(me, led)),
            Step::Wait
                if applied_before < status.membership_index && applied.has_changed().is_ok() =>
            {
                return Ok(Wait::Applied(applied, status.membership_index));
            }
            Step::Wait => return Ok(Wait::Backoff),
            Step::Transfer(to) => {
                let is_unwanted = !local.is_draining && router.peers.is_impaired(to);
                if is_unwanted || !handover::may_transfer(router, route, to) {
                    return Ok(Wait::Delay(RETRY_DELAY));
                }
                if !self.try_admit_transfer(to) {
                    return Ok(Wait::TransferWindow(to));
                }
            }
            Step::AddLearner(_) | Step::Finish { .. } => Box::pin(self.announce(&local)).await,
            Step::End { .. } => (),
        }
        let current =
            catalog.query(move |machine| Assignment::read(&machine.state, id, me)).await?;
        let Some(current) = current else { return Ok(Wait::Done) };
        let view = self.view(&current, &status, led);
        if step(&current.placement, me, &view) != expected {
            return Ok(Wait::Backoff);
        }
        let generation = current.placement.generation;
        Box::pin(execute(router, handle, expected, led.term, generation)).await
    }

    fn try_admit_transfer(&mut self, to: NodeId) -> bool {
        if self.transfer_permit.is_none() {
            self.transfer_permit = self.shared.transfer_window(to).try_acquire_owned().ok();
        }
        self.transfer_permit.is_some()
    }

    /// Waits briefly until the brokers of a move know of it. Otherwise the receiver would drop the first
    /// append, and the source would forward proposals whose outcome it never learns.
    async fn announce(&mut self, assignment: &Assignment) {
        let Some(moving) = assignment.placement.move_ else { return };
        let generation = assignment.placement.generation;
        if self.announced.replace(generation) == Some(generation) {
            return;
        }
        let router = &self.shared.router;
        let request = AwaitRevision { revision: assignment.revision };
        let mut calls = Vec::new();
        for node in [moving.add, moving.remove].into_iter().flatten() {
            if node != router.node.id() && !router.peers.is_unresponsive(node) {
                calls.push(router.call(node, CATALOG, &request));
            }
        }
        // The safety of the move does not depend on the replies.
        let _ = timeout(ANNOUNCE_TIMEOUT, join_all(calls)).await;
    }

    /// Returns the state of the group as the placement rules read it.
    fn view(&mut self, assignment: &Assignment, status: &Status, led: LeaderTerm) -> GroupView {
        let membership = &status.membership;
        let add = assignment.placement.move_.and_then(|moving| moving.add);
        let target = match add.filter(|node| membership.learners.contains(node)) {
            None => status.commit,
            Some(node) => {
                let current = CatchUpTarget { learner: node, term: led.term, index: status.commit };
                let target = self.catch_up_target.get_or_insert(current);
                if target.learner != node || target.term != led.term {
                    *target = current;
                }
                target.index
            }
        };
        let age = u64::try_from(led.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        GroupView {
            voters: membership.voters.iter().copied().collect(),
            learners: membership.learners.iter().copied().collect(),
            settled: !membership.is_joint() && status.membership_index <= status.commit,
            commit: status.commit,
            asked: target,
            matched: status
                .peers
                .iter()
                .map(|peer| (peer.node, (peer.matched, peer.reachable)))
                .collect(),
            term_age_ms: if assignment.is_draining { u64::MAX } else { age },
        }
    }
}

/// Executes a step that the leader of `term` has chosen for the placement with this generation.
async fn execute<H: HostedGroup>(
    router: &Router,
    handle: &Arc<H>,
    chosen: Step,
    term: Term,
    generation: u64,
) -> Result<Wait, AdminError> {
    let route = handle.route();
    let id = route.id;
    let Some(group) = route.group() else { return Ok(Wait::Done) };
    let changes = match chosen {
        Step::Wait => return Ok(Wait::Backoff),
        Step::AddLearner(node) => vec![Change::AddLearner { node, info: Bytes::new() }],
        Step::Finish { promote, remove } => {
            if let Some(node) = promote
                && !is_complete(router, handle, node).await
            {
                tracing::debug!(group = id.0, "new replica is still catching up");
                return Ok(Wait::Backoff);
            }
            if remove == Some(router.node.id()) {
                handover::prepare_removal(router, route, term).await;
            }
            let promote = promote.map(|node| Change::Promote { node });
            promote.into_iter().chain(remove.map(|node| Change::Remove { node })).collect()
        }
        Step::Transfer(to) => {
            handover::transfer(route, to).await;
            return Ok(Wait::Delay(RETRY_DELAY));
        }
        Step::End { done } => {
            if group.leading().await == Some(term) {
                router
                    .node
                    .manage(&CatalogCommand::EndMove { group: id, generation, done })
                    .await?;
            }
            return Ok(Wait::Backoff);
        }
    };
    // The group gains members, so reads must confirm leadership from now on.
    route.mark_shared();
    match group.change(term, changes).await.map_err(|_| LogError::Stopped)? {
        Ok(index) => {
            tracing::info!(group = id.0, title = route.title(), "replica membership changed");
            Ok(Wait::Applied(group.applied(), index))
        }
        Err(error) => {
            tracing::debug!(group = id.0, refused = ?error, "replica membership change rejected");
            Ok(Wait::Backoff)
        }
    }
}

/// Returns true if the replica on `node` has all messages.
async fn is_complete<H: HostedGroup>(router: &Router, handle: &Arc<H>, node: NodeId) -> bool {
    let query = CompletenessQuery::<H>::default();
    router.call(node, handle.route().id, &query).await.unwrap_or(false)
}
