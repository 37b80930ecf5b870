//! Deadline propagation.
//!
//! The clocks of two machines differ, so a deadline is sent as the remaining time in milliseconds.
//! Each hop converts it to an instant of its own clock on arrival, and back when it calls the next
//! hop. The time spent in between is thereby deducted, and no hop works for a client that has
//! already timed out.

mod layer;

use std::time::{Duration, Instant};

pub use layer::{DeadlineError, for_caller, of_caller, within, without_caller};

/// The header that carries the remaining milliseconds.
pub const HEADER: &str = "x-deadline-ms";

/// Maximum timeout. Longer ones are clamped to it.
pub const MAX: Duration = Duration::from_secs(3600);

/// The instant by which a call must have completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline {
    at: Instant,
}

impl Deadline {
    /// Creates a deadline at the given instant.
    #[must_use]
    pub const fn new(at: Instant) -> Self {
        Self { at }
    }

    /// Creates a deadline `timeout` after `now`. The timeout is clamped to [`MAX`].
    #[must_use]
    pub fn after(now: Instant, timeout: Duration) -> Self {
        Self { at: now + timeout.min(MAX) }
    }

    /// Returns the instant of the deadline.
    #[must_use]
    pub const fn at(self) -> Instant {
        self.at
    }

    /// Returns the remaining time, or `None` if the deadline has expired.
    #[must_use]
    pub fn remaining(self, now: Instant) -> Option<Duration> {
        self.at.checked_duration_since(now).filter(|remaining| !remaining.is_zero())
    }

    /// Returns the earlier of two deadlines. A nested deadline must never outlive the outer one.
    #[must_use]
    pub fn sooner(self, other: Self) -> Self {
        self.min(other)
    }

    /// Returns the header value for the next hop, or `None` if less than 1 ms remains; the call
    /// must then not be sent.
    ///
    /// The value is rounded down, so that a deadline never grows from hop to hop.
    #[must_use]
    pub fn header(self, now: Instant) -> Option<String> {
        let left_ms = self.left_ms(now);
        (left_ms > 0).then(|| left_ms.to_string())
    }

    /// Returns the remaining whole milliseconds, or 0 if the deadline has expired.
    #[must_use]
    pub fn left_ms(self, now: Instant) -> u64 {
        let remaining = self.remaining(now).unwrap_or_default();
        u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Error for a malformed deadline header. Servers respond with 400.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{HEADER}` must be the remaining time in whole milliseconds, such as 1500")]
pub struct ParseDeadlineError;

/// Parses `x-deadline-ms`. 0 is valid and means that the deadline has expired.
///
/// # Errors
///
/// Fails if the value is not an unsigned decimal integer.
pub fn parse_ms(value: &str) -> Result<Duration, ParseDeadlineError> {
    let digits = value.trim();
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(ParseDeadlineError);
    }
    // A value that overflows `u64` is a very long timeout, not an error.
    Ok(digits.parse().map_or(MAX, Duration::from_millis).min(MAX))
}

/// Parses `grpc-timeout`: up to 8 digits and one of the units `H M S m u n`.
///
/// # Errors
///
/// Fails if the value has any other form.
pub fn parse_grpc(value: &str) -> Result<Duration, ParseDeadlineError> {
    let value = value.trim();
    let unit_at = value.len().saturating_sub(1);
    let (digits, unit) = value.split_at_checked(unit_at).ok_or(ParseDeadlineError)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(ParseDeadlineError);
    }
    let count: u64 = digits.parse().map_err(|_| ParseDeadlineError)?;
    let timeout = match unit {
        "H" => Duration::from_secs(count * 3600),
        "M" => Duration::from_secs(count * 60),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return Err(ParseDeadlineError),
    };
    Ok(timeout.min(MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start() -> Instant {
        sim::start()
    }

    #[test]
    fn deadline_shrinks_at_each_hop() {
        let mut now = start();
        let mut remaining = Duration::from_millis(100);
        for _ in 0..3 {
            let deadline = Deadline::after(now, remaining);
            now += Duration::from_micros(10_500);
            remaining = parse_ms(&deadline.header(now).unwrap()).unwrap();
        }
        assert_eq!(remaining, Duration::from_millis(67));
    }

    #[test]
    fn expired_deadline_has_no_header() {
        let now = start();
        let deadline = Deadline::after(now, Duration::from_millis(5));
        assert_eq!(deadline.header(now + Duration::from_micros(4_500)), None);
        assert_eq!(deadline.remaining(now + Duration::from_millis(5)), None);
        assert_eq!(deadline.remaining(now + Duration::from_millis(9)), None);
    }

    #[test]
    fn parse_ms_clamps_large_values_and_rejects_malformed_ones() {
        assert_eq!(parse_ms("99999999999999999999999"), Ok(MAX));
        assert_eq!(parse_ms(" 1500 "), Ok(Duration::from_millis(1500)));
        for malformed in ["", "-1", "+5", "1.5", "1e3", "soon", "１"] {
            assert_eq!(parse_ms(malformed), Err(ParseDeadlineError), "{malformed:?}");
        }
    }

    #[test]
    fn parse_grpc_requires_digits_and_unit() {
        assert_eq!(parse_grpc("100m"), Ok(Duration::from_millis(100)));
        assert_eq!(parse_grpc("3S"), Ok(Duration::from_secs(3)));
        assert_eq!(parse_grpc("99999999H"), Ok(MAX));
        for malformed in ["", "m", "5", "123456789S", "5é", "é"] {
            assert_eq!(parse_grpc(malformed), Err(ParseDeadlineError), "{malformed:?}");
        }
    }

    #[test]
    fn sooner_returns_earlier_deadline() {
        let now = start();
        let outer = Deadline::after(now, Duration::from_secs(1));
        let inner = Deadline::after(now, Duration::from_secs(5));
        assert_eq!(inner.sooner(outer), outer);
    }
}
