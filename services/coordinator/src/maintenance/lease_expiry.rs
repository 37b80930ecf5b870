//! Lease expiry, and the ticks that log the time for the next leader.

use std::time::Duration;

use chassis::health::Check;
use chassis::jobs::Job;

use super::leader_init::LeaderInit;
use super::{MAX_INTERVAL, PeriodicJob};
use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::store::{Command, Store};

/// Maximum leases that one command expires.
const MAX_EXPIRED: usize = 1000;
/// Limits of the interval at which an idle leader logs the time: see [`tick_interval_ms`].
const MIN_TICK_MS: u64 = 100;
const MAX_TICK_MS: u64 = 10_000;
/// The least time that a timer counts as having left, so that ticks do not speed up before it fires.
const MIN_TIMER_TTL_MS: u64 = 10_000;

pub(super) struct LeaseExpiry {
    pub(super) leader_init: LeaderInit,
    /// Reports failures in `/readyz`.
    pub(super) check: Check,
}

impl PeriodicJob for LeaseExpiry {
    const NAME: &str = "lease_expiry";

    async fn run_once(&mut self, coordinator: &Coordinator, _: &Job) -> Result<Duration, Failure> {
        let outcome = match self.leader_init.ensure_initialized().await {
            Ok(true) => maintain_leases(coordinator, self.leader_init.term_start_ms()).await,
            other => other.map(drop),
        };
        self.check.set(outcome.map_err(|failure| format!("lease expiry failed: {failure}")));
        outcome?;
        let store = coordinator.recent().await;
        Ok(delay(&store, coordinator.now_ms(), self.leader_init.term_start_ms()))
    }
}

/// Returns the time until the next lease expires or the next tick is due. `term_start_ms` is `None`
/// on a follower, which does neither.
fn delay(store: &Store, now_ms: u64, term_start_ms: Option<u64>) -> Duration {
    let Some(tick_ms) = next_tick_ms(store, term_start_ms) else { return MAX_INTERVAL };
    // A tick that is still overdue was slow, or was rejected by a full disk.
    let tick_ms = if tick_ms > now_ms { tick_ms } else { now_ms + MIN_TICK_MS };
    let next_ms = store.leases.first_deadline_ms().map_or(tick_ms, |at_ms| at_ms.min(tick_ms));
    Duration::from_millis(next_ms.saturating_sub(now_ms))
}

/// Returns when the leader must log the time unless another command does, or `None` without leases
/// and timers.
fn next_tick_ms(store: &Store, term_start_ms: Option<u64>) -> Option<u64> {
    let first_lease = store.leases.by_deadline().next();
    let lease_ttl_ms = first_lease.map(|lease| lease.ttl_seconds.saturating_mul(1000));
    let timer_ttl_ms = store
        .timers
        .first_deadline_ms()
        .map(|at_ms| at_ms.saturating_sub(store.now_ms()).max(MIN_TIMER_TTL_MS));
    let ttl_ms = [lease_ttl_ms, timer_ttl_ms].into_iter().flatten().min()?;
    let term_age_ms = store.now_ms().saturating_sub(term_start_ms?);
    Some(store.now_ms() + tick_interval_ms(ttl_ms, term_age_ms))
}

/// The next leader continues from the last logged time, so a lease gains the time since then.
/// Logging it after 10% of the TTL bounds the gain from one leader change. Logging it after 10% of
/// the term bounds the sum, so leases also expire while leaders change or restart constantly.
fn tick_interval_ms(ttl_ms: u64, term_age_ms: u64) -> u64 {
    (ttl_ms.min(term_age_ms) / 10).clamp(MIN_TICK_MS, MAX_TICK_MS)
}

/// Revokes expired leases, or else logs the time if that is due.
async fn maintain_leases(
    coordinator: &Coordinator,
    term_start_ms: Option<u64>,
) -> Result<(), Failure> {
    let store = coordinator.recent().await;
    let now_ms = coordinator.now_ms();
    let expired = store.leases.expired(now_ms, MAX_EXPIRED);
    let tick_ms = next_tick_ms(&store, term_start_ms);
    drop(store);
    if !expired.is_empty() {
        let revoked = coordinator.expire(expired).await?;
        coordinator.metrics().leases_expired.add(revoked.len() as u64);
    } else if tick_ms.is_some_and(|due_ms| now_ms >= due_ms) {
        match coordinator.command(Command::Tick).await {
            // A tick is optional, and leases expire without it.
            Ok(()) | Err(Failure::DiskFull) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}
