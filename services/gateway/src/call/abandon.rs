//! Stops waiting for a Quartet node that the [monitor](crate::upstream::node_monitor) has ejected.
//!
//! **Invariant:** an abandoned write is resent only if it is [deduplicated or harmless](super::resend).
//! The node may still execute it when it recovers, even after a later write of the same client.

use std::time::{Duration, Instant};

use resilience::retry::Repeat;
use resilience::{Clock as _, SystemClock};

use crate::call::Call;
use crate::upstream::Endpoint;
use crate::upstream::node_monitor::RequestKind;

/// The minimum time without progress before an attempt is abandoned.
pub(super) const MIN_WAIT: Duration = Duration::from_millis(1_500);

/// Returns true if the request is harmless when it is executed again at any later time.
pub(super) fn may_resend(call: &Call) -> bool {
    call.head.method.is_safe() || call.repeat() == Repeat::Safe
}

/// Resolves to the reason when an attempt that started at `start` must be abandoned.
pub(super) async fn due(call: &Call, endpoint: &Endpoint, start: Instant) -> &'static str {
    let kind = if call.plan.is_long_poll {
        RequestKind::Waiting
    } else if may_resend(call) {
        RequestKind::Repeatable
    } else {
        RequestKind::Unrepeatable
    };
    loop {
        let reason = endpoint.value.node_health.failed(kind).await;
        let idle_since = call.body.upload().last_data.map_or(start, |last| last.max(start));
        let idle = SystemClock.now().saturating_duration_since(idle_since);
        if idle >= MIN_WAIT {
            return reason;
        }
        tokio::time::sleep(MIN_WAIT.saturating_sub(idle)).await;
    }
}
