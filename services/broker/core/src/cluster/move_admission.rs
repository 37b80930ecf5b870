//! Measures the groups for the planner, and paces its batches of moves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use consensus::NodeId;
use messaging::catalog::{Catalog, CatalogCommand};
use messaging::ids::Millis;
use messaging::placement::admission::{Batch, Observations, plan_batch};
use messaging::placement::{PlanLimits, PlannerClock};
use tokio::time::Instant;

use super::copies;
use crate::config;
use crate::error::AdminError;
use crate::route::Router;

/// Interval between plans while the catalog does not change.
const REPLAN_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between measurements while replicas move.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a plan, in multiples of its duration. A plan examines every group, so it must not run
/// for every move that ends.
const PAUSE_PER_PLAN_TIME: u32 = 8;
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// Decides when the planner plans, and supplies its observations.
pub(super) struct MoveAdmission {
    router: Arc<Router>,
    limits: PlanLimits,
    configured_mib_per_second: u64,
    observed: Arc<Observations>,
    measured_at: Option<Instant>,
    last_plan: Option<LastPlan>,
}

#[derive(Clone, Copy)]
struct LastPlan {
    revision: u64,
    time: Instant,
    /// The earliest time of the next plan.
    next_at: Instant,
    /// True if another plan may find work as soon as the catalog changes.
    is_unfinished: bool,
}

impl MoveAdmission {
    pub(super) fn new(router: &Arc<Router>, config: &config::Cluster) -> Self {
        Self {
            router: router.clone(),
            limits: plan_limits(config),
            configured_mib_per_second: config.move_mib_per_second,
            observed: Arc::default(),
            measured_at: None,
            last_plan: None,
        }
    }

    /// Returns the time from which a change of the catalog needs a plan, unless all work has started.
    pub(super) fn resumes_at(&self) -> Option<Instant> {
        self.last_plan.filter(|plan| plan.is_unfinished).map(|plan| plan.next_at)
    }

    /// Returns the commands to propose, or none if no plan is due.
    pub(super) async fn next_commands(
        &mut self,
        leading_since_ms: Millis,
    ) -> Result<Vec<CatalogCommand>, AdminError> {
        let mut catalog = self.router.node.local_catalog().await?;
        if !self.is_due(&catalog) {
            return Ok(Vec::new());
        }
        let mut batch = self.plan(&catalog, leading_since_ms).await;
        let has_moves = batch.started > 0 || !catalog.moving().is_empty();
        if has_moves && self.measured_at.is_none_or(|time| time.elapsed() >= MEASURE_INTERVAL) {
            copies::measure(&self.router, &catalog, Arc::make_mut(&mut self.observed)).await;
            self.measured_at = Some(Instant::now());
            catalog = self.router.node.local_catalog().await?;
            batch = self.plan(&catalog, leading_since_ms).await;
        }
        Ok(batch.commands)
    }

    fn is_due(&self, catalog: &Catalog) -> bool {
        let now = Instant::now();
        let is_outdated = |plan: LastPlan| {
            plan.revision != catalog.revision() || now >= plan.time + REPLAN_INTERVAL
        };
        catalog.brokers().len() > 1
            && self.last_plan.is_none_or(|plan| now >= plan.next_at && is_outdated(plan))
    }

    async fn plan(&mut self, catalog: &Catalog, leading_since_ms: Millis) -> Batch {
        let observed = Arc::make_mut(&mut self.observed);
        let mib_per_second = catalog.copy_limit().unwrap_or(self.configured_mib_per_second);
        observed.bytes_per_second = mib_per_second << 20;
        observed.impaired = impaired_brokers(&self.router, catalog);

        let time = Instant::now();
        let clock = PlannerClock { now_ms: self.router.node.now_ms(), leading_since_ms };
        let limits = self.limits;
        let observed = Arc::clone(&self.observed);
        let state = catalog.clone();
        let planning = move || plan_batch(&state, &clock, limits, &observed);
        let batch = runtime::spawn_blocking("plan_placement", planning).await.unwrap_or_default();

        let pause = (time.elapsed() * PAUSE_PER_PLAN_TIME).clamp(MIN_PAUSE, REPLAN_INTERVAL);
        self.last_plan = Some(LastPlan {
            revision: catalog.revision(),
            time,
            next_at: time + batch.duration.max(pause),
            is_unfinished: batch.has_backlog || !batch.commands.is_empty(),
        });
        batch
    }
}

pub(super) fn plan_limits(config: &config::Cluster) -> PlanLimits {
    PlanLimits {
        replace_after_ms: config.replace_after_seconds * 1_000,
        settle_ms: config.settle_seconds * 1_000,
        ..PlanLimits::default()
    }
}

/// Returns the brokers on which a new replica would probably not advance.
pub(super) fn impaired_brokers(router: &Router, catalog: &Catalog) -> BTreeSet<NodeId> {
    let is_impaired = |node: &NodeId| {
        if *node == router.node.id() {
            return router.node.groups.wal().stats().disk_full;
        }
        router.peers.is_unresponsive(*node) || router.peers.is_impaired(*node)
    };
    catalog.brokers().keys().copied().filter(is_impaired).collect()
}
