//! The dashboard's background task. It maintains the roster and samples the request rate, so that
//! the first page view after a failure is complete.

use std::sync::Arc;
use std::time::Duration;

use client::credentials::TokenFile;
use diagnosis::{Fetcher, Nodes, Target};
use erased::join_all;
use tokio_util::sync::CancellationToken;

use super::Dashboard;

/// Time between ticks. A crashed gateway stays registered for several of them.
const INTERVAL: Duration = Duration::from_secs(2);
/// Ticks between two samples of the request counters.
const SAMPLE_TICKS: u64 = 2;
/// Ticks between two membership queries.
const RECONCILE_TICKS: u64 = 5;

pub(super) struct Monitor {
    pub(super) dashboard: Dashboard,

    /// The gateway's service token.
    pub(super) token: Option<Arc<TokenFile>>,
}

impl Monitor {
    fn fetcher(&self) -> Fetcher {
        self.dashboard.fetcher.with_authorization(self.token.as_deref().map(TokenFile::current))
    }

    pub(super) async fn run(self, stop: CancellationToken) {
        let roster = &self.dashboard.roster;
        let mut saved = roster.entries();
        let mut interval = tokio::time::interval(INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for tick in 0.. {
            let work = async {
                interval.tick().await;
                self.tick(tick).await;
            };
            let is_stopped = stop.run_until_cancelled(Box::pin(work)).await.is_none();
            roster.save(&mut saved).await;
            if is_stopped {
                return;
            }
        }
    }

    async fn tick(&self, tick: u64) {
        let Dashboard { roster, clock, node, .. } = &self.dashboard;
        if tick.is_multiple_of(SAMPLE_TICKS) {
            self.dashboard.sample_requests().await;
        }
        let targets =
            roster.targets(&self.dashboard.data.gateway.upstreams().view(), clock.unix_ms());
        let mut probes = Vec::new();
        for target in &targets {
            if target.service == "gateway" && target.name.as_deref() != Some(&**node) {
                probes.push(async move {
                    let responded = self.fetcher().responds(&target.url).await;
                    roster.record_probe(target, responded, clock.unix_ms());
                });
            }
        }
        join_all(probes).await;
        // Not at the first tick, when the other nodes may still be starting.
        if tick % RECONCILE_TICKS == 2 {
            let targets = self.unresolved(targets);
            roster.reconcile(&Nodes::fetch(&self.fetcher(), targets).await);
        }
    }

    /// Selects the services whose membership is needed: one of their nodes has no endpoint, or the
    /// roster lacks the name or the group of one.
    fn unresolved(&self, mut targets: Vec<Target>) -> Vec<Target> {
        let entries = self.dashboard.roster.entries();
        let is_unresolved = |target: &&Target| match target.service {
            "broker" => target.endpoint.is_none(),
            "coordinator" => target.endpoint.is_none() || target.name.is_none(),
            "replica" => {
                target.endpoint.is_none()
                    || !entries.iter().any(|entry| entry.is(target) && entry.group.is_some())
            }
            _ => false,
        };
        let services: Vec<&str> =
            targets.iter().filter(is_unresolved).map(|target| target.service).collect();
        targets.retain(|target| services.contains(&target.service));
        targets
    }
}
