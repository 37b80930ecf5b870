//! The effect of a write on the size of the store, which decides whether a full disk accepts it.

use crate::command::Record;

/// The net effect of a write that changes each key at most once.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    added_bytes: usize,
    removed_bytes: usize,
    /// A put creates its key, or does not make it expire earlier.
    has_put_without_earlier_expiry: bool,
}

impl Growth {
    /// Adds the change of `key` from `old` to `new`. `None` is an absent key.
    pub fn add(&mut self, key: &[u8], old: Option<&Record>, new: Option<&Record>) {
        self.removed_bytes += old.map_or(0, |old| size(key, old));
        let Some(new) = new else { return };
        self.added_bytes += size(key, new);
        let expires_earlier = old.is_some_and(|old| expiry(new) < expiry(old));
        self.has_put_without_earlier_expiry |= !expires_earlier;
    }

    /// Returns whether the write leaves fewer bytes, or the same bytes with earlier expiries.
    ///
    /// Any other write of the same size does not qualify, because clients could repeat it without end,
    /// and each repetition takes space in the log.
    #[must_use]
    pub const fn is_shrinking(&self) -> bool {
        self.added_bytes < self.removed_bytes
            || (self.added_bytes == self.removed_bytes && !self.has_put_without_earlier_expiry)
    }
}

fn size(key: &[u8], record: &Record) -> usize {
    key.len() + record.value.len() + record.content_type.as_ref().map_or(0, String::len)
}

fn expiry(record: &Record) -> u64 {
    record.expires_at_ms.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Position;

    fn record(len: usize, expires_at_ms: Option<u64>) -> Option<Record> {
        let value = vec![0; len].into();
        Some(Record { version: Position::default(), expires_at_ms, content_type: None, value })
    }

    fn is_shrinking(changes: &[[Option<Record>; 2]]) -> bool {
        let mut growth = Growth::default();
        for [old, new] in changes {
            growth.add(b"key", old.as_ref(), new.as_ref());
        }
        growth.is_shrinking()
    }

    #[test]
    fn fewer_bytes_in_total_are_shrinking() {
        assert!(is_shrinking(&[]));
        assert!(is_shrinking(&[[None, None]]));
        assert!(is_shrinking(&[[record(0, None), None]]));
        assert!(is_shrinking(&[[record(2, Some(1)), record(1, None)]]));
        assert!(is_shrinking(&[[record(9, None), None], [None, record(8, None)]]));
        assert!(!is_shrinking(&[[record(9, None), record(8, None)], [None, record(0, None)]]));
        assert!(!is_shrinking(&[[record(1, None), record(2, Some(1))]]));
    }

    #[test]
    fn same_size_is_shrinking_only_with_earlier_expiry() {
        assert!(is_shrinking(&[[record(1, None), record(1, Some(9))]]));
        assert!(is_shrinking(&[[record(1, Some(9)), record(1, Some(8))]]));
        assert!(!is_shrinking(&[[record(1, Some(9)), record(1, Some(9))]]));
        assert!(!is_shrinking(&[[record(1, Some(9)), record(1, None)]]));
        assert!(!is_shrinking(&[[record(1, None), record(1, None)]]));
        assert!(!is_shrinking(&[[record(1, None), None], [None, record(1, Some(1))]]));
    }
}
