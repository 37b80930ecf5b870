//! Header lookup by linear scan, for headers that are read on every request.

use http::{HeaderMap, HeaderValue};

/// Returns the first value of the header `name`, which must be in lower case.
///
/// A request has few headers, so a scan is cheaper than [`HeaderMap::get`], which parses, validates
/// and hashes a string key.
#[inline]
#[must_use]
pub fn find_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.get(headers.keys().find(|candidate| candidate.as_str() == name)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_returns_first_value_like_header_map() {
        let mut headers = HeaderMap::new();
        for (name, value) in [("host", "a"), ("x-key", "1"), ("x-key", "2"), ("x-keys", "3")] {
            headers.append(name, HeaderValue::from_static(value));
        }
        for name in ["host", "x-key", "x-keys", "x", "accept"] {
            assert_eq!(find_header(&headers, name), headers.get(name));
        }
    }
}
