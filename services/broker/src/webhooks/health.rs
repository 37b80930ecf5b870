//! Tracks consecutive failures of a webhook, for the API and the log.
//!
//! The state is local to the broker that sends the requests. A new leader starts with none.

use std::sync::{Arc, Mutex, PoisonError};

use messaging::ids::{Millis, SubscriptionId};
use serde::{Deserialize, Serialize};

use super::Endpoints;
use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

/// Longest reason that is kept, in bytes.
const MAX_REASON: usize = 512;
/// A webhook that fails for so long is worth a line in the log, and not worth many calls.
const LONG_MS: u64 = 60_000;

/// Calls that have come to nothing, since one succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailureStreak {
    /// When the first did.
    pub(crate) since_ms: Millis,
    /// When the last did.
    pub(crate) last_ms: Millis,
    /// Why.
    pub(crate) reason: String,
    /// When the next is made. None: nothing is left to be sent.
    pub(crate) next_ms: Option<Millis>,
}

impl FailureStreak {
    /// The same webhook, called from several partitions.
    pub(crate) fn and(self, other: Self) -> Self {
        let since_ms = self.since_ms.min(other.since_ms);
        let next_ms = self.next_ms.into_iter().chain(other.next_ms).min();
        let latest = if self.last_ms < other.last_ms { other } else { self };
        Self { since_ms, next_ms, ..latest }
    }
}

/// Of one subscription and URL.
#[derive(Debug, Default)]
pub(super) struct Health(Mutex<Option<StreakState>>);

#[derive(Debug)]
struct StreakState {
    failing: FailureStreak,
    /// It has been so for long.
    is_long: bool,
}

/// What there is to log.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HealthChange {
    /// It has been failing since then.
    Fails(Millis),
    /// It succeeds again, after it had been failing since then.
    IsWell(Millis),
}

impl Health {
    /// A call was answered well.
    pub(super) fn succeeded(&self) -> Option<HealthChange> {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        seen.is_long.then_some(HealthChange::IsWell(seen.failing.since_ms))
    }

    /// A call came to nothing. Answers since when none has succeeded, too.
    pub(super) fn failed(&self, now: Millis, reason: &str) -> (Millis, Option<HealthChange>) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let reason = reason[..reason.floor_char_boundary(MAX_REASON)].to_owned();
        let since_ms = seen.as_ref().map_or(now, |seen| seen.failing.since_ms);
        let was_long = seen.as_ref().is_some_and(|seen| seen.is_long);
        let is_long = now.saturating_sub(since_ms) >= LONG_MS;
        let failing = FailureStreak { since_ms, last_ms: now, reason, next_ms: None };
        *seen = Some(StreakState { failing, is_long });
        (since_ms, (is_long && !was_long).then_some(HealthChange::Fails(since_ms)))
    }

    /// Returns true if every request has failed for at least a minute.
    pub(super) fn is_long(&self) -> bool {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.as_ref().is_some_and(|seen| seen.is_long)
    }

    /// Whatever was is not held against who is asked to go on.
    pub(super) fn forget(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    pub(super) fn failing(&self) -> Option<FailureStreak> {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.as_ref().map(|seen| seen.failing.clone())
    }
}

/// A look at a webhook, from who calls it for this partition. None: nothing is wrong.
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
        at: OpContext<PartitionHandle, Arc<Endpoints>>,
    ) -> Result<Option<FailureStreak>, MessageError> {
        let Self { id } = self;
        let looked = at.state.failing(id, at.node().clock.now());
        let Some((failing, left)) = looked else { return Ok(None) };
        let now = at.node().now_ms();
        let next = move |machine: &mut PartitionMachine| {
            let mut leading = machine.0.subscription_mut(id)?;
            leading.advance(now);
            // What is held is being sent.
            let is_held = leading.get().dispatcher().depth().in_flight > 0;
            if is_held { Some(now) } else { leading.next_turn() }
        };
        let left = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        let next_ms = at.group.local(next).await?.map(|due| due.max(now.saturating_add(left)));
        Ok(Some(FailureStreak { next_ms, ..failing }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_webhook_that_fails_for_ever_is_worth_two_lines() {
        let health = Health::default();
        let fail = |at: u64| health.failed(at * 1_000, "500").1;
        let news: Vec<_> = (0..99).filter_map(fail).collect();
        assert!((99..1_000).all(|at| fail(at).is_none()) && health.is_long());
        assert_eq!(news, [HealthChange::Fails(0)]);
        let failing = health.failing().unwrap();
        assert_eq!((failing.since_ms, failing.last_ms), (0, 999_000));
        assert_eq!(health.succeeded(), Some(HealthChange::IsWell(0)));
        assert_eq!((health.failing(), health.succeeded()), (None, None));
        assert!(!health.is_long());
        assert_eq!(health.failed(7, "x"), (7, None));
        assert_eq!(health.succeeded(), None, "that was short");
    }

    #[test]
    fn several_partitions_are_one_webhook() {
        let failing = |since_ms, last_ms, next_ms| FailureStreak {
            since_ms,
            last_ms,
            reason: last_ms.to_string(),
            next_ms,
        };
        let both = failing(5, 9, None).and(failing(3, 8, Some(20)));
        assert_eq!(both, failing(3, 9, Some(20)));
    }
}
