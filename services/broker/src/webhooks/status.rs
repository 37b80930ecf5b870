//! The reasons for which this broker is not sending requests to a webhook.

use messaging::ids::SubscriptionId;

use super::pusher::share;
use super::settlement::millis;
use crate::directory::PartitionHandle;
use crate::route::At;
use crate::webhooks::pauses::{Cause, Pause};

/// The webhook's pauses in one partition. `has_ready` is true if a message is waiting to be sent.
pub(crate) fn pauses(at: &At<PartitionHandle>, id: SubscriptionId, has_ready: bool) -> Vec<Pause> {
    let endpoints = &at.broker.shared.pushing.endpoints;
    let topic = at.handle.topic_in(&at.broker.directory());
    let push = topic.as_ref().and_then(|topic| {
        topic.subscriptions.values().find(|it| it.entry.id == id)?.entry.push.as_ref()
    });
    let push = push.filter(|push| push.paused.is_none());
    let (Some(push), Some(webhook)) = (push, endpoints.find(id)) else { return Vec::new() };
    let until = |left| Some(at.broker.now_ms().saturating_add(millis(left)));
    let latest = webhook.health.failing().map(|failing| failing.reason);
    let latest = latest.map_or_else(String::new, |reason| format!("; last error: {reason}"));
    let mut pauses = Vec::new();
    if let Some(left) = webhook.requested_delay(at.broker.shared.clock.now()) {
        let reason = format!("the endpoint requested a delay{latest}");
        pauses.push(Pause { cause: Cause::RetryAfter, reason, until_ms: until(left) });
    }
    if let Some((left, trigger)) = webhook.open_breaker() {
        let reason = format!("the circuit breaker is open because {trigger}{latest}");
        pauses.push(Pause { cause: Cause::CircuitOpen, reason, until_ms: until(left) });
    }
    let max = share(at, push);
    if has_ready && endpoints.slots(id).taken() >= max {
        let reason =
            format!("the partition leader has reached its share of push.max_in_flight, {max}");
        pauses.push(Pause { cause: Cause::MaxInFlight, reason, until_ms: None });
    }
    pauses
}
