//! Tracks consecutive failures of a webhook, for the API and the log.
//!
//! The state is local to the broker that sends the requests. A new leader starts with none.

use std::sync::Arc;

use messaging::ids::{Millis, SubscriptionId};
use mutex::Mutex;
use serde::{Deserialize, Serialize};

use super::Endpoints;
use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

/// Maximum length of a stored reason, in bytes.
const MAX_REASON: usize = 512;
/// Duration from which a failure streak is logged, and may slow down the webhook.
const LONG_MS: u64 = 60_000;

/// The failed requests since the last success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureStreak {
    /// The time of the first failure.
    pub since_ms: Millis,
    /// The time of the latest failure.
    pub last_ms: Millis,
    /// The error of the latest failure.
    pub reason: String,
    /// The time of the next attempt, or `None` if no message is waiting.
    pub next_ms: Option<Millis>,
}

impl FailureStreak {
    /// Merges the streaks of two partitions.
    pub(crate) fn merge(self, other: Self) -> Self {
        let since_ms = self.since_ms.min(other.since_ms);
        let next_ms = self.next_ms.into_iter().chain(other.next_ms).min();
        let latest = if self.last_ms < other.last_ms { other } else { self };
        Self { since_ms, next_ms, ..latest }
    }
}

/// The failure streak of one subscription and URL.
#[derive(Debug, Default)]
pub(super) struct Health(Mutex<Option<StreakState>>);

#[derive(Debug)]
struct StreakState {
    failing: FailureStreak,
    /// The streak has lasted for [`LONG_MS`].
    is_long: bool,
}

/// A transition that is logged. Both variants have the start time of the streak.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HealthChange {
    Failing(Millis),
    Recovered(Millis),
}

impl Health {
    /// Records a success.
    pub(super) fn succeeded(&self) -> Option<HealthChange> {
        let state = self.0.lock().take()?;
        state.is_long.then_some(HealthChange::Recovered(state.failing.since_ms))
    }

    /// Records a failure. Also returns the start time of the streak.
    pub(super) fn failed(&self, now: Millis, reason: &str) -> (Millis, Option<HealthChange>) {
        let mut state = self.0.lock();
        let reason = reason[..reason.floor_char_boundary(MAX_REASON)].to_owned();
        let since_ms = state.as_ref().map_or(now, |state| state.failing.since_ms);
        let was_long = state.as_ref().is_some_and(|state| state.is_long);
        let is_long = now.saturating_sub(since_ms) >= LONG_MS;
        let failing = FailureStreak { since_ms, last_ms: now, reason, next_ms: None };
        *state = Some(StreakState { failing, is_long });
        (since_ms, (is_long && !was_long).then_some(HealthChange::Failing(since_ms)))
    }

    /// Returns true if every request has failed for at least a minute.
    pub(super) fn is_long(&self) -> bool {
        let state = self.0.lock();
        state.as_ref().is_some_and(|state| state.is_long)
    }

    /// Clears the streak, so that a resumed webhook starts without failures.
    pub(super) fn forget(&self) {
        *self.0.lock() = None;
    }

    pub(super) fn failing(&self) -> Option<FailureStreak> {
        let state = self.0.lock();
        state.as_ref().map(|state| state.failing.clone())
    }
}

/// Reads a webhook's failure streak on the leader of one partition. The reply is `None` if it is
/// healthy.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FailureQuery {
    pub(super) id: SubscriptionId,
}

impl Op<Arc<Endpoints>> for FailureQuery {
    const KIND: OpKind = OpKind::PushLook;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = PartitionHandle;
    type Reply = Option<FailureStreak>;

    async fn run(
        self,
        ctx: OpContext<PartitionHandle, Arc<Endpoints>>,
    ) -> Result<Option<FailureStreak>, MessageError> {
        let Self { id } = self;
        let streak = ctx.state.failing(id, ctx.node().clock.now());
        let Some((failing, remaining)) = streak else { return Ok(None) };
        let now = ctx.node().now_ms();
        let next = move |machine: &mut PartitionMachine| {
            let mut leader = machine.state.subscription_mut(id)?;
            leader.advance(now);
            // A message in flight is being sent now.
            let is_sending = leader.get().dispatcher().depth().in_flight > 0;
            if is_sending { Some(now) } else { leader.next_turn() }
        };
        let remaining = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
        let next_ms =
            ctx.group.local(next).await?.map(|due| due.max(now.saturating_add(remaining)));
        Ok(Some(FailureStreak { next_ms, ..failing }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_failure_is_logged_at_start_and_recovery() {
        let health = Health::default();
        let fail = |second: u64| {
            let (_since_ms, change) = health.failed(second * 1_000, "500");
            change
        };
        let changes: Vec<_> = (0..99).filter_map(fail).collect();
        assert!((99..1_000).all(|second| fail(second).is_none()) && health.is_long());
        assert_eq!(changes, [HealthChange::Failing(0)]);
        let failing = health.failing().unwrap();
        assert_eq!((failing.since_ms, failing.last_ms), (0, 999_000));
        assert_eq!(health.succeeded(), Some(HealthChange::Recovered(0)));
        assert_eq!((health.failing(), health.succeeded()), (None, None));
        assert!(!health.is_long());
        assert_eq!(health.failed(7, "x"), (7, None));
        assert_eq!(health.succeeded(), None, "a short streak is not logged");
    }

    #[test]
    fn streaks_of_partitions_are_merged() {
        let failing = |since_ms, last_ms, next_ms| FailureStreak {
            since_ms,
            last_ms,
            reason: last_ms.to_string(),
            next_ms,
        };
        let both = failing(5, 9, None).merge(failing(3, 8, Some(20)));
        assert_eq!(both, failing(3, 9, Some(20)));
    }
}
