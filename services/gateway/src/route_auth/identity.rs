//! The headers that carry the identity of an authenticated client to the upstream.

use chassis::rate_limit::RateLimiter;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use telemetry::trace;

use crate::message::headers::text;

const METHOD: HeaderName = HeaderName::from_static("x-quartet-auth-method");
pub(super) const SUBJECT: HeaderName = HeaderName::from_static("x-quartet-auth-subject");
pub(super) const ISSUER: HeaderName = HeaderName::from_static("x-quartet-auth-issuer");

/// The identity of a client, as request headers.
#[derive(Debug, Default)]
pub(crate) struct Identity {
    /// Headers that only an authentication service may set, whether it did or not.
    reserved: Vec<HeaderName>,
    headers: HeaderMap,
    /// The claims header may be too large for the upstream, which then receives the request without it.
    pub(super) has_optional_claims: bool,
    /// The rate limit of the client's token or JWT subject. `None` if no client has a limit.
    pub(crate) rate_limiter: Option<Box<RateLimiter>>,
}

impl Identity {
    /// Creates the identity of a client that authenticates with `method`, and records that in the span.
    pub(super) fn new(method: &'static str) -> Self {
        trace::annotate_request("quartet.auth.method", method);
        let headers = HeaderMap::from_iter([(METHOD, HeaderValue::from_static(method))]);
        Self { headers, ..Self::default() }
    }

    pub(super) fn set(&mut self, name: HeaderName, value: HeaderValue) {
        self.headers.insert(name, value);
    }

    /// Sets a header to arbitrary text, which is percent-encoded.
    pub(super) fn set_text(&mut self, name: HeaderName, value: &str) {
        const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b' ');
        self.set(name, text(&utf8_percent_encode(value, ESCAPED).to_string()));
    }

    /// Takes the headers in `names` from the response of an authentication service, and from nowhere else.
    pub(super) fn copy_from(&mut self, response: &HeaderMap, names: &[HeaderName]) {
        for name in names {
            for value in response.get_all(name) {
                self.headers.append(name, value.clone());
            }
        }
        self.reserved = names.to_vec();
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        for name in &self.reserved {
            headers.remove(name);
        }
        headers.extend(self.headers.clone());
    }
}
