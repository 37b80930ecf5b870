//! Replica reassignment: executes the catalog's placement for the groups that this broker leads.
//!
//! The steps follow [`placement::step`](messaging::placement::step). The mover reads the group's
//! status first, then the catalog behind a read barrier. It changes the membership only in the term
//! that it observed, and confirms its leadership before it reports a move as finished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Change, GroupId, Index, NodeId, RoleName, Status, Term};
use messaging::catalog::{Catalog, CatalogCommand, Placement};
use messaging::placement::{GroupView, Step, step};
use tokio::time::Instant;

use crate::directory::{AnyGroup, LeaderTerm};
use crate::error::{AdminError, LogError};
use crate::replicas::{CompletenessQuery, HostedGroup};
use crate::route::Router;

/// Between two looks while something moves.
const TICK: Duration = Duration::from_millis(100);
/// Between two looks at groups that rest.
const REST: Duration = Duration::from_secs(1);
/// Groups at rest that are looked at at a time: one leader may go each time.
const LOOKS: usize = 20;

/// Executes replica reassignments for the groups that this broker leads.
pub(crate) struct ReplicaMover {
    router: Arc<Router>,
    /// What was committed when a learner was first seen.
    asked: BTreeMap<GroupId, (NodeId, Term, Index)>,
    rested: Instant,
    /// The group at rest that was looked at last.
    last: GroupId,
}

impl ReplicaMover {
    pub(crate) fn new(router: &Arc<Router>) -> Self {
        let (router, rested) = (router.clone(), Instant::now());
        Self { router, asked: BTreeMap::new(), rested, last: GroupId(0) }
    }

    /// Looks for as long as the process lives.
    pub(crate) async fn run(mut self) {
        let node = self.router.node.clone();
        let mut applied = node.catalog.applied();
        loop {
            applied.borrow_and_update();
            let Ok(catalog) = node.catalog.local(|machine| machine.0.clone()).await else {
                return;
            };
            self.look(&catalog).await;
            let pause = if catalog.moving().is_empty() { REST } else { TICK };
            tokio::select! {
                () = node.stop.cancelled() => return,
                () = tokio::time::sleep(pause) => (),
                changed = applied.changed() => if changed.is_err() { return },
            }
        }
    }

    async fn look(&mut self, catalog: &Catalog) {
        if catalog.brokers().len() < 2 {
            return;
        }
        self.asked.retain(|group, _| catalog.moving().contains(group));
        for group in catalog.moving() {
            self.advance(*group, catalog).await;
        }
        if self.rested.elapsed() >= REST {
            self.rested = Instant::now();
            for group in self.resting(catalog) {
                self.advance(group, catalog).await;
            }
        }
    }

    /// Groups led here that another should lead, and some others: a learner may have been left
    /// behind by a leader that is no more.
    fn resting(&mut self, catalog: &Catalog) -> Vec<GroupId> {
        let (me, directory) = (self.router.node.id(), self.router.node.directory());
        let is_led = |group: &GroupId| directory.groups.get(group).is_some_and(AnyGroup::is_led);
        let is_others = |group: &GroupId| {
            catalog.groups().get(group).is_some_and(|placement| placement.preferred != me)
        };
        let groups = || directory.groups.keys().copied().filter(is_led);
        let strangers = groups().filter(is_others).take(LOOKS);
        let next: Vec<_> = groups().filter(|group| self.last < *group).take(LOOKS).collect();
        self.last = next.last().copied().unwrap_or(GroupId(0));
        strangers.chain(next).collect()
    }

    async fn advance(&mut self, group: GroupId, catalog: &Catalog) {
        let home = self.router.node.directory().groups.get(&group).cloned();
        let advanced = match home {
            Some(AnyGroup::Queue(queue)) => self.step(&queue, catalog).await,
            Some(AnyGroup::Partition(partition)) => self.step(&partition, catalog).await,
            Some(AnyGroup::Streams(streams)) => self.step(&streams, catalog).await,
            None => Ok(()),
        };
        if let Err(error) = advanced {
            tracing::debug!(group = group.0, %error, "replica reassignment postponed");
        }
    }

    async fn step<H: HostedGroup>(
        &mut self,
        handle: &Arc<H>,
        known: &Catalog,
    ) -> Result<(), AdminError> {
        let (route, me) = (handle.route(), self.router.node.id());
        let (Some(group), Some(led)) = (route.group(), route.led()) else { return Ok(()) };
        let status = group.status().await.map_err(|_| LogError::Stopped)?;
        if status.role != RoleName::Leader || status.term != led.term {
            return Ok(());
        }
        let id = route.id;
        let look = move |catalog: &Catalog| {
            let is_draining = catalog.brokers().get(&me).is_some_and(|broker| broker.draining);
            Some((catalog.groups().get(&id)?.clone(), is_draining))
        };
        // What is known here tells whether it is worth asking.
        let Some((placement, is_draining)) = look(known) else { return Ok(()) };
        let view = self.view(id, &placement, &status, led, is_draining);
        if step(&placement, me, &view) == Step::Wait {
            return Ok(());
        }
        let looked = self.router.node.catalog.query(move |machine| look(&machine.0)).await?;
        let Some((placement, is_draining)) = looked else { return Ok(()) };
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
                let promote = promote.map(|node| Change::Promote { node });
                promote.into_iter().chain(remove.map(|node| Change::Remove { node })).collect()
            }
            Step::Transfer(to) => {
                if let Ok(Err(refused)) = group.transfer(to).await {
                    tracing::debug!(group = id.0, ?refused, "leadership transfer postponed");
                }
                return Ok(());
            }
            Step::End { done } => {
                if group.leading().await != Some(led.term) {
                    return Ok(());
                }
                let generation = placement.generation;
                let end = CatalogCommand::EndMove { group: id, generation, done };
                self.router
                    .node
                    .catalog
                    .propose_freeing(self.router.node.payload(&end))
                    .await?
                    .reply?;
                return Ok(());
            }
        };
        // From here on others belong to it.
        route.mark_shared();
        match group.change(led.term, changes).await.map_err(|_| LogError::Stopped)? {
            Ok(_) => tracing::info!(
                group = id.0,
                title = handle.route().title(),
                "replica membership changed"
            ),
            Err(refused) => {
                tracing::debug!(group = id.0, ?refused, "replica membership change rejected")
            }
        }
        Ok(())
    }

    /// Whether the copy over there has all messages.
    async fn is_complete<H: HostedGroup>(&self, handle: &Arc<H>, node: NodeId) -> bool {
        let (router, whole) = (&self.router, CompletenessQuery::<H>::default());
        let asked = router.call(node, handle.route().id, &whole).await;
        asked.unwrap_or(false)
    }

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
        let asked = match add.filter(|node| membership.learners.contains(node)) {
            None => status.commit,
            Some(node) => {
                let asked = self.asked.entry(group).or_insert((node, led.term, status.commit));
                if (asked.0, asked.1) != (node, led.term) {
                    *asked = (node, led.term, status.commit);
                }
                asked.2
            }
        };
        let age = u64::try_from(led.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        GroupView {
            voters: membership.voters.iter().copied().collect(),
            learners: membership.learners.iter().copied().collect(),
            settled: !membership.is_joint() && status.membership_index <= status.commit,
            commit: status.commit,
            asked,
            matched: status
                .peers
                .iter()
                .map(|peer| (peer.node, (peer.matched, peer.reachable)))
                .collect(),
            term_age_ms: if is_draining { u64::MAX } else { age },
        }
    }
}
