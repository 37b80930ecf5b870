//! Fuzz test of the `Retry-After` parser.

use http::{HeaderMap, HeaderValue};
use sim::given_anything;

use super::{RETRY_AFTER_MAX, retry_after};

const FRAGMENTS: &[&str] = &[
    "0",
    "7",
    "99999999999",
    " ",
    "-",
    "+",
    ".5",
    "\n",
    "Sun, 06 Nov 1994 08:49:37 GMT",
    "Sunday, 06-Nov-94 08:49:37 GMT",
    "Sun Nov  6 08:49:37 1994",
    "GMT",
];

given_anything! {
    retry_after_is_number_or_date_and_is_bounded: check_retry_after, FRAGMENTS;
}

/// The first line of `text` is the `Retry-After` header, and the rest is the `Date` header.
fn check_retry_after(text: &str) {
    let (header, date) = text.split_once('\n').unwrap_or((text, ""));
    let mut headers = HeaderMap::new();
    for (name, value) in [("retry-after", header), ("date", date)] {
        let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) else { return };
        headers.insert(name, value);
    }
    let Some(wait) = retry_after(&headers) else { return };
    assert!(wait <= RETRY_AFTER_MAX, "{wait:?}");
    if date.is_empty() {
        assert!(header.trim().bytes().all(|byte| byte.is_ascii_digit()), "{header:?}: {wait:?}");
    }
}
