//! The one pass of the middleware over the headers of a request.
//!
//! Few requests have a header that a step of the middleware acts on. The scan tells each step whether
//! it has anything to read.

use http::HeaderMap;
use http::header::{AUTHORIZATION, COOKIE, Entry, PROXY_AUTHORIZATION, SET_COOKIE};

use super::content_coding;
use crate::deadline::Deadline;
use crate::{browser, forwarded, grpc, options};

/// The kinds of headers that a request has.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HeaderScan {
    pub(super) browser: browser::Signs,
    pub(super) has_deadline: bool,
    pub(super) has_prefix: bool,
    pub(super) has_option: bool,
    pub(super) has_coding: bool,
    pub(super) is_public: bool,
}

impl HeaderScan {
    /// Scans the headers of a request, and marks its credentials as sensitive. `Debug` hides a
    /// sensitive value, and HTTP/2 never indexes it.
    pub(super) fn of(headers: &mut HeaderMap) -> Self {
        let mut scan = Self::default();
        for (name, value) in headers {
            if matches!(*name, AUTHORIZATION | PROXY_AUTHORIZATION | COOKIE) || name == grpc::TOKEN
            {
                value.set_sensitive(true);
            }
            let name = name.as_str();
            scan.browser.add(name, value);
            scan.has_deadline |= Deadline::is_header(name);
            scan.has_prefix |= name == forwarded::PREFIX;
            scan.has_option |= options::is_header(name);
            scan.has_coding |= content_coding::is_header(name);
            scan.is_public |= name == api::headers::PUBLIC;
        }
        scan
    }
}

/// Marks the cookies of a response as sensitive.
pub(super) fn hide_cookies(headers: &mut HeaderMap) {
    // `entry` alone would allocate for a response without headers, and grow a full map.
    if headers.contains_key(SET_COOKIE)
        && let Entry::Occupied(mut cookies) = headers.entry(SET_COOKIE)
    {
        cookies.iter_mut().for_each(|cookie| cookie.set_sensitive(true));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        lines.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn credentials_are_hidden_from_debug_output() {
        let mut request = headers(&[
            ("authorization", "Bearer hunter2"),
            ("proxy-authorization", "Basic hunter2"),
            ("cookie", "a=hunter2"),
            ("cookie", "b=hunter2"),
            ("token", "hunter2"),
            ("accept", "text/plain"),
        ]);
        let mut response = headers(&[("set-cookie", "a=hunter2"), ("set-cookie", "b=hunter2")]);
        HeaderScan::of(&mut request);
        hide_cookies(&mut response);
        let text = format!("{request:?} {response:?}");
        assert!(text.contains("text/plain") && !text.contains("hunter2"), "{text}");
        assert_eq!(response[SET_COOKIE], "a=hunter2");
    }
}
