//! The clocks of spans and duration metrics, which no simulation replaces.

use std::time::{Instant, SystemTime};

#[expect(clippy::disallowed_methods, reason = "only measures durations for metrics and spans")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

#[expect(clippy::disallowed_methods, reason = "spans have wall-clock times")]
pub(crate) fn wall_clock() -> SystemTime {
    SystemTime::now()
}
