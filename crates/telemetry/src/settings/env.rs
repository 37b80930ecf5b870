//! Typed access to `OTEL_*` variables, following the OpenTelemetry SDK configuration specification.
//!
//! An empty variable counts as unset, names of options are case-insensitive, and an invalid value
//! produces a warning and is then ignored.

use std::fmt;
use std::time::Duration;

use super::Lookup;

/// The timeout that stands for "no limit": the specification suggests the largest 32-bit integer.
const UNLIMITED: Duration = Duration::from_millis(i32::MAX as u64);

/// Reads variables and collects warnings, which are logged once logging has started.
pub(super) struct Env<'a> {
    lookup: Lookup<'a>,
    pub(super) warnings: Vec<String>,
}

impl<'a> Env<'a> {
    pub(super) fn new(lookup: Lookup<'a>) -> Self {
        Self { lookup, warnings: Vec::new() }
    }

    pub(super) fn warn(&mut self, name: &str, message: impl fmt::Display) {
        self.warnings.push(format!("{name}: {message}"));
    }

    pub(super) fn text(&self, name: &str) -> Option<String> {
        (self.lookup)(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Parses the lower-case value. The warning quotes the value, so it must not be a secret.
    pub(super) fn parse<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.text(name)?;
        let value = parse(&text.to_ascii_lowercase());
        if value.is_none() {
            self.warn(name, format_args!("ignoring `{text}`; expected {expected}"));
        }
        value
    }

    /// One of the named options.
    pub(super) fn choice<T: Copy>(&mut self, name: &str, options: &[(&str, T)]) -> Option<T> {
        self.parse(name, &one_of(options), |text| find(options, text))
    }

    /// The known options in a comma-separated list. `None` if the list has none.
    pub(super) fn choices<T: Copy>(&mut self, name: &str, options: &[(&str, T)]) -> Option<Vec<T>> {
        let list = self.text(name)?;
        let mut chosen = Vec::new();
        for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            match find(options, item) {
                Some(option) => chosen.push(option),
                None => {
                    let expected = one_of(options);
                    self.warn(name, format_args!("ignoring `{item}`; expected {expected}"));
                }
            }
        }
        (!chosen.is_empty()).then_some(chosen)
    }

    pub(super) fn boolean(&mut self, name: &str) -> Option<bool> {
        self.choice(name, &[("true", true), ("false", false)])
    }

    pub(super) fn count(&mut self, name: &str) -> Option<u32> {
        self.parse(name, "an integer from 0 to 4294967295", |text| text.parse().ok())
    }

    pub(super) fn positive(&mut self, name: &str) -> Option<usize> {
        self.parse(name, "a positive integer", |text| text.parse().ok().filter(|count| *count > 0))
    }

    pub(super) fn duration(&mut self, name: &str) -> Option<Duration> {
        let millis = self.parse(name, "a number of milliseconds", |text| text.parse().ok())?;
        Some(Duration::from_millis(millis).min(UNLIMITED))
    }

    /// A duration for which 0 means no limit.
    pub(super) fn timeout(&mut self, name: &str) -> Option<Duration> {
        self.duration(name).map(|timeout| if timeout.is_zero() { UNLIMITED } else { timeout })
    }

    /// Reads `OTEL_EXPORTER_OTLP_TRACES_<option>`, and `OTEL_EXPORTER_OTLP_<option>` if that has no
    /// valid value.
    pub(super) fn otlp<T>(
        &mut self,
        option: &str,
        read: impl Fn(&mut Self, &str) -> Option<T>,
    ) -> Option<T> {
        read(self, &format!("OTEL_EXPORTER_OTLP_TRACES_{option}"))
            .or_else(|| read(self, &format!("OTEL_EXPORTER_OTLP_{option}")))
    }
}

fn find<T: Copy>(options: &[(&str, T)], text: &str) -> Option<T> {
    options.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, option)| *option)
}

fn one_of<T>(options: &[(&str, T)]) -> String {
    let names: Vec<_> = options.iter().map(|(name, _)| *name).collect();
    format!("one of {}", names.join(", "))
}
