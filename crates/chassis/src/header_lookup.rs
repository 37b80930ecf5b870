//! Header fields by name, for those that are asked for with every request.

use http::{HeaderMap, HeaderValue};

/// The first value of a field. `name` is in lower case.
///
/// Requests have a handful of fields, and to look at each costs less than what [`HeaderMap::get`] does with
/// text: take it apart, check it and hash it.
#[must_use]
pub fn field<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.iter().find(|(known, _)| known.as_str() == name).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_value_counts_as_it_does_in_the_map() {
        let mut headers = HeaderMap::new();
        for (name, value) in [("host", "a"), ("x-key", "1"), ("x-key", "2"), ("x-keys", "3")] {
            headers.append(name, HeaderValue::from_static(value));
        }
        for name in ["host", "x-key", "x-keys", "x", "accept"] {
            assert_eq!(field(&headers, name), headers.get(name));
        }
    }
}
