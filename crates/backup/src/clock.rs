//! Wall-clock times and durations as users read and write them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Local, NaiveDateTime, SecondsFormat, TimeZone};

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

/// Parses a time for the command line. A time without an offset is in the local time zone.
pub(crate) fn parse_time(text: &str) -> Result<u64, &'static str> {
    parse_time_at(text, now_ms(), &Local)
}

fn parse_time_at(text: &str, now_ms: u64, zone: &impl TimeZone) -> Result<u64, &'static str> {
    const EXPECTED: &str = "use a time such as 2026-12-30T14:05:00Z, \"2026-12-30 15:05:00+01:00\" \
                            or \"5 minutes ago\"";
    let text = text.trim();
    if text == "now" {
        return Ok(now_ms);
    }
    if let Some(duration) = text.strip_suffix("ago") {
        let duration = humantime::parse_duration(duration.trim()).map_err(|_| EXPECTED)?;
        return now_ms.checked_sub(millis(duration)).ok_or(EXPECTED);
    }
    // `date -Ins` writes a comma before the fraction.
    let text = text.to_uppercase().replace(',', ".").replace("UTC", "Z").replace('T', " ");
    for format in ["%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%d %H:%M"] {
        let time_ms = if let Ok(time) = DateTime::parse_from_str(&text, &format!("{format} %#z")) {
            time.timestamp_millis()
        } else if let Ok(local) = NaiveDateTime::parse_from_str(&text, format) {
            let time = zone.from_local_datetime(&local).single();
            time.ok_or("the clocks change at this local time; add an offset, such as +01:00")?
                .timestamp_millis()
        } else {
            continue;
        };
        return time_ms.try_into().map_err(|_| EXPECTED);
    }
    Err(EXPECTED)
}

#[cfg(test)]
mod tests {
    use chrono::FixedOffset;

    use super::*;

    const NOON_MS: u64 = 1_798_632_000_000;

    fn parse(text: &str) -> Result<u64, &'static str> {
        parse_time_at(text, NOON_MS + 300_000, &FixedOffset::east_opt(7200).unwrap())
    }

    #[test]
    fn usual_spellings_of_time_are_accepted() {
        assert_eq!(format_time(NOON_MS), "2026-12-30T12:00:00.000Z");
        for text in [
            "2026-12-30T12:00:00Z",
            "2026-12-30t12:00:00.0009z",
            "2026-12-30 12:00:00Z",
            "2026-12-30 12:00:00 UTC",
            "2026-12-30T17:30:00+05:30",
            "2026-12-30 07:00:00 -0500",
            "2026-12-30 13:00:00+01",
            "2026-12-30T12:00:00,000000000+00:00",
            "2026-12-30T12:00Z",
            "2026-12-30 14:00:00",
            "2026-12-30 14:00",
            "5 minutes ago",
            "4m 60s ago",
        ] {
            assert_eq!(parse(text), Ok(NOON_MS), "{text}");
        }
        assert_eq!(parse("2026-12-30T12:00:00.25Z"), Ok(NOON_MS + 250));
    }

    #[test]
    fn incomplete_and_impossible_times_are_rejected() {
        for text in
            ["", "ago", "5 ago", "2026-12-30", "2026-02-30 12:00", "1969-01-01 00:00", "99y ago"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
