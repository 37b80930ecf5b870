//! HTTP, TCP and gRPC health checks, of native instances and of Consul's agent API.
//!
//! The leader runs the checks. One task schedules them, and each probe runs in a task of its own.
//! A result is written only when it changes the stored health.

mod changes;
mod history;
mod http_probe;
mod probe;
mod schedule;
mod target;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use api::coordinator::InstanceStatus;
use bytes::Bytes;
use chassis::jobs::Job;
use client::TlsConfig;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior};

use crate::coordinator::Coordinator;
use crate::error::{CommandError, Failure};
use crate::registry;
use crate::store::consul::{AGENT, CheckUpdate, ConsulCommand, UpdateSource};
use changes::RegistryChanges;
use history::Update;
use probe::{ProbeError, Prober};
use schedule::{Probe, Schedule};
use target::Target;

/// The interval at which the leader polls the store for changed registrations.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the checks while this node is the leader. `trust` verifies the instances' certificates.
pub(crate) async fn run(coordinator: Coordinator, max_slots: usize, trust: TlsConfig, job: Job) {
    let prober = Arc::new(Prober::new(trust));
    let mut checks = Checks {
        coordinator,
        schedule: Schedule::new(max_slots),
        changes: RegistryChanges::default(),
    };
    let mut running = FuturesUnordered::new();
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        while let Some(probe) = checks.schedule.start(Instant::now()) {
            let checking = check_isolated(checks.coordinator.clone(), Arc::clone(&prober), probe);
            running.push(runtime::spawn("health_check", checking).abort_on_drop());
        }
        tokio::select! {
            _ = poll.tick() => {
                let Ok(()) = job.run(checks.refresh().never_error()).await;
            }
            Some(finished) = running.next() => if let Ok(probe) = finished {
                checks.schedule.finish(&probe, Instant::now());
            },
            () = sleep_until(checks.schedule.next_start()) => {}
        }
    }
}

/// The checks of all instances. They poll the store, because a subscription would make the store
/// copy what each write changes.
struct Checks {
    coordinator: Coordinator,
    schedule: Schedule,
    changes: RegistryChanges,
}

impl Checks {
    async fn refresh(&mut self) {
        if !self.coordinator.leads() {
            self.schedule.clear();
            self.changes = RegistryChanges::default();
            return;
        }
        let store = self.coordinator.recent().await;
        let changed = self.changes.read(&store);
        self.coordinator.metrics().health_check_loads.add(changed.owners as u64);
        let now = Instant::now();
        for check in changed.checks {
            match check.target(&store) {
                Some(target) => self.schedule.set_target(target, now),
                None => self.schedule.remove(&check.key()),
            }
        }
    }
}

async fn sleep_until(next: Option<Instant>) {
    match next {
        Some(next) => tokio::time::sleep_until(next).await,
        None => std::future::pending().await,
    }
}

/// Runs [`check`], and returns the probe even after a panic. Every leader runs the same checks, so one
/// client's registration must not stop the node.
async fn check_isolated(coordinator: Coordinator, prober: Arc<Prober>, mut probe: Probe) -> Probe {
    // The panic hook has logged the cause.
    let _ = AssertUnwindSafe(check(&coordinator, &prober, &mut probe)).catch_unwind().await;
    probe
}

/// Runs one probe and stores its result if that changes the health.
async fn check(coordinator: &Coordinator, prober: &Prober, probe: &mut Probe) {
    let term = coordinator.term();
    let Some(result) = Box::pin(prober.probe_unless_paused(&probe.target)).await else { return };
    probe.history.record(result);
    let Some(update) = probe.history.update_for(&probe.target) else { return };
    // The probes of a partitioned leader fail too. Forwarded to its successor, their results would end the
    // sessions of healthy instances.
    if coordinator.barrier().await.is_err() || !coordinator.leads() || coordinator.term() != term {
        return;
    }
    let written = match update {
        Update::Native(_) => write_native(coordinator, probe).await,
        Update::Consul { id, status, output } => {
            let source = UpdateSource::Probe(Box::new((*probe.target.definition).clone()));
            let update = CheckUpdate { id, status, output, source };
            let update = match probe.target.node.clone() {
                node if node == AGENT => ConsulCommand::UpdateCheck(update),
                node => ConsulCommand::UpdateCheckV8 { node, update, output_delay_ms: 0 },
            };
            match coordinator.consul(update).await {
                // A rejection means that the check was deregistered during the probe.
                Ok(_) | Err(CommandError::Refused(_)) => Ok(()),
                Err(CommandError::Failed(failure)) => Err(failure.to_string()),
            }
        }
    };
    if let Err(error) = written {
        // The next probe tries again.
        tracing::warn!(%error, "cannot store the result of a health check");
    }
}

/// Changes the health in the instance's value and nothing else in it. The instance may have
/// registered again during the probe; the result applies if the check is still the same.
async fn write_native(coordinator: &Coordinator, probe: &Probe) -> Result<(), String> {
    let key = probe.target.key.clone();
    let store = coordinator.snapshot().await.map_err(|failure: Failure| failure.to_string())?;
    let Some(record) = store.mvcc.get(&key).cloned() else { return Ok(()) };
    drop(store);
    let endpoint = &probe.target.definition.endpoint;
    let current = Target::native(&record).filter(|target| target.definition.endpoint == *endpoint);
    if let Some(Update::Native(result)) =
        current.and_then(|target| probe.history.update_for(&target))
        && let Some(value) = with_health(&record.value, result)
    {
        let written = registry::put_if(coordinator, key, record.mod_revision, value, None).await;
        written.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Returns `value` with the new health, or `None` if it is not a JSON object: a client that wrote
/// it directly may have used an array.
fn with_health(value: &[u8], result: Result<(), ProbeError>) -> Option<Bytes> {
    let mut value = chassis::extract::decode_json::<serde_json::Value>(value).ok()?;
    let fields = value.as_object_mut()?;
    let status = if result.is_ok() { InstanceStatus::Passing } else { InstanceStatus::Failing };
    fields.insert("status".to_owned(), json!(status));
    match result {
        Ok(()) => fields.remove("reason"),
        Err(error) => fields.insert("reason".to_owned(), json!(error.to_string())),
    };
    Some(value.to_string().into())
}
