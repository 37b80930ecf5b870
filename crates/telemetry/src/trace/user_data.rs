//! Keeps users' keys out of spans unless `telemetry.record_keys` allows them.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

/// Path segments after which the rest of a path is a key, or the name of a lock or an election.
const KEY_MARKERS: [&str; 5] =
    ["/v1/kv/", "/v1/increment/", "/v1/ttl/", "/v1/locks/", "/v1/elections/"];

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
    // `contains` is much faster than `find`, and few paths have a marker.
    let found = KEY_MARKERS.iter().filter(|marker| path.contains(**marker));
    let starts = found.filter_map(|marker| Some(path.find(marker)? + marker.len()));
    match starts.min() {
        Some(start) if start < path.len() && !records_keys() => {
            format!("{}REDACTED", &path[..start]).into()
        }
        _ => path.into(),
    }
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
            ("/v1/kv/", "/v1/kv/"),
            ("/v1/topics/orders/messages", "/v1/topics/orders/messages"),
        ] {
            assert_eq!(redact_path(path), expected);
        }
    }
}
