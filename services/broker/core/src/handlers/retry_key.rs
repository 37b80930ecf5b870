//! Extracts the `Idempotency-Key` of the operations that [`crate::idempotency`] deduplicates.

use std::convert::Infallible;

use api::headers::IDEMPOTENCY_KEY;
use axum::extract::FromRequestParts;
use chassis::Caller;
use http::request::Parts;
use http::{Extensions, HeaderMap};
use serde::Serialize;

use crate::idempotency::{KeyedRequest, ScopedKey, to_json};

/// The request's `Idempotency-Key`, if it has one, scoped to the caller and the path.
#[derive(Clone, Copy, Debug)]
pub struct RetryKey(pub Option<ScopedKey>);

impl RetryKey {
    /// Scopes the key to the caller and to `operation`.
    pub fn of(headers: &HeaderMap, extensions: &Extensions, operation: &str) -> Self {
        let Some(key) = headers.get(IDEMPOTENCY_KEY).filter(|key| !key.is_empty()) else {
            return Self(None);
        };
        let caller = Caller::of(extensions);
        let principal = caller.principal().map(|principal| principal.scope(&[]));
        let principal = principal.unwrap_or_default();
        Self(Some(ScopedKey::new(&[principal.as_bytes(), operation.as_bytes(), key.as_bytes()])))
    }

    /// Combines the key with the parsed body, which a retry must repeat.
    pub fn with_body(self, body: &impl Serialize) -> Option<KeyedRequest> {
        self.0.map(|key| key.with_content(&[&to_json(body)]))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for RetryKey {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::of(&parts.headers, &parts.extensions, parts.uri.path()))
    }
}
