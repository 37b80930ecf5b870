//! Keeps users' keys out of spans unless `telemetry.record_keys` allows them.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

/// Path segments after which the rest of a path is a key, or the name of a lock or an election.
const KEY_MARKERS: [&str; 6] =
    ["/v1/kv/", "/v1/elements/", "/v1/increment/", "/v1/ttl/", "/v1/locks/", "/v1/elections/"];

static RECORDS_KEYS: AtomicBool = AtomicBool::new(false);

/// Sets whether the spans of this process may contain users' keys. The default is `false`.
pub fn record_keys(allowed: bool) {
    RECORDS_KEYS.store(allowed, Ordering::Relaxed);
}

/// Returns true if spans may contain users' keys. They never contain values or message bodies.
#[must_use]
pub fn records_keys() -> bool {
    RECORDS_KEYS.load(Ordering::Relaxed)
}

/// A request path as a span may show it, with `REDACTED` in place of a key.
///
/// It searches the path instead of using the matched route, so that it also covers requests that match
/// no route and requests under any gateway prefix.
#[must_use]
pub fn redact_path(path: &str) -> Cow<'_, str> {
    match key_start(path.as_bytes()) {
        Some(start) if start < path.len() && !records_keys() => {
            format!("{}REDACTED", &path[..start]).into()
        }
        _ => path.into(),
    }
}

/// The position after the first marker. One scan costs less than a substring search for each marker.
fn key_start(path: &[u8]) -> Option<usize> {
    for (index, byte) in path.iter().enumerate() {
        if *byte != b'/' || !path[index..].starts_with(b"/v1/") {
            continue;
        }
        let rest = &path[index..];
        if let Some(marker) = KEY_MARKERS.iter().find(|marker| rest.starts_with(marker.as_bytes()))
        {
            return Some(index + marker.len());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_redacted_under_any_prefix() {
        for (path, expected) in [
            ("/v1/kv/users/alice", "/v1/kv/REDACTED"),
            ("/replica/v1/kv/a", "/replica/v1/kv/REDACTED"),
            ("/v1/locks/alice/v1/kv/b", "/v1/locks/REDACTED"),
            ("/v1/elements/jobs", "/v1/elements/REDACTED"),
            ("/v1/kv/", "/v1/kv/"),
            ("/v1/topics/orders/messages", "/v1/topics/orders/messages"),
        ] {
            assert_eq!(redact_path(path), expected);
        }
    }
}
