//! Durations in the syntax of Go's `time.ParseDuration`, such as `15000ms`, `1m30s` and `0.001s`.
//!
//! The Rust crates for durations accept other units and syntax than Consul does.

use std::time::Duration;

const UNITS: [(&str, u128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];
/// Further digits of a fraction are below a nanosecond.
const MAX_FRACTION_DIGITS: usize = 15;

/// Returns `None` for invalid text, a negative duration, or one beyond Go's limit of 292 years.
pub(crate) fn parse(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    rest = rest.strip_prefix('+').unwrap_or(rest);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut nanos = 0_u128;
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let (_, unit_nanos) = UNITS.iter().find(|(name, _)| *name == unit)?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if fraction.contains('.') {
            return None;
        }
        let fraction = &fraction[..fraction.len().min(MAX_FRACTION_DIGITS)];
        let scaled: u128 = format!("{whole}{fraction}").parse().ok()?;
        let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
        nanos = nanos.checked_add(scaled.checked_mul(*unit_nanos)? / scale)?;
        rest = after;
        if rest.is_empty() {
            return Some(Duration::from_nanos(i64::try_from(nanos).ok()?.cast_unsigned()));
        }
    }
}

/// Returns whole milliseconds, rounded up.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_durations_are_parsed() {
        for (text, ms) in
            [("15000ms", 15_000), ("1m30s", 90_000), ("0.001s", 1), (".5h", 1_800_000)]
        {
            assert_eq!(parse(text), Some(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(
            (parse("0"), parse("1µs")),
            (Some(Duration::ZERO), Some(Duration::from_micros(1)))
        );
        for invalid in ["", "5", "s", ".s", "1d", "-1s", "1.2.3s", "1s5", "1 s", "9999999h"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
