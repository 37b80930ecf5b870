//! Parses a time as people type it, and as `date` and logs print it.
//!
//! **Invariant:** a text that could mean two moments is an error.

use chrono::format::Parsed;
use chrono::{Datelike as _, Month, NaiveDate, NaiveDateTime, NaiveTime, Weekday};

use super::zones::{self, SystemZones, Zones};
use super::{millis, now_ms};
use crate::input;

const EXPECTED: &str = "use a date with a time of day, such as 2026-12-30T14:05:00Z or \"2026-12-30 \
                        15:05 Europe/Berlin\", a Unix time, \"5 minutes ago\" or now";

/// Parses a time for the command line. A time without a zone is in the local time zone.
pub(crate) fn parse_time(text: &str) -> Result<u64, String> {
    parse_time_at(text, now_ms(), &SystemZones)
}

fn parse_time_at(text: &str, now_ms: u64, zones: &dyn Zones) -> Result<u64, String> {
    let text = input::clean(text);
    let lower = text.to_ascii_lowercase();
    if lower == "now" {
        return Ok(now_ms);
    }
    if let Some(time_ms) = parse_unix_time(text) {
        return Ok(time_ms);
    }
    // A zone can end in the same way, as America/Chicago does.
    if let Some(duration) = lower.strip_suffix("ago")
        && !lower.contains('/')
    {
        // The original case comes first, because `M` is a month and `m` a minute.
        let duration = humantime::parse_duration(text[..duration.len()].trim())
            .or_else(|_| humantime::parse_duration(duration.trim()))
            .map_err(|_| EXPECTED)?;
        return now_ms.checked_sub(millis(duration)).ok_or_else(|| EXPECTED.to_owned());
    }
    // `date -Ins` writes a comma before the fraction.
    let normalized = lower.replace(',', ".").replace('\u{2212}', "-");
    let mut fields = Fields::default();
    for word in normalized.split(|c: char| c.is_whitespace() || "[]()".contains(c)) {
        fields.add(word.trim_end_matches('.')).ok_or(EXPECTED)?;
    }
    let local = fields.local_time().ok_or(EXPECTED)?;
    let offset_seconds = zones::offset(zones, &fields.zones, local)?;
    let time_ms = local.and_utc().timestamp_millis() - 1000 * i64::from(offset_seconds);
    u64::try_from(time_ms).map_err(|_| EXPECTED.to_owned())
}

/// Parses a Unix time into milliseconds. Its number of digits selects the unit, from seconds to
/// nanoseconds. It may start with `@`, as for `date`.
pub(crate) fn parse_unix_time(text: &str) -> Option<u64> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}000");
    if !is_digits(&digits) || ![10, 13, 16, 19].contains(&whole.len()) {
        return None;
    }
    digits[..13].parse().ok()
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The parts of a calendar time, which may come in any order. None may contradict another.
#[derive(Default)]
struct Fields<'a> {
    date: Parsed,
    time_of_day: Option<&'a str>,
    meridiem: Option<&'a str>,
    zones: Vec<&'a str>,
}

impl<'a> Fields<'a> {
    /// Adds a word in lower case. Returns `None` if it is invalid.
    fn add(&mut self, word: &'a str) -> Option<()> {
        if word.starts_with(|c: char| c.is_ascii_digit()) {
            self.add_numeric(word)?;
        } else if let Ok(weekday) = word.parse::<Weekday>() {
            self.date.set_weekday(weekday).ok()?;
        } else if let Ok(month) = word.parse::<Month>() {
            self.date.set_month(month.number_from_month().into()).ok()?;
        } else if matches!(word, "am" | "pm") && self.meridiem.is_none() {
            self.meridiem = Some(word);
        } else if !matches!(word, "" | "t" | "at") {
            self.zones.push(word);
        }
        Some(())
    }

    fn add_numeric(&mut self, word: &'a str) -> Option<()> {
        let after_number = word.trim_start_matches(|c: char| c.is_ascii_digit());
        match (word.len() - after_number.len(), after_number.chars().next()) {
            (1 | 2, None) => self.date.set_day(word.parse().ok()?).ok(),
            (4, None) => self.date.set_year(word.parse().ok()?).ok(),
            // The order of the day and the month is certain only if the year comes first.
            (4, Some(separator @ ('-' | '/'))) => {
                let format = format!("%Y{separator}%m{separator}%d");
                let (date, rest) = NaiveDate::parse_and_remainder(word, &format).ok()?;
                self.date.set_year(date.year().into()).ok()?;
                self.date.set_month(date.month().into()).ok()?;
                self.date.set_day(date.day().into()).ok()?;
                self.add(rest.trim_start_matches(['t', '_']))
            }
            (1 | 2, Some(':')) if self.time_of_day.is_none() => {
                let rest =
                    word.trim_start_matches(|c: char| c.is_ascii_digit() || ":.".contains(c));
                self.time_of_day = word.strip_suffix(rest);
                self.add(rest)
            }
            _ => None,
        }
    }

    fn local_time(&self) -> Option<NaiveDateTime> {
        let text = [self.time_of_day?, self.meridiem.unwrap_or_default()].concat();
        let formats = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f%p", "%I:%M%p"];
        let time =
            formats.iter().find_map(|format| NaiveTime::parse_from_str(&text, format).ok())?;
        Some(self.date.to_naive_date().ok()?.and_time(time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::format_time;

    const NOON_MS: u64 = 1_798_632_000_000;

    /// A machine in Israel, whose clocks skip every time in March and repeat every time in October.
    struct TestZones;

    impl Zones for TestZones {
        fn local(&self, time: NaiveDateTime) -> Vec<i32> {
            match time.month() {
                3 => Vec::new(),
                10 => vec![7200, 10_800],
                _ => vec![7200],
            }
        }

        fn is_local_abbreviation(&self, name: &str) -> bool {
            matches!(name, "ist" | "idt")
        }

        fn named(&self, name: &str, _time: NaiveDateTime) -> Result<Vec<i32>, String> {
            match name {
                "europe/berlin" => Ok(vec![3600]),
                "america/chicago" => Ok(vec![-21_600]),
                _ => Err("unknown".to_owned()),
            }
        }
    }

    fn parse(text: &str) -> Result<u64, String> {
        parse_time_at(text, NOON_MS + 300_000, &TestZones)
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

    #[test]
    fn unix_times_zone_names_and_output_of_date_are_accepted() {
        for text in [
            "1798632000",
            "@1798632000.000999",
            "1798632000000",
            "1798632000000000000",
            "Wed Dec 30 12:00:00 UTC 2026",
            "Wed Dec 30 01:00:00 PM CET 2026",
            "Wed 30 Dec 2026 07:00:00 AM EST",
            "Wed 30 Dec 09:00:00 -03 2026",
            "Wed Dec 30 14:00:00 IST 2026",
            "Wed, 30 Dec 2026 12:00:00 GMT",
            "Wed 2026-12-30 04:00:00 PST",
            "December 30, 2026 at 2:00pm",
            "2026/12/30 15:00 UTC+3",
            "2026-12-30 20:00:00 +0800 CST",
            "2026-12-30 06:00 America/Chicago",
            "2026-12-30T13:00:00+01:00[Europe/Berlin]",
            "\u{feff}\"2026-12-30T12:00:00.000Z\"\r\n",
            "5 MINUTES AGO",
        ] {
            assert_eq!(parse(text), Ok(NOON_MS), "{text}");
        }
        assert_eq!(parse("1798632000.25"), Ok(NOON_MS + 250));
        assert_eq!(parse("2026-10-25 01:30 IDT"), Ok(parse("2026-10-25 01:30+03").unwrap()));
    }

    #[test]
    fn ambiguous_and_contradictory_times_are_rejected() {
        for text in [
            "14:05",
            "Dec 30 14:05:00",
            "01/02/2027 14:05",
            "27-01-02 14:05",
            "20261230",
            "2026-03-27 02:30",
            "2026-10-25 01:30",
            "2026-12-30 14:05 CST",
            "2026-12-30 14:05 IDT",
            "2026-12-30 14:05 PM",
            "2026-12-30 14:05 +25:00",
            "2026-12-30 14:05 Mars/Olympus",
            "2026-12-30 14:05+02:00 Europe/Berlin",
            "Thu Dec 30 12:00:00 UTC 2026",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
