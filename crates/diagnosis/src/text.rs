//! Formatting of the values in findings and in request paths.

use client::http::encode_key;

/// Maximum length of a reason that an application or its endpoint has supplied, in characters.
const MAX_REASON_CHARS: usize = 200;

/// Formats a number with its noun, such as `2 messages`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a size, such as `3.4 MiB`.
pub(crate) fn size(bytes: u64) -> String {
    for (unit, shift) in [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)] {
        let unit_bytes = 1_u64 << shift;
        if bytes >= unit_bytes {
            return format!("{:.1} {unit}", bytes as f64 / unit_bytes as f64);
        }
    }
    format!("{bytes} B")
}

/// Formats a duration in the largest unit of which it has at least 2, such as `90 minutes`.
pub(crate) fn duration(seconds: f64) -> String {
    let seconds = seconds as u64;
    for (unit, unit_seconds) in [("day", 86_400), ("hour", 3_600), ("minute", 60)] {
        if seconds >= 2 * unit_seconds {
            return count(seconds / unit_seconds, unit);
        }
    }
    count(seconds, "second")
}

/// Shortens a reason to one line of bounded length.
pub(crate) fn excerpt(reason: &str) -> String {
    let line = reason.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(MAX_REASON_CHARS) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}

/// Percent-encodes a name as one segment of a path, or as the value of a query parameter.
pub(crate) fn path_segment(name: &str) -> String {
    encode_key(name.as_bytes()).replace('/', "%2F")
}

/// Returns `used` as a percentage of `limit`, rounded down.
pub(crate) fn percent(used: u64, limit: u64) -> u64 {
    u64::try_from(u128::from(used) * 100 / u128::from(limit.max(1))).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_has_largest_unit_that_occurs_twice() {
        let texts = [1.9, 119.0, 120.0, 7_199.0, 7_200.0, 200_000.0].map(duration);
        let expected = ["1 second", "119 seconds", "2 minutes", "119 minutes", "2 hours", "2 days"];
        assert_eq!(texts, expected);
    }

    #[test]
    fn excerpt_is_one_bounded_line() {
        assert_eq!(excerpt("HTTP 500:\r\n  <html>"), "HTTP 500: <html>");
        assert_eq!(excerpt(&"é".repeat(201)), format!("{}...", "é".repeat(200)));
    }

    #[test]
    fn percent_does_not_overflow() {
        assert_eq!(percent(u64::MAX / 2 + 1, u64::MAX), 50);
    }
}
