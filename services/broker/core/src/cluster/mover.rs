//! Replica reassignment: executes the catalog's placement for the groups that this broker leads.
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
use messaging::catalog::{Catalog, CatalogCommand, Placement};
use messaging::placement::{GroupView, Step, step};
use tokio::time::Instant;

use super::handover;
use crate::directory::{AnyGroup, LeaderTerm, with_handle};
use crate::error::{AdminError, LogError};
use crate::replicas::{CompletenessQuery, HostedGroup};
use crate::route::Router;

/// Poll interval while a reassignment is in progress.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(100);
/// Poll interval for groups without a reassignment.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Idle groups that are checked per round. This also limits the leadership transfers per round.
const IDLE_BATCH: usize = 20;

/// Executes replica reassignments for the groups that this broker leads.
pub(crate) struct ReplicaMover {
    router: Arc<Router>,
    catch_up_targets: BTreeMap<GroupId, CatchUpTarget>,
    last_idle_check: Instant,
    /// The idle group that was checked last.
    last: GroupId,
}

/// The commit index at which a leader first observed a learner. The learner must catch up to it.
#[derive(Clone, Copy)]
struct CatchUpTarget {
    learner: NodeId,
    term: Term,
    index: Index,
}

impl ReplicaMover {
    pub(crate) fn new(router: &Arc<Router>) -> Self {
        let router = router.clone();
        let last_idle_check = Instant::now();
        Self { router, catch_up_targets: BTreeMap::new(), last_idle_check, last: GroupId(0) }
    }

    /// Runs until the process stops.
    pub(crate) async fn run(mut self, job: Job) {
        let node = self.router.node.clone();
        let mut applied = node.catalog.applied();
        loop {
            applied.borrow_and_update();
            let Ok(catalog) = node.local_catalog().await else {
                return;
            };
            job.start();
            job.finish(&self.tick(&catalog).await);
            let interval =
                if catalog.moving().is_empty() { IDLE_INTERVAL } else { ACTIVE_INTERVAL };
            tokio::select! {
                () = tokio::time::sleep(interval) => (),
                changed = applied.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Advances all groups, and returns the first error.
    async fn tick(&mut self, catalog: &Catalog) -> Result<(), AdminError> {
        if catalog.brokers().len() < 2 {
            return Ok(());
        }
        let mut outcome = Ok(());
        self.catch_up_targets.retain(|group, _| catalog.moving().contains(group));
        for group in catalog.moving() {
            outcome = outcome.and(self.advance(*group, catalog).await);
        }
        if self.last_idle_check.elapsed() >= IDLE_INTERVAL {
            self.last_idle_check = Instant::now();
            for group in self.next_idle_groups(catalog) {
                outcome = outcome.and(self.advance(group, catalog).await);
            }
        }
        outcome
    }

    /// Selects the idle groups to check: those led here that prefer another leader, and a rotating
    /// sample of all that are led here, because an earlier leader may have left a learner behind.
    fn next_idle_groups(&mut self, catalog: &Catalog) -> Vec<GroupId> {
        let me = self.router.node.id();
        let directory = self.router.node.directory();
        let is_led = |group: &GroupId| directory.groups.get(group).is_some_and(AnyGroup::is_led);
        let prefers_other = |group: &GroupId| {
            catalog.groups().get(group).is_some_and(|placement| placement.preferred != me)
        };
        let groups = || directory.groups.keys().copied().filter(is_led);
        let misplaced = groups().filter(prefers_other).take(IDLE_BATCH);
        let next: Vec<_> = groups().filter(|group| *group > self.last).take(IDLE_BATCH).collect();
        self.last = next.last().copied().unwrap_or(GroupId(0));
        misplaced.chain(next).collect()
    }

    async fn advance(&mut self, group: GroupId, catalog: &Catalog) -> Result<(), AdminError> {
        let handle = self.router.node.directory().groups.get(&group).cloned();
        let Some(handle) = handle else { return Ok(()) };
        with_handle!(&handle, |handle| self.step(handle, catalog).await).inspect_err(|error| {
            tracing::debug!(group = group.0, %error, "replica reassignment postponed");
        })
    }

    async fn step<H: HostedGroup>(
        &mut self,
        handle: &Arc<H>,
        local_catalog: &Catalog,
    ) -> Result<(), AdminError> {
        let route = handle.route();
        let me = self.router.node.id();
        let Some(group) = route.group() else { return Ok(()) };
        let Some(led) = route.led() else { return Ok(()) };
        let status = group.status().await.map_err(|_| LogError::Stopped)?;
        if status.role != RoleName::Leader || status.term != led.term {
            return Ok(());
        }
        let id = route.id;
        let read = move |catalog: &Catalog| {
            let is_draining = catalog.brokers().get(&me).is_some_and(|broker| broker.draining);
            Some((catalog.groups().get(&id)?.clone(), is_draining))
        };
        // The local catalog shows whether a linearizable read is worthwhile.
        let Some((placement, is_draining)) = read(local_catalog) else { return Ok(()) };
        let view = self.view(id, &placement, &status, led, is_draining);
        let is_optional = placement.move_.is_none() && !is_draining;
        match step(&placement, me, &view) {
            Step::Wait => return Ok(()),
            Step::Transfer(to) if is_optional && self.router.peers.is_impaired(to) => return Ok(()),
            _ => {}
        }
        let current = self.router.node.catalog.query(move |machine| read(&machine.state)).await?;
        let Some((placement, is_draining)) = current else { return Ok(()) };
        let view = self.view(id, &placement, &status, led, is_draining);
        let changes = match step(&placement, me, &view) {
            Step::Wait => return Ok(()),
            Step::AddLearner(node) => vec![Change::AddLearner { node, info: Bytes::new() }],
            Step::Finish { promote, remove } => {
                if let Some(node) = promote
                    && !self.is_complete(handle, node).await
                {
                    tracing::debug!(group = id.0, "new replica is still catching up");
                    return Ok(());
                }
                if remove == Some(me) {
                    handover::prepare_removal(&self.router, route, led.term).await;
                }
                let promote = promote.map(|node| Change::Promote { node });
                promote.into_iter().chain(remove.map(|node| Change::Remove { node })).collect()
            }
            Step::Transfer(to) => {
                handover::start_transfer(&self.router, route, to);
                return Ok(());
            }
            Step::End { done } => {
                if group.leading().await != Some(led.term) {
                    return Ok(());
                }
                let generation = placement.generation;
                let end = CatalogCommand::EndMove { group: id, generation, done };
                self.router.node.manage(&end).await?;
                return Ok(());
            }
        };
        // The group gains members, so reads must confirm leadership from now on.
        route.mark_shared();
        match group.change(led.term, changes).await.map_err(|_| LogError::Stopped)? {
            Ok(_) => {
                tracing::info!(group = id.0, title = route.title(), "replica membership changed")
            }
            Err(error) => {
                tracing::debug!(group = id.0, refused = ?error, "replica membership change rejected")
            }
        }
        Ok(())
    }

    /// Returns true if the replica on `node` has all messages.
    async fn is_complete<H: HostedGroup>(&self, handle: &Arc<H>, node: NodeId) -> bool {
        let query = CompletenessQuery::<H>::default();
        self.router.call(node, handle.route().id, &query).await.unwrap_or(false)
    }

    /// Returns the state of a group as the placement rules read it.
    fn view(
        &mut self,
        group: GroupId,
        placement: &Placement,
        status: &Status,
        led: LeaderTerm,
        is_draining: bool,
    ) -> GroupView {
        let membership = &status.membership;
        let add = placement.move_.and_then(|moving| moving.add);
        let target = match add.filter(|node| membership.learners.contains(node)) {
            None => status.commit,
            Some(node) => {
                let current = CatchUpTarget { learner: node, term: led.term, index: status.commit };
                let target = self.catch_up_targets.entry(group).or_insert(current);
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
            term_age_ms: if is_draining { u64::MAX } else { age },
        }
    }
}
