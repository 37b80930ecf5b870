//! `Retry-After`, given anything.

use http::{HeaderMap, HeaderValue};
use sim::given_anything;

use super::{RETRY_AFTER_MAX, retry_after};

const WAITS: &[&str] = &[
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
    a_wait_is_a_number_or_ends_at_a_date_and_is_bounded: wait, WAITS;
}

/// The field, and on the second line the date of the answer.
fn wait(text: &str) {
    let (asked, date) = text.split_once('\n').unwrap_or((text, ""));
    let mut headers = HeaderMap::new();
    for (name, value) in [("retry-after", asked), ("date", date)] {
        let Ok(value) = HeaderValue::from_str(value) else { return };
        headers.insert(name, value);
    }
    let Some(wait) = retry_after(&headers) else { return };
    assert!(wait <= RETRY_AFTER_MAX, "{wait:?}");
    if date.is_empty() {
        assert!(asked.trim().bytes().all(|byte| byte.is_ascii_digit()), "{asked:?}: {wait:?}");
    }
}
