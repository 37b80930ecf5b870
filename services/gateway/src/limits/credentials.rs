//! Tells the users at one address apart before an authentication service has identified them.

use std::hash::{BuildHasher as _, Hash, Hasher, RandomState};
use std::net::IpAddr;
use std::sync::LazyLock;

use api::headers::{ATTEMPT, DEADLINE_MS, GRPC_TIMEOUT, TRACEPARENT, TRACESTATE};
use http::header::{AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION};
use http::request::Parts;
use http::{HeaderMap, HeaderName};

use crate::message::headers::is_identity;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A hash of a client's address and its credential headers, or of all headers if it has none of those.
///
/// Several users may have the same key, and a client can change its key at will. A limit by this key
/// therefore only divides a limit by address.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct SessionKey(u64);

impl SessionKey {
    pub(super) fn new(headers: &HeaderMap, client: Option<IpAddr>) -> Self {
        let mut hasher = HASHER.build_hasher();
        client.hash(&mut hasher);
        let has_credentials = headers.keys().any(is_credential);
        for (name, value) in headers {
            let is_relevant = if has_credentials {
                is_credential(name) || is_identity(name)
            } else {
                !varies_per_request(name)
            };
            if is_relevant {
                name.hash(&mut hasher);
                value.hash(&mut hasher);
            }
        }
        Self(hasher.finish())
    }
}

fn is_credential(name: &HeaderName) -> bool {
    matches!(*name, AUTHORIZATION | PROXY_AUTHORIZATION | COOKIE) || name == "x-api-key"
}

/// The parts of a request from which an authentication service may derive the client's identity.
pub(super) struct Credentials<'a> {
    pub client: Option<IpAddr>,
    pub head: &'a Parts,
}

impl Hash for Credentials<'_> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.client.hash(hasher);
        self.head.uri.authority().hash(hasher);
        self.head.uri.query().hash(hasher);
        for (name, value) in &self.head.headers {
            if !varies_per_request(name) {
                name.hash(hasher);
                value.hash(hasher);
            }
        }
    }
}

/// Returns true for a header that differs between the requests of one client, and is no credential.
fn varies_per_request(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        ATTEMPT
            | DEADLINE_MS
            | GRPC_TIMEOUT
            | TRACEPARENT
            | TRACESTATE
            | "content-length"
            | "idempotency-key"
            | "sec-websocket-key"
            | "x-request-id"
    )
}
