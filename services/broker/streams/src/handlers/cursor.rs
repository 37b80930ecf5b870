//! Cursors for CDN request collapsing. A live reader puts the cursor in its next URL, so a cache
//! can serve many readers with one response but cannot serve that response indefinitely.

use messaging::ids::Millis;

/// The cursor epoch, 2024-10-09T00:00:00Z.
const SINCE_MS: Millis = 1_728_432_000_000;
/// Lifetime of one cursor value.
const INTERVAL_MS: Millis = 20_000;
/// Maximum random jitter, 1 hour, for a client that sends the current cursor or a later one.
const MAX_AHEAD: u64 = 3_600_000 / INTERVAL_MS;

/// Returns the cursor for a response.
pub(super) fn next(now: Millis, client: Option<u64>) -> u64 {
    let current = now.saturating_sub(SINCE_MS) / INTERVAL_MS;
    match client.filter(|client| current <= *client) {
        Some(client) => client.saturating_add(rand::random_range(1..=MAX_AHEAD)),
        None => current,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_grows_with_time_and_exceeds_client_cursor() {
        assert_eq!(next(SINCE_MS + 19_999, None), 0);
        assert_eq!(next(SINCE_MS + 20_000, None), 1);
        assert_eq!(next(SINCE_MS + 100_000, Some(3)), 5);
        for client in [5, 6, 1_000] {
            let cursor = next(SINCE_MS + 100_000, Some(client));
            assert!((client + 1..=client + MAX_AHEAD).contains(&cursor), "{cursor}");
        }
        assert_eq!(next(0, Some(u64::MAX)), u64::MAX);
    }
}
