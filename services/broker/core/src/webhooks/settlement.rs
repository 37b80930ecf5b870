//! Turns the result of a webhook request into an action on its message, and updates the circuit
//! breakers.

use std::time::Duration;

use messaging::config::Backoff;
use messaging::dispatch::Release;
use resilience::breaker::Outcome::{Cancelled, Failure, Success};

use super::attribution::{self, Fault, MessageKey, Others};
use super::endpoint::Permit;
use super::outcome::{Class, Outcome};
use super::pusher::Pusher;
use crate::storage::state_machine::PartitionMachine;
use crate::subscriptions::pull::PulledMessage;

/// First retry delay if the subscription's backoff is immediate.
const FIRST_RETRY_MS: u64 = 1_000;
/// Maximum backoff after a failure that does not count.
const MAX_UNCOUNTED_MS: u64 = 60_000;
/// Minimum backoff after a failure that does not count. `max_deliveries` does not limit such
/// retries, so they must not be immediate.
const MIN_UNCOUNTED: Backoff =
    Backoff::Doubling { initial_ms: FIRST_RETRY_MS, max_ms: MAX_UNCOUNTED_MS };
/// Maximum time for which a slow failing message yields to the others.
const MAX_YIELD_MS: u64 = 15 * 60_000;
/// Added to a message's `Retry-After` delay, so that other messages are sent first when it ends.
const HEAD_START_MS: u64 = 250;
/// Number of distinct failing messages at which a long failure streak opens the webhook's breaker.
const MANY_MESSAGES: u32 = 100;

/// The action on a message after a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Settlement {
    Ack,
    Nack(Release),
    /// Pause the subscription and keep the message.
    Pause,
}

impl Settlement {
    /// The `outcome` label of the request metrics.
    pub(super) const fn label(&self) -> &'static str {
        match self {
            Self::Ack => "delivered",
            Self::Nack(Release::Failed { .. }) => "failed",
            Self::Nack(Release::Free { .. }) => "away",
            Self::Pause => "stopped",
        }
    }
}

/// A completed request.
pub(super) struct Attempt<'a> {
    pub(super) message: &'a PulledMessage,
    pub(super) outcome: &'a Outcome,
    pub(super) elapsed: Duration,
}

impl Attempt<'_> {
    const fn key(&self) -> MessageKey {
        MessageKey { partition: self.message.partition, offset: self.message.taken.id }
    }
}

impl Pusher {
    /// Returns a release if the message must not be the probe of a half-open breaker.
    ///
    /// The oldest message is always sent first. If it crashes the receiver, it would fail every
    /// probe, and no other message could show that the receiver works.
    pub(super) async fn skip_probe(&self, message: &PulledMessage) -> Option<Release> {
        let key = MessageKey { partition: message.partition, offset: message.taken.id };
        let is_oldest_failing =
            message.taken.delivery > 1 && self.webhook.attribution().is_oldest_failing(key);
        if !is_oldest_failing || !self.webhook.is_probing() {
            return None;
        }
        let id = self.subscription.entry.id;
        let read =
            move |machine: &mut PartitionMachine| machine.state.subscription_mut(id)?.next_turn();
        let is_other_ready = matches!(self.ctx.group.local(read).await, Ok(Some(0)));
        is_other_ready.then_some(Release::Free { delay_ms: FIRST_RETRY_MS })
    }

    pub(super) async fn settlement(&self, attempt: &Attempt<'_>, permit: Permit) -> Settlement {
        match attempt.outcome.class {
            Class::Delivered => {
                self.webhook.attribution().succeeded(attempt.key());
                permit.record(Success, Success);
                Settlement::Ack
            }
            Class::Stop => Settlement::Pause,
            Class::Unreachable => {
                permit.record(Failure, Cancelled);
                let taken = attempt.message.taken;
                let backoff = self.subscription.entry.config.policy.backoff;
                let delay_ms = backoff.after(taken.id, taken.delivery).min(MAX_UNCOUNTED_MS);
                Settlement::Nack(Release::Free { delay_ms })
            }
            Class::Rejected | Class::ServerError => {
                Settlement::Nack(self.release(attempt, Others::Independent, permit))
            }
            Class::NoResult | Class::Overloaded => {
                Settlement::Nack(self.release(attempt, self.others().await, permit))
            }
        }
    }

    /// Handles a request that reached the endpoint and failed.
    fn release(&self, attempt: &Attempt<'_>, others: Others, permit: Permit) -> Release {
        let Outcome { class, reason, retry_after } = attempt.outcome;
        let max_deliveries = self.subscription.entry.config.policy.max_deliveries;
        let mut attribution = self.webhook.attribution();
        let is_repeat = attribution.is_suspect(attempt.key());
        let fault = attribution.failed(&attribution::Failure {
            message: attempt.key(),
            now: self.ctx.node().now_ms(),
            others,
            is_overload: *class == Class::Overloaded,
            is_only_delivery: max_deliveries == Some(1),
        });
        let failing = attribution.failing_messages();
        let counted = attribution.counted(attempt.key());
        drop(attribution);

        // Without a limit, retrying a whole backlog would fill the log with deliveries.
        let is_persistent_outage =
            max_deliveries.is_none() && failing >= MANY_MESSAGES && self.webhook.health.is_long();
        let breaker = match class {
            _ if is_persistent_outage => Failure,
            Class::Rejected => Success,
            // Each message counts once, so its retries cannot open the breaker or keep it open.
            _ if is_repeat => Cancelled,
            Class::Overloaded if retry_after.is_some() => Cancelled,
            _ => Failure,
        };
        if let Some(delay) = *retry_after
            && fault != Fault::Message
        {
            self.webhook.delay_until(self.ctx.node().clock.now() + delay);
        }
        permit.record(Success, breaker);

        let requested_ms = retry_after.map(|delay| millis(delay).saturating_add(HEAD_START_MS));
        let taken = attempt.message.taken;
        let always_counts = matches!(class, Class::Rejected | Class::ServerError);
        if always_counts || fault != Fault::Endpoint {
            let failures = if always_counts { taken.delivery } else { counted };
            let delay_ms = requested_ms.or_else(|| self.default_backoff(taken.id, failures));
            return Release::Failed { delay_ms, reason: Some(reason.clone()) };
        }
        let backoff = self.subscription.entry.config.policy.backoff;
        let backoff_ms = backoff.after(taken.id, taken.delivery);
        // The oldest message is sent first, so messages that time out could starve the others. Each
        // therefore waits for as long as it takes to try all failing messages.
        let yield_ms = millis(attempt.elapsed).saturating_mul(failing.into()).min(MAX_YIELD_MS);
        let yield_ms = if is_repeat { yield_ms } else { 0 };
        let min_ms = MIN_UNCOUNTED.after(taken.id, taken.delivery).max(yield_ms);
        let delay_ms = backoff_ms.min(MAX_UNCOUNTED_MS).max(min_ms);
        Release::Free { delay_ms: requested_ms.unwrap_or(delay_ms) }
    }

    /// Reads the state of the partition's other messages while one failed message is in flight.
    async fn others(&self) -> Others {
        let id = self.subscription.entry.id;
        let read = move |machine: &mut PartitionMachine| {
            let leader = machine.state.subscription_mut(id)?;
            let in_flight = leader.get().dispatcher().depth().in_flight;
            Some(in_flight <= 1 && leader.next_turn().is_none())
        };
        match self.ctx.group.local(read).await {
            Ok(Some(true)) => Others::None,
            _ if self.subscription.entry.config.ordered_by_key => Others::Ordered,
            _ => Others::Independent,
        }
    }

    /// The retry delay if the subscription's backoff is immediate, which would flood the endpoint.
    fn default_backoff(&self, offset: u64, failures: u32) -> Option<u64> {
        let Backoff::Doubling { initial_ms: 0, max_ms } =
            self.subscription.entry.config.policy.backoff
        else {
            return None;
        };
        let backoff = Backoff::Doubling { initial_ms: FIRST_RETRY_MS.min(max_ms), max_ms };
        Some(backoff.after(offset, failures))
    }
}

/// A duration in milliseconds, saturating.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
