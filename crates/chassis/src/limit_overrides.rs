//! Per-path overrides of the request timeout and the body size limit.
//!
//! The default limits do not suit a bidirectional stream, which has no length, or a request that
//! waits for a lock. On such paths the service enforces the limit itself.

use std::sync::{Arc, OnceLock};

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};

/// A timeout restarts each time this much of a request body has arrived. An upload that keeps flowing
/// is not cut off, but a client cannot hold a request open by sending single bytes.
pub const UPLOAD_STEP_BYTES: usize = 256;

/// The limit that the service enforces itself on a path, in place of the middleware.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitOverride {
    /// The request timeout. A deadline that the client sends still applies.
    Time,
    /// The body size limit. The service limits each message of the stream instead.
    Length,
}

/// The paths and route patterns that override a limit. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LimitOverrides(Arc<OnceLock<&'static [(&'static str, LimitOverride)]>>);

impl LimitOverrides {
    /// Sets the overrides. Call it before serving; only the first call has an effect.
    pub fn set(&self, overrides: &'static [(&'static str, LimitOverride)]) {
        let _ = self.0.set(overrides);
    }

    pub(crate) fn for_request(&self, path: &str, route: Option<&str>) -> Option<LimitOverride> {
        let mut overrides = self.0.get()?.iter();
        let found = overrides.find(|(listed, _)| *listed == path || Some(*listed) == route);
        found.map(|(_, limit)| *limit)
    }
}

/// Returns true for a gRPC request, whose body may be an unbounded stream.
#[must_use]
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let rest = content_type.strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_is_detected_by_content_type() {
        let is_grpc = |content_type| {
            is_grpc(&HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]))
        };
        assert!(is_grpc("application/grpc") && is_grpc("application/grpc+proto"));
        assert!(!is_grpc("application/grpc-web") && !is_grpc("application/json"));
    }
}
