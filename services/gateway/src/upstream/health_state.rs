//! The results of one endpoint's health checks, and the time of its next check.
//!
//! An endpoint that has passed its check is ejected after two failures in a row. One that has never
//! passed is probably still starting: its first failure ejects it, and it is checked again sooner.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mutex::Mutex;

use super::Endpoint;
use super::health_check::HealthCheck;

/// Consecutive failed checks that mark an endpoint unhealthy. One passing check restores it.
const UNHEALTHY_THRESHOLD: u32 = 2;
/// Delay after a failed check of an endpoint that has never passed.
const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Number of failures after which such an endpoint is checked only at the normal interval.
const STARTUP_RETRIES: u32 = 20;

/// The progress of an endpoint's checks. The load balancer holds the flags that follow from it.
#[derive(Debug)]
pub(super) struct HealthState {
    /// The endpoint is warming until it first passes. A Quartet node is not: while it starts, it rejects
    /// requests in a way that is safe to retry, so the panic threshold can apply from the start.
    warms_up: bool,
    progress: Mutex<Progress>,
}

impl HealthState {
    pub(super) fn new(upstream: &str) -> Self {
        Self { warms_up: !diagnosis::SERVICES.contains(&upstream), progress: Mutex::default() }
    }
}

#[derive(Debug, Default)]
struct Progress {
    /// The check to which the other fields refer.
    check: Option<Arc<HealthCheck>>,
    has_passed: bool,
    consecutive_failures: u32,
    /// `None` before the first check, which is due immediately.
    next_check: Option<Instant>,
}

/// The effect of a check's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transition {
    None,
    Ejected,
    Restored,
}

/// Returns true if the endpoint's checks allow it to get traffic.
pub(super) fn is_serving(endpoint: &Endpoint) -> bool {
    endpoint.is_healthy() && !endpoint.is_warming()
}

/// Keeps traffic from an endpoint that has yet to pass its check, while another one is healthy.
pub(super) fn start_warming(endpoint: &Endpoint) {
    if endpoint.value.health.warms_up {
        endpoint.set_warming(true);
    }
}

fn finish_warming(endpoint: &Endpoint) {
    if endpoint.value.health.warms_up {
        endpoint.set_warming(false);
    }
}

/// Keeps traffic from a Quartet node while another one is healthy. Such a node never warms up, so the node
/// monitor owns that flag. Unlike a failed check, it is not subject to the panic threshold.
pub(super) fn eject_node(endpoint: &Endpoint) {
    endpoint.set_warming(true);
}

/// Reverts [`eject_node`]. A check that has failed meanwhile becomes due, because in a rolling restart the
/// next node is about to stop.
pub(super) fn restore_node(endpoint: &Endpoint) {
    endpoint.set_warming(false);
    if !endpoint.is_healthy() {
        endpoint.value.health.progress.lock().next_check = None;
    }
}

/// Sets the endpoint's check. The results of a different check are forgotten.
pub(super) fn set_check(endpoint: &Endpoint, check: Option<&Arc<HealthCheck>>) {
    let mut progress = endpoint.value.health.progress.lock();
    if progress.check.as_ref() != check {
        *progress = Progress { check: check.cloned(), ..Progress::default() };
    }
    // An endpoint whose check was removed could otherwise never recover.
    if check.is_none() {
        endpoint.set_healthy(true);
        finish_warming(endpoint);
    }
}

/// Records the start of a check, or returns the time until one is due.
pub(super) fn start_check(
    endpoint: &Endpoint,
    now: Instant,
    interval: Duration,
) -> Option<Duration> {
    let mut progress = endpoint.value.health.progress.lock();
    if let Some(due) = progress.next_check.filter(|due| *due > now) {
        return Some(due - now);
    }
    progress.next_check = Some(now + interval);
    None
}

/// Returns the check that [`set_check`] has set.
pub(super) fn check_of(endpoint: &Endpoint) -> Option<Arc<HealthCheck>> {
    endpoint.value.health.progress.lock().check.clone()
}

/// Applies the result of `check`, unless the endpoint's check has changed in the meantime.
pub(super) fn record(
    endpoint: &Endpoint,
    check: &HealthCheck,
    result: Result<(), &str>,
    now: Instant,
) -> Transition {
    let mut progress = endpoint.value.health.progress.lock();
    if progress.check.as_deref() != Some(check) {
        return Transition::None;
    }
    let was_healthy = endpoint.is_healthy();
    let Err(reason) = result else {
        progress.has_passed = true;
        progress.consecutive_failures = 0;
        endpoint.set_healthy(true);
        finish_warming(endpoint);
        return if was_healthy { Transition::None } else { Transition::Restored };
    };
    progress.consecutive_failures = progress.consecutive_failures.saturating_add(1);
    if progress.has_passed && progress.consecutive_failures < UNHEALTHY_THRESHOLD {
        return Transition::None;
    }
    if !progress.has_passed {
        start_warming(endpoint);
        if progress.consecutive_failures <= STARTUP_RETRIES {
            progress.next_check = progress.next_check.min(Some(now + STARTUP_RETRY_DELAY));
        }
    }
    endpoint.value.set_last_failure(reason.to_owned());
    endpoint.set_healthy(false);
    if was_healthy { Transition::Ejected } else { Transition::None }
}
