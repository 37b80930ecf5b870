//! Response headers and read metrics shared by the key-value handlers.

use api::headers;
use api::problem::Code;
use api::replica::Consistency;
use axum::response::Response;
use bytes::Bytes;
use chassis::problem::Problem;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::config::Role;
use crate::handlers::Result;
use crate::handlers::forward::is_replica;
use crate::handlers::input::{self, Key};
use crate::replica::ReplicaHandle;
use crate::replica::read::{Freshness, ReadResult};
use crate::replica::status::role;

/// Headers to reserve in a response, including those that middleware adds, to avoid a rehash.
const HEADERS: usize = 12;

pub(super) const SESSION: HeaderName = HeaderName::from_static(headers::SESSION);
pub(super) const ACKED_BY: HeaderName = HeaderName::from_static(headers::ACKED_BY);
pub(super) const SERVED_BY: HeaderName = HeaderName::from_static(headers::SERVED_BY);
pub(super) const ROLE: HeaderName = HeaderName::from_static(headers::ROLE);
pub(super) const SLOTS: HeaderName = HeaderName::from_static(headers::SLOTS);
pub(super) const COMMITTED: HeaderName = HeaderName::from_static(headers::COMMITTED);
pub(super) const LAG_MS: HeaderName = HeaderName::from_static(headers::LAG_MS);

/// Creates a response with capacity for all its headers.
pub(super) fn new_response(body: impl Into<axum::body::Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().reserve(HEADERS);
    response
}

/// Encodes a wire type as JSON.
pub(super) fn json_body(value: &impl serde::Serialize) -> Bytes {
    serde_json::to_vec(value).expect("a wire type is always serializable").into()
}

/// Formats a version as an entity tag.
pub(super) fn quoted(version: &str) -> Bytes {
    (String::with_capacity(version.len() + 2) + "\"" + version + "\"").into()
}

/// Sets a header without copying its value. A value that is not valid in a header is omitted.
pub(super) fn set(headers: &mut HeaderMap, name: HeaderName, value: impl Into<Bytes>) {
    if let Ok(value) = HeaderValue::from_maybe_shared(value.into()) {
        headers.insert(name, value);
    }
}

pub(super) fn set_served_by(headers: &mut HeaderMap, replica: &ReplicaHandle) {
    if let Some(node) = &replica.shared.node_header {
        headers.insert(SERVED_BY, node.clone());
    }
}

/// Adds the headers that identify the serving node and the freshness of a read.
pub(super) fn set_read_headers<T>(
    replica: &ReplicaHandle,
    found: &ReadResult<T>,
    session_token: String,
    headers: &mut HeaderMap,
) {
    set(headers, SESSION, session_token);
    set_served_by(headers, replica);
    headers.insert(ROLE, HeaderValue::from_static(role(found.role).as_str()));
    if !found.committed {
        headers.insert(COMMITTED, HeaderValue::from_static("false"));
    }
    if let Some(lag_ms) = found.lag_ms {
        headers.insert(LAG_MS, lag_ms.into());
    }
}

/// Returns the problem of a key that does not exist on a node with `role`.
pub(super) fn key_not_found(key: &Key, role: Role, freshness: Freshness) -> Problem {
    let name = input::encode(&key.0);
    let detail = match role {
        Role::Replica if !freshness.is_strong() => {
            format!("key `{name}` does not exist on this replica, which may lag")
        }
        Role::Primary | Role::Replica => format!("key `{name}` does not exist"),
    };
    Problem::new(Code::KeyNotFound, detail)
}

pub(super) fn count_read<T>(
    replica: &ReplicaHandle,
    freshness: Freshness,
    read: Result<T>,
) -> Result<T> {
    // The primary gets this read, and counts it.
    if read.is_err() && freshness.is_strong() && is_replica(replica) {
        return read;
    }
    let consistency = match freshness {
        Freshness::Eventual => Consistency::Eventual,
        Freshness::Bounded { .. } => Consistency::Bounded,
        Freshness::Session(_) => Consistency::Session,
        Freshness::Strong { .. } => Consistency::Strong,
    };
    let error = read.as_ref().err().map(|problem| problem.code().as_str());
    replica.shared.metrics.reads.count(consistency, error);
    read
}
