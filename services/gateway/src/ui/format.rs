//! Formatting of numbers, durations and payloads for display.

use std::cmp::Ordering;

use api::broker::Retry;
use maud::{Html, html};
use serde_json::value::RawValue;

/// Number of characters that a collapsed payload shows.
const COLLAPSED_CHARS: usize = 120;
/// Number of characters that an expanded payload shows.
const EXPANDED_CHARS: usize = 20_000;

/// `1 234 567`.
pub(super) fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut grouped = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            // A narrow no-break space.
            grouped.push('\u{202f}');
        }
        grouped.push(digit);
    }
    grouped
}

/// `950`, `12k`, `3.4M`.
pub(super) fn short(number: f64) -> String {
    let (scaled, unit) = match number {
        _ if number < 1e3 => (number, ""),
        _ if number < 1e6 => (number / 1e3, "k"),
        _ if number < 1e9 => (number / 1e6, "M"),
        _ => (number / 1e9, "G"),
    };
    let decimals = usize::from(scaled < 10.0 && scaled.fract() != 0.0);
    format!("{scaled:.decimals$}{unit}")
}

/// `3.4 MiB`.
pub(super) fn bytes(number: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let at = (0..units.len() - 1).find(|at| number >> (10 * at) < 1024).unwrap_or(units.len() - 1);
    let scaled = number as f64 / (1_u64 << (10 * at)) as f64;
    let decimals = usize::from(at > 0 && scaled < 10.0);
    format!("{scaled:.decimals$} {}", units[at])
}

/// `1.0 KiB (1 024 bytes)`.
pub(super) fn exact_bytes(number: u64) -> String {
    format!("{} ({} bytes)", bytes(number), count(number))
}

/// `850 ms`, `12 s`, `3 min`, `2 h`, `5 d`.
pub(super) fn seconds(seconds: f64) -> String {
    match seconds {
        _ if seconds < 1.0 => format!("{:.0} ms", seconds * 1e3),
        _ if seconds < 120.0 => format!("{seconds:.0} s"),
        _ if seconds < 7_200.0 => format!("{:.0} min", seconds / 60.0),
        _ if seconds < 172_800.0 => format!("{:.0} h", seconds / 3_600.0),
        _ => format!("{:.0} d", seconds / 86_400.0),
    }
}

/// Formats a value, or a dash if it is unknown.
pub(super) fn maybe<T>(value: Option<T>, text: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| "–".to_owned(), text)
}

/// `12/s`.
pub(super) fn rate(rate: Option<f64>) -> String {
    maybe(rate, |rate| format!("{}/s", short((rate * 10.0).round() / 10.0)))
}

/// `99.950 %`. Rounds down, so that only a service without downtime shows 100%.
pub(super) fn percent(share: f64) -> String {
    format!("{:.3} %", (share * 1e5 + 1e-6).floor() / 1e3)
}

/// Compares names with runs of digits as numbers, so that `broker-2` precedes `broker-10`.
pub(super) fn natural_order(a: &str, b: &str) -> Ordering {
    fn runs(name: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
        name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit()).map(|run| {
            if !run[0].is_ascii_digit() {
                return (run[0], 0, run);
            }
            let digits = &run[run.iter().take_while(|digit| **digit == b'0').count()..];
            (b'0', digits.len(), digits)
        })
    }
    runs(a).cmp(runs(b)).then_with(|| a.cmp(b))
}

/// `3 fields`, `1 field`.
pub(super) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// `90 s` as `1 min 30 s`, without rounding.
pub(super) fn exact_seconds(seconds: u64) -> String {
    duration_parts(seconds).join(" ")
}

/// A remaining TTL in its two largest units, or `none`.
pub(super) fn ttl(seconds: Option<u64>) -> String {
    let Some(seconds) = seconds else { return "none".to_owned() };
    let mut parts = duration_parts(seconds);
    parts.truncate(2);
    parts.join(" ")
}

fn duration_parts(mut seconds: u64) -> Vec<String> {
    let mut parts = Vec::new();
    for (unit, length) in [("d", 86_400), ("h", 3_600), ("min", 60)] {
        if seconds >= length {
            parts.push(format!("{} {unit}", seconds / length));
            seconds %= length;
        }
    }
    if seconds > 0 || parts.is_empty() {
        parts.push(format!("{seconds} s"));
    }
    parts
}

/// The age of a connection. Fractions of a second would only flicker.
pub(super) fn age(age_seconds: f64) -> String {
    if age_seconds < 1.0 { "0 s".to_owned() } else { seconds(age_seconds) }
}

/// A setting whose absence means that there is no limit.
pub(super) fn limit(limit: Option<String>) -> String {
    limit.unwrap_or_else(|| "unlimited".to_owned())
}

pub(super) fn yes_or_no(is_set: bool) -> String {
    if is_set { "yes" } else { "no" }.to_owned()
}

pub(super) fn backoff(Retry { initial_ms, max_ms, delays_ms }: &Retry) -> String {
    match (&delays_ms[..], initial_ms) {
        ([], 0) => "none".to_owned(),
        ([], _) => format!("{initial_ms} ms, doubling up to {max_ms} ms"),
        _ => delays_ms.iter().map(|ms| format!("{ms} ms")).collect::<Vec<_>>().join(", "),
    }
}

/// Renders the number of replicas that exist. A cluster with too few brokers has fewer than `wanted`.
pub(super) fn replicas(actual: &str, wanted: u32) -> Html {
    let target = format!("The target is {wanted}, with at most one replica on each broker");
    let title = (wanted.to_string() != actual).then_some(target);
    html! { span title=[title] { (actual) } }
}

/// Renders up to `max` items, separated by commas, and the number of the others.
pub(super) fn first_few<'a, T>(items: &'a [T], max: usize, render: impl Fn(&'a T) -> Html) -> Html {
    html! {
        @if items.is_empty() { "–" }
        @for (index, item) in items.iter().take(max).enumerate() { @if index > 0 { ", " } (render(item)) }
        @if items.len() > max { " " span.quiet { "and " (items.len() - max) " more" } }
    }
}

/// The color of a [`badge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Good,
    Warning,
    Bad,
    Neutral,
}

impl Tone {
    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Good => "tone-good",
            Self::Warning => "tone-warning",
            Self::Bad => "tone-bad",
            Self::Neutral => "tone-neutral",
        }
    }
}

/// A status label.
pub(super) fn badge(tone: Tone, text: &str) -> Html {
    html! { span.badge.(tone.class()) { (text) } }
}

/// Renders a term and its value for a `dl` element.
pub(super) fn fact(name: &str, value: &Html) -> Html {
    html! { div { dt { (name) } dd { (value) } } }
}

/// Renders a message payload with [`expandable`].
pub(super) fn payload(key: &str, data: Option<&RawValue>, data_base64: Option<&str>) -> Html {
    let text = match (data, data_base64) {
        (Some(data), _) => {
            serde_json::from_str(data.get()).unwrap_or_else(|_| data.get().to_owned())
        }
        (None, Some(bytes)) => format!("base64: {bytes}"),
        (None, None) => String::new(),
    };
    expandable(key, &text)
}

/// Returns true if [`expandable`] collapses the text.
pub(super) fn is_long(text: &str) -> bool {
    text.chars().nth(COLLAPSED_CHARS).is_some()
}

/// Renders a text, collapsed to its start if it is long. `key` must be unique on the page.
pub(super) fn expandable(key: &str, text: &str) -> Html {
    if !is_long(text) {
        return html! { code.data { (text) } };
    }
    let start: String = text.chars().take(COLLAPSED_CHARS).collect();
    html! {
        details id={ "more-" (key) } {
            summary { code.data { (start) "…" } }
            (block(text))
        }
    }
}

/// Renders a text with its line breaks. A very long one is cut.
pub(super) fn block(text: &str) -> Html {
    let shown: String = text.chars().take(EXPANDED_CHARS).collect();
    html! { pre { (shown) @if shown.len() < text.len() { "…" } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_use_human_readable_units() {
        assert_eq!(count(1_234_567).replace('\u{202f}', " "), "1 234 567");
        assert_eq!((count(7).as_str(), count(999).as_str()), ("7", "999"));
        assert_eq!([short(950.0), short(12_000.0), short(3_400_000.0)], ["950", "12k", "3.4M"]);
        assert_eq!([bytes(0), bytes(1_023), bytes(3_565_158)], ["0 B", "1023 B", "3.4 MiB"]);
        assert_eq!([seconds(0.85), seconds(12.0), seconds(200.0)], ["850 ms", "12 s", "3 min"]);
        assert_eq!(rate(None), "–");
    }

    #[test]
    fn names_sort_by_numeric_value() {
        let mut names = ["b-10", "b-2", "b", "a10x", "b-02", "a9z"];
        names.sort_by(|a, b| natural_order(a, b));
        assert_eq!(names, ["a9z", "a10x", "b", "b-02", "b-2", "b-10"]);
    }

    #[test]
    fn availability_with_downtime_is_below_100_percent() {
        assert_eq!([1.0, 0.999_999_9, 0.95].map(percent), ["100.000 %", "99.999 %", "95.000 %"]);
    }

    #[test]
    fn setting_is_exact_and_ttl_has_two_units() {
        assert_eq!([exact_seconds(604_800), exact_seconds(3_661)], ["7 d", "1 h 1 min 1 s"]);
        assert_eq!([ttl(Some(3_661)), ttl(Some(0)), ttl(None)], ["1 h 1 min", "0 s", "none"]);
    }

    #[test]
    fn long_payload_is_expandable_and_escaped() {
        let text = serde_json::to_string(&"<script>".repeat(100)).unwrap();
        let data = RawValue::from_string(text).unwrap();
        let shown = payload("7", Some(&data), None).into_string();
        assert!(
            shown.contains("<details id=\"more-7\">") && !shown.contains("<script>"),
            "{shown}"
        );
    }
}
