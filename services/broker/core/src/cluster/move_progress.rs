//! Counts the moves of the whole cluster: those that wait, run and finish.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use chassis::Context;
use messaging::catalog::Catalog;
use messaging::ids::Millis;
use messaging::placement::admission::{WaitingMove, forecast};
use messaging::placement::{PlanLimits, PlannerClock};
use mutex::Mutex;
use telemetry::metrics::{Counter, Gauge};
use tokio::time::{Instant, timeout};

use super::move_admission::{impaired_brokers, plan_limits};
use crate::config::Settings;
use crate::route::Router;

/// Time over which the rate is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(10);
/// A forecast for more groups runs on a blocking thread.
const MAX_INLINE_GROUPS: usize = 256;
/// A scrape reports the previous values if a sample takes longer.
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(500);

/// The progress of all moves, as this broker's catalog shows it.
pub(super) struct MoveProgress {
    router: Arc<Router>,
    limits: PlanLimits,
    /// Stands in for the start of the planner's term, which only the catalog leader knows.
    started_ms: Millis,
    /// The times at which recent moves finished, oldest first.
    recent: Mutex<VecDeque<Instant>>,
    finished: Counter,
    running: Gauge,
    waiting: Gauge,
}

impl MoveProgress {
    pub(super) fn register(context: &Context<Settings>, router: &Arc<Router>) -> Arc<Self> {
        let metrics = &context.metrics;
        let progress = Arc::new(Self {
            router: router.clone(),
            limits: plan_limits(&context.config.cluster),
            started_ms: router.node.now_ms(),
            recent: Mutex::default(),
            finished: metrics.counter(
                "broker_moves_finished",
                "Replica moves that have finished in the whole cluster.",
            ),
            running: metrics.gauge(
                "broker_moves_running",
                "Replica moves that are in progress in the whole cluster.",
            ),
            waiting: metrics.gauge(
                "broker_moves_waiting",
                "Estimated replica moves that have yet to start in the whole cluster.",
            ),
        });
        let weak = Arc::downgrade(&progress);
        metrics.before_scrape(move || {
            let progress = weak.upgrade();
            async move {
                if let Some(progress) = progress {
                    let _ = timeout(SAMPLE_TIMEOUT, progress.sample()).await;
                }
            }
        });
        progress
    }

    async fn sample(&self) {
        let Ok(catalog) = self.router.node.local_catalog().await else { return };
        let waiting = self.forecast(&catalog).await;
        self.running.set_count(catalog.moving().len() as u64);
        self.waiting.set_count(waiting.len() as u64);
    }

    /// Returns the moves that have yet to start.
    pub(super) async fn forecast(&self, catalog: &Catalog) -> Vec<WaitingMove> {
        if catalog.brokers().len() < 2 {
            return Vec::new();
        }
        let now_ms = self.router.node.now_ms();
        let clock = PlannerClock { now_ms, leading_since_ms: self.started_ms.min(now_ms) };
        let limits = self.limits;
        let impaired = impaired_brokers(&self.router, catalog);
        if catalog.groups().len() <= MAX_INLINE_GROUPS {
            return forecast(catalog, &clock, limits, impaired);
        }
        let catalog = catalog.clone();
        let planning = move || forecast(&catalog, &clock, limits, impaired);
        runtime::spawn_blocking("forecast_moves", planning).await.unwrap_or_default()
    }

    pub(super) fn record_finished(&self) {
        self.finished.inc();
        let mut recent = self.recent.lock();
        expire(&mut recent);
        recent.push_back(Instant::now());
    }

    /// Returns the moves that finish per second, or `None` if that is less than 1.
    pub(super) fn rate(&self) -> Option<u64> {
        let mut recent = self.recent.lock();
        expire(&mut recent);
        let count = recent.len() as u64;
        let elapsed_ms = recent.front()?.elapsed().as_millis() as u64;
        (count >= RATE_WINDOW.as_secs()).then_some(count * 1_000 / elapsed_ms.max(1_000))
    }
}

fn expire(recent: &mut VecDeque<Instant>) {
    let expired = recent.partition_point(|time| time.elapsed() >= RATE_WINDOW);
    recent.drain(..expired);
}
