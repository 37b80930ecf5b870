//! Entity tags, and the rules for ranges that tower-http lacks (RFC 9110 §13 and §14).
//!
//! With dates alone, a client would keep its cached file after a rollback to an older one. The entity tags
//! of tower-http have another format, which would invalidate the tags that clients have cached.

use std::fs::Metadata;
use std::time::{Duration, UNIX_EPOCH};

use http::header::{
    IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

/// The modification time and the size of a file.
pub(super) struct FileVersion {
    /// The time since the Unix epoch.
    modified: Duration,
    len: u64,
}

impl FileVersion {
    pub(super) fn new(metadata: &Metadata) -> Self {
        let modified = metadata.modified().unwrap_or(UNIX_EPOCH);
        let modified = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { modified, len: metadata.len() }
    }

    pub(super) fn etag(&self) -> String {
        format!("\"{:x}-{:x}\"", self.modified.as_nanos(), self.len)
    }

    /// Returns the status for a request whose entity tags rule out a body. Otherwise, leaves only the
    /// dates and the range that tower-http should evaluate.
    pub(super) fn evaluate(&self, headers: &mut HeaderMap) -> Option<StatusCode> {
        let etag = self.etag();
        if headers.contains_key(IF_MATCH) {
            if !lists(headers, &IF_MATCH, &etag) {
                return Some(StatusCode::PRECONDITION_FAILED);
            }
            headers.remove(IF_MATCH);
            headers.remove(IF_UNMODIFIED_SINCE);
        }
        if headers.contains_key(IF_NONE_MATCH) {
            let weak = format!("W/{etag}");
            if lists(headers, &IF_NONE_MATCH, &etag) || lists(headers, &IF_NONE_MATCH, &weak) {
                return Some(StatusCode::NOT_MODIFIED);
            }
            headers.remove(IF_NONE_MATCH);
            headers.remove(IF_MODIFIED_SINCE);
        }
        if let Some(range) = headers.remove(RANGE)
            && headers.get(IF_RANGE).is_none_or(|validator| self.is_current(validator))
            && let Some(range) = self.supported_range(&range)
        {
            headers.insert(RANGE, range);
        }
        None
    }

    fn is_current(&self, validator: &HeaderValue) -> bool {
        let validator = validator.to_str().unwrap_or_default();
        let modified = UNIX_EPOCH + Duration::from_secs(self.modified.as_secs());
        validator == self.etag()
            || httpdate::parse_http_date(validator).is_ok_and(|date| date == modified)
    }

    /// Returns `None` if the whole file is the response. tower-http would return 416 for another unit,
    /// several ranges, or a suffix that is longer than the file.
    fn supported_range(&self, range: &HeaderValue) -> Option<HeaderValue> {
        let span = range.to_str().ok()?.strip_prefix("bytes=")?;
        if span.contains(',') || self.len == 0 {
            return None;
        }
        let suffix_len = span.strip_prefix('-').and_then(|len| len.parse::<u64>().ok());
        if suffix_len.is_some_and(|len| len > self.len) {
            return Some(HeaderValue::from_static("bytes=0-"));
        }
        Some(range.clone())
    }
}

/// Returns true if the header `name` has `etag` or `*`.
fn lists(headers: &HeaderMap, name: &HeaderName, etag: &str) -> bool {
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim).any(|tag| tag == "*" || tag == etag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::headers::text;

    fn version(seconds: u64, len: u64) -> FileVersion {
        FileVersion { modified: Duration::from_secs(seconds), len }
    }

    #[test]
    fn rollback_to_older_file_invalidates_cached_one() {
        let cached = version(2, 10);
        let mut headers = HeaderMap::new();
        headers.insert(IF_NONE_MATCH, text(&cached.etag()));
        headers.insert(IF_MODIFIED_SINCE, text("Thu, 01 Jan 1970 00:00:02 GMT"));
        assert_eq!(cached.evaluate(&mut headers), Some(StatusCode::NOT_MODIFIED));
        assert_eq!(version(1, 10).evaluate(&mut headers), None);
        assert!(!headers.contains_key(IF_MODIFIED_SINCE));
    }

    #[test]
    fn unsupported_range_selects_whole_file() {
        for (len, range, expected) in [
            (10, "bytes=-3", Some("bytes=-3")),
            (10, "bytes=-11", Some("bytes=0-")),
            (10, "bytes=0-1,4-5", None),
            (10, "lines=0-1", None),
            (0, "bytes=0-", None),
        ] {
            assert_eq!(
                version(1, len).supported_range(&text(range)),
                expected.map(text),
                "{range}"
            );
        }
    }
}
