//! The placement planner, which runs on the catalog leader. It marks brokers up or down, plans
//! replica moves and chooses the catalog's voters.
//!
//! Each command is proposed in the term in which its input was observed, and names the state that
//! it was planned for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chassis::jobs::Job;
use consensus::{Change, NodeId, Status, Term};
use erased::join_all;
use messaging::catalog::{Catalog, CatalogCommand};
use messaging::ids::Millis;
use raft_node::MemberInfo;
use tokio::time::Instant;

use super::move_admission::MoveAdmission;
use super::voters::{self, Candidate, Rank};
use crate::config;
use crate::error::AdminError;
use crate::route::Router;

/// Interval of the checks for failed brokers and new work. Waiting moves do not depend on it.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// A broker that is unreachable for this long is marked down.
const DOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Plans the placement of replicas while this broker leads the catalog.
pub(crate) struct Planner {
    router: Arc<Router>,
    replace_after_ms: u64,
    admission: MoveAdmission,
    leading: Option<LeaderState>,
}

/// The observations of the current term of catalog leadership.
struct LeaderState {
    term: Term,
    since_ms: Millis,
    /// The last time that each broker was reachable.
    last_contact: BTreeMap<NodeId, Instant>,
}

impl Planner {
    pub(crate) fn new(router: &Arc<Router>, config: &config::Cluster) -> Self {
        Self {
            router: router.clone(),
            replace_after_ms: config.replace_after_seconds * 1_000,
            admission: MoveAdmission::new(router, config),
            leading: None,
        }
    }

    /// Runs until the process stops.
    pub(crate) async fn run(mut self, job: Job) {
        let node = self.router.node.clone();
        let mut leadership = node.catalog.leadership();
        let mut applied = node.catalog.applied();
        loop {
            applied.mark_unchanged();
            let current = *leadership.borrow_and_update();
            let pass = async {
                if current.is_here {
                    return self.tick(current.term).await;
                }
                self.leading = None;
                Ok(())
            };
            if let Err(error) = job.run(Box::pin(pass)).await {
                tracing::debug!(%error, "placement planning postponed");
            }
            let resumes_at = self.admission.resumes_at();
            let resumed = async {
                tokio::time::sleep_until(resumes_at?).await;
                applied.changed().await.ok()
            };
            let tick = tokio::time::sleep(TICK_INTERVAL);
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return },
                Some(()) = resumed, if current.is_here => (),
                () = tick, if current.is_here => (),
            }
        }
    }

    async fn tick(&mut self, term: Term) -> Result<(), AdminError> {
        let catalog = &self.router.node.catalog;
        if self.leading.as_ref().is_none_or(|leading| leading.term != term) {
            if catalog.leading().await != Some(term) {
                return Ok(());
            }
            let since_ms = self.router.node.now_ms();
            let last_contact = BTreeMap::new();
            self.leading = Some(LeaderState { term, since_ms, last_contact });
        }
        let status = catalog.status().await.map_err(|_| crate::error::LogError::Stopped)?;
        let state = self.router.node.local_catalog().await?;
        // First, while `status` is current.
        self.update_voters(&state, &status).await;
        self.update_liveness(&state, &status).await?;
        for command in super::lost::cleanup(&state, &status.membership) {
            self.propose(&command).await?;
        }
        self.plan().await
    }

    async fn propose(&self, command: &CatalogCommand) -> Result<(), AdminError> {
        let Some(LeaderState { term, .. }) = self.leading else { return Ok(()) };
        let payload = self.router.node.payload(command);
        let proposed = self.router.node.catalog.propose_leading(term, payload, true).await?;
        if let Err(error) = proposed.reply {
            tracing::debug!(refused = %error, "placement plan is outdated");
        }
        Ok(())
    }

    /// Marks brokers up or down.
    async fn update_liveness(
        &mut self,
        state: &Catalog,
        status: &Status,
    ) -> Result<(), AdminError> {
        let me = self.router.node.id();
        let now = Instant::now();
        let Some(leading) = &mut self.leading else { return Ok(()) };
        let mut commands = Vec::new();
        for (node, broker) in state.brokers() {
            let peer = status.peers.iter().find(|peer| peer.node == *node);
            let is_reachable = *node == me || peer.is_some_and(|peer| peer.reachable);
            let last_contact = leading.last_contact.entry(*node).or_insert(now);
            if is_reachable {
                *last_contact = now;
            }
            let up = now.saturating_duration_since(*last_contact) < DOWN_TIMEOUT;
            // A new leader starts the timeout for all brokers, which must not mark any of them up.
            if up != broker.up && (is_reachable || !up) {
                commands.push(CatalogCommand::SetUp { node: *node, up });
            }
        }
        for command in &commands {
            self.propose(command).await?;
        }
        Ok(())
    }

    async fn plan(&mut self) -> Result<(), AdminError> {
        let Some(LeaderState { since_ms, .. }) = self.leading else { return Ok(()) };
        let commands = self.admission.next_commands(since_ms).await?;
        let mut proposals = Vec::with_capacity(commands.len());
        for command in &commands {
            tracing::info!(?command, "planned");
            proposals.push(self.propose(command));
        }
        // Concurrent proposals share one write and one round trip.
        let outcomes = join_all(proposals).await;
        outcomes.into_iter().collect()
    }

    /// Promotes and demotes catalog members in one joint membership change.
    async fn update_voters(&self, state: &Catalog, status: &Status) {
        let members = &status.membership;
        let me = self.router.node.id();
        let is_reachable = |node: &&NodeId| {
            **node == me || status.peers.iter().any(|peer| peer.node == **node && peer.reachable)
        };
        let info = |node: &NodeId| members.info.get(node).cloned().unwrap_or_default();
        // A voter that rebuilds its replica is promoted again automatically.
        let is_rebuilding =
            |node| MemberInfo::decode(&info(node)).is_some_and(|info| info.is_to_vote);
        if members.is_joint() || members.learners.iter().filter(is_reachable).any(is_rebuilding) {
            return;
        }
        let candidates = members.members().into_iter();
        let candidates = candidates.filter_map(|node| self.candidate(state, status, node));
        let up = state.brokers().values().filter(|broker| broker.up).count();
        let voters = voters::choose(candidates.collect(), up);
        let promoted = voters.iter().filter(|node| !members.is_voter(**node));
        let mut changes: Vec<_> = promoted.map(|&node| Change::Promote { node }).collect();
        for &node in members.voters.iter().filter(|node| !voters.contains(node)) {
            // The zone of a voter is unknown until it has registered.
            if !members.voters.iter().all(|voter| state.brokers().contains_key(voter)) {
                return;
            }
            changes.push(Change::Remove { node });
            changes.push(Change::AddLearner { node, info: info(&node) });
        }
        let has_reachable_majority = 2 * voters.iter().filter(is_reachable).count() > voters.len();
        if changes.is_empty() || !has_reachable_majority {
            return;
        }
        let voters: Vec<_> = voters.into_iter().map(|node| self.router.name_of(node)).collect();
        match self.router.node.catalog.change(status.term, changes).await {
            Ok(Ok(_)) => tracing::info!(?voters, "changed the catalog voters"),
            refused => tracing::debug!(?refused, "change of the catalog voters postponed"),
        }
    }

    /// Ranks a catalog member. Returns `None` for a learner that must not be promoted.
    fn candidate<'a>(
        &self,
        state: &'a Catalog,
        status: &Status,
        node: NodeId,
    ) -> Option<Candidate<'a>> {
        let broker = state.brokers().get(&node);
        let now = self.router.node.now_ms();
        let is_leaving = broker.is_some_and(|broker| {
            broker.draining || broker.down_for(now) >= Some(self.replace_after_ms)
        });
        let rank = if !status.membership.is_voter(node) {
            if !broker?.up || is_leaving {
                return None;
            }
            Rank::Learner
        } else if node == self.router.node.id() {
            Rank::Leader
        } else if is_leaving {
            Rank::LeavingVoter
        } else {
            Rank::Voter
        };
        Some(Candidate { node, zone: broker.map_or("", |broker| &broker.announced.zone), rank })
    }
}
