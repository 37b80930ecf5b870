//! Changes to a span that encloses the running code but is owned elsewhere.

use std::fmt;

use super::{Value, recording};

/// Adds an event to the current span without logging it. `attributes` is called only for a recorded span.
pub fn add_event<const N: usize>(
    name: &'static str,
    attributes: impl FnOnce() -> [(&'static str, Value); N],
) {
    if let Some(recording) = recording() {
        recording.add_event(name, attributes());
    }
}

/// Renames the server span of the current request. `name` must come from a closed set.
pub fn rename_request(name: &str) {
    if let Some(recording) = recording() {
        recording.request().rename(name.to_owned());
    }
}

/// Fails the server span of the current request, for a protocol that reports errors with HTTP 200.
pub fn fail_request(error_type: &str, message: impl fmt::Display) {
    if let Some(recording) = recording() {
        recording.request().fail(error_type.into(), message.to_string());
    }
}
