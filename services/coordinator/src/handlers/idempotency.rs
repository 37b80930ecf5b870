//! The `Idempotency-Key` header: a retried request gets the response to the original one.
//!
//! It applies to every request that would have a different effect the second time. Keepalives and
//! heartbeats are meant to be sent repeatedly and ignore it.
//!
//! With authentication, a key is scoped to the client's token name or user.

use api::coordinator::MAX_IDEMPOTENCY_KEY_BYTES;
use axum::extract::{FromRequest, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, header};
use bytes::Bytes;
use chassis::auth::Principal;
use chassis::extract::Body;
use chassis::problem::Problem;
use erased::boxed;
use xxhash_rust::xxh3::Xxh3;

use super::App;
use super::caller::actor;
use super::params::invalid;
use crate::store;

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static(api::headers::IDEMPOTENCY_KEY);

/// The `Idempotency-Key` header as an OpenAPI parameter. [`Idempotent`] reads it.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "used only for the OpenAPI document")]
pub(super) struct IdempotencyKey {
    /// Makes the request safe to retry: for 5 minutes, a retry with the same key returns the first
    /// result instead of being applied again. 1 to 255 bytes. Keys are scoped to the caller.
    /// While the memory for keys is full, a request with a new key fails with 429.
    #[param(rename = "Idempotency-Key", nullable = false)]
    key: Option<String>,
}

/// Extracts the body of a request, with its idempotency key and fingerprint if it has a key.
pub(super) struct Idempotent<T>(pub(super) Option<store::Request>, pub(super) T);

impl<T: FromRequest<App, Rejection = Problem>> FromRequest<App> for Idempotent<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &App) -> Result<Self, Problem> {
        let (keyed, request) = match key(request.headers())? {
            Some(key) => with_fingerprint(request, app, key).await?,
            None => (None, request),
        };
        Ok(Self(keyed, T::from_request(request, app).await?))
    }
}

/// Reads the body of a request that has a key, and returns the request with its body in memory.
#[boxed]
async fn with_fingerprint(
    request: Request,
    app: &App,
    key: Bytes,
) -> Result<(Option<store::Request>, Request), Problem> {
    let (parts, body) = request.into_parts();
    let key = scoped(app, &parts, key).await?;
    let Body(body) = Body::from_request(Request::from_parts(parts.clone(), body), app).await?;
    let fingerprint = fingerprint(&parts, &body);
    Ok((Some(store::Request { key, fingerprint }), Request::from_parts(parts, body.into())))
}

fn key(headers: &HeaderMap) -> Result<Option<Bytes>, Problem> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let key = value.as_bytes();
    if !(1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&key.len()) {
        let detail = format!("Idempotency-Key must be 1 to {MAX_IDEMPOTENCY_KEY_BYTES} bytes long");
        return Err(invalid(detail));
    }
    Ok(Some(Bytes::copy_from_slice(key)))
}

/// Returns the stored form of this client's `key`.
async fn scoped(app: &App, parts: &Parts, key: Bytes) -> Result<Bytes, Problem> {
    if let Some(principal) = chassis::Caller::of(&parts.extensions).principal() {
        return Ok(principal.scope(&key).into());
    }
    if !app.coordinator().is_auth_enabled() {
        return Ok(key);
    }
    // Authentication has done a linearizable read, so the local state includes a token that was
    // just issued.
    let store = app.coordinator().recent().await;
    let user = app.coordinator().with_subject(actor(app, parts)).user(&store)?;
    Ok(user.map(|name| Principal::User(name).scope(&key).into()).unwrap_or(key))
}

/// Hashes the length-prefixed parts of a request. The result is stored, so this must not change.
fn fingerprint(parts: &Parts, body: &[u8]) -> u128 {
    let condition = |name| parts.headers.get(name).map_or(&b""[..], |value| value.as_bytes());
    let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
    let mut hasher = Xxh3::new();
    for part in [
        parts.method.as_str().as_bytes(),
        target.as_bytes(),
        condition(header::IF_MATCH),
        condition(header::IF_NONE_MATCH),
        body,
    ] {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.digest128()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(method: &str, target: &str, if_match: Option<&str>) -> Parts {
        let mut request = http::Request::builder().method(method).uri(target);
        if let Some(tag) = if_match {
            request = request.header(header::IF_MATCH, tag);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn fingerprint_covers_method_target_conditions_and_body() {
        let first = fingerprint(&parts("PUT", "/v1/kv/a", None), b"1");
        assert_eq!(first, fingerprint(&parts("PUT", "/v1/kv/a", None), b"1"));
        for (method, target, tag, body) in [
            ("DELETE", "/v1/kv/a", None, "1"),
            ("PUT", "/v1/kv/b", None, "1"),
            ("PUT", "/v1/kv/a?lease=1", None, "1"),
            ("PUT", "/v1/kv/a", Some("1"), ""),
            ("PUT", "/v1/kv/a", Some("\"1\""), "1"),
            ("PUT", "/v1/kv/a", None, "2"),
        ] {
            let other = fingerprint(&parts(method, target, tag), body.as_bytes());
            assert_ne!(first, other, "{method} {target} {tag:?} {body}");
        }
    }

    /// Cached replies in existing stores depend on this value.
    #[test]
    fn fingerprint_is_stable() {
        let fingerprint = fingerprint(&parts("PUT", "/v1/kv/a", Some("\"7\"")), b"body");
        assert_eq!(format!("{fingerprint:032x}"), "7c806a27911c19a787aafa9a8cb68265");
    }
}
