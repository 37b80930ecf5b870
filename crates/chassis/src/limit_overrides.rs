//! Bounds that a service keeps itself, on paths where those of the chassis would be wrong: a body
//! that is a conversation has no length, and whoever waits in line waits for others.

use std::sync::{Arc, OnceLock};

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};

/// A timeout restarts each time this much of a request body has arrived. An upload that keeps flowing
/// is not cut off, but a client cannot hold a request open by sending single bytes.
pub const UPLOAD_STEP_BYTES: usize = 256;

/// What of a path the service bounds itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Own {
    /// How long an answer takes. A deadline of the caller's own counts all the same.
    Time,
    /// How long the body is, piece by piece.
    Length,
}

/// Paths with their own bounds. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Bounds(Arc<OnceLock<&'static [(&'static str, Own)]>>);

impl Bounds {
    /// From now on the service keeps these itself. It counts once per process: a service says it
    /// before it serves.
    pub fn set(&self, own: &'static [(&'static str, Own)]) {
        let _ = self.0.set(own);
    }

    /// What the service bounds itself at `path`.
    pub(crate) fn at(&self, path: &str) -> Option<Own> {
        self.0.get()?.iter().find(|(own, _)| *own == path).map(|(_, own)| *own)
    }
}

/// Whether this is a call of gRPC, whose body is a conversation.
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
    fn calls_of_grpc_are_known_by_their_content_type() {
        let is_grpc = |content_type| {
            is_grpc(&HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]))
        };
        assert!(is_grpc("application/grpc") && is_grpc("application/grpc+proto"));
        assert!(!is_grpc("application/grpc-web") && !is_grpc("application/json"));
    }
}
