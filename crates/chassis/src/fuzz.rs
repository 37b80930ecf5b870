//! Fuzz test of the deadline header parser.

use http::{HeaderMap, HeaderValue};
use sim::given_anything;

use crate::clock::Clock;
use crate::deadline::Deadline;

const TIMES: &[&str] = &[
    "0",
    "7",
    "1500",
    "99999999999999999999",
    "ms",
    "s",
    " ",
    ".",
    "e9",
    "-",
    "H",
    "n",
    "inf",
    "NaN",
];

given_anything! {
    parsed_deadline_is_never_in_past: deadline, TIMES;
}

fn deadline(text: &str) {
    let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) else { return };
    let now = Clock::manual(0).now();
    for name in
        [api::headers::DEADLINE_MS, api::headers::REQUEST_TIMEOUT, api::headers::GRPC_TIMEOUT]
    {
        let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.clone())]);
        if let Ok(Some(Deadline(at))) = Deadline::from_headers(&headers, now) {
            assert!(now <= at);
        }
    }
}
