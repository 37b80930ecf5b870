//! Wall-clock times and durations as users read and write them.

mod parse;
pub(crate) mod zones;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat};

pub(crate) use parse::{parse_time, parse_unix_time};

/// Returns the Unix time in milliseconds.
#[expect(clippy::disallowed_methods, reason = "the only place where this program reads the clock")]
pub(crate) fn now_ms() -> u64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Formats a time in UTC, in the form of RFC 3339.
pub(crate) fn format_time(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<chrono::Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Parses a duration that is greater than zero.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    match humantime::parse_duration(text) {
        Ok(duration) if !duration.is_zero() => Ok(duration),
        _ => Err("use a duration greater than zero with a unit, such as 90m, 12h or 7d"),
    }
}
