//! The periodic jobs: expiry of leases and of Consul's timers, and automatic compaction. Each has its
//! own task, and only the leader's jobs propose commands.

mod compaction;
mod consul_expiry;
pub(crate) mod leader_init;
mod lease_expiry;

use std::time::Duration;

use chassis::health::Check;
use chassis::jobs::{Job, Jobs};
use consensus::RoleName;

use crate::config::Settings;
use crate::coordinator::Coordinator;
use crate::error::Failure;
use compaction::Compaction;
use consul_expiry::ConsulExpiry;
use leader_init::LeaderInit;
use lease_expiry::LeaseExpiry;

/// Limits of the delay between two passes of a job.
const MAX_INTERVAL: Duration = Duration::from_millis(500);
const MIN_INTERVAL: Duration = Duration::from_millis(10);

trait PeriodicJob: Send + 'static {
    /// The name in health checks and metrics.
    const NAME: &str;

    /// Does the work that is due, and returns the delay until the next pass.
    fn run_once(
        &mut self,
        coordinator: &Coordinator,
        job: &Job,
    ) -> impl Future<Output = Result<Duration, Failure>> + Send;
}

/// Starts all jobs. `check` fails while this node leads and cannot expire leases.
pub(crate) fn start(
    jobs: &Jobs,
    coordinator: &Coordinator,
    config: &Settings,
    leader_init: LeaderInit,
    check: Check,
) {
    spawn(jobs, coordinator.clone(), ConsulExpiry::new(leader_init.initialized_term()));
    spawn(jobs, coordinator.clone(), LeaseExpiry { leader_init, check });
    spawn(jobs, coordinator.clone(), Compaction::new(config));
    spawn(jobs, coordinator.clone(), RoleMetric);
}

fn spawn<P: PeriodicJob>(jobs: &Jobs, coordinator: Coordinator, mut periodic: P) {
    jobs.spawn(P::NAME, |job| async move {
        let mut leadership = coordinator.leadership();
        let mut last_failure = None;
        loop {
            let outcome = job.run(Box::pin(periodic.run_once(&coordinator, &job))).await;
            // A lasting failure, such as a full disk, is logged only once.
            if let Err(failure) = outcome
                && last_failure != Some(failure)
            {
                tracing::warn!(name = P::NAME, %failure, "background job failed");
            }
            last_failure = outcome.err();
            let delay = outcome.unwrap_or(MAX_INTERVAL).clamp(MIN_INTERVAL, MAX_INTERVAL);
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                Ok(()) = leadership.changed() => {}
            }
        }
    });
}

/// Updates `etcd_server_is_learner`.
struct RoleMetric;

impl PeriodicJob for RoleMetric {
    const NAME: &str = "role_metric";

    async fn run_once(&mut self, coordinator: &Coordinator, _: &Job) -> Result<Duration, Failure> {
        // The leader is a voter, so only other nodes need to query the Raft driver.
        let is_learner =
            !coordinator.leads() && coordinator.status().await?.role == RoleName::Learner;
        coordinator.metrics().is_learner.set_count(u64::from(is_learner));
        Ok(MAX_INTERVAL)
    }
}
