//! Path and query parameters.

use api::problem::Code;
use axum::extract::path::ErrorKind;
use axum::extract::rejection::PathRejection;
use axum::extract::{self, FromRequestParts};
use http::request::Parts;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde::de::value::{self, SeqDeserializer, StrDeserializer};

use super::decode::readable;
use crate::fast_path;
use crate::problem::Problem;
use crate::request_info::{RequestInfo, route};

/// The path's parameters, percent-decoded and checked by `T`.
#[derive(Clone, Copy, Debug)]
pub struct Path<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Path<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        if let Some(RequestInfo { route: Some(pattern), .. }) = parts.extensions.get() {
            return captured(pattern, parts.uri.path()).map(Self);
        }
        match extract::Path::<T>::from_request_parts(parts, state).await {
            Ok(extract::Path(value)) => Ok(Self(value)),
            // The route does not bind the handler's parameters, which is a server bug.
            Err(error @ PathRejection::MissingPathParams(_)) => Err(Problem::internal(&error)),
            Err(error) if error.status().is_server_error() => Err(Problem::internal(&error)),
            Err(error) => Err(rejected(&error, parts)),
        }
    }
}

/// Extracts the path parameters of a fast-path request.
fn captured<T: DeserializeOwned>(pattern: &str, path: &str) -> Result<T, Problem> {
    let mut values = Vec::with_capacity(2);
    fast_path::match_path(pattern, path, |value| values.push(value));
    // serde's error does not name the parameter, but it concerns the last value that serde has taken.
    let mut consumed: usize = 0;
    let value = match values[..] {
        [value] => T::deserialize(StrDeserializer::<value::Error>::new(value)),
        _ => {
            let mut remaining = values.iter().copied();
            let result = T::deserialize(SeqDeserializer::new(&mut remaining));
            consumed = values.len() - remaining.len();
            result
        }
    };
    value.map_err(|error| {
        let name = names(pattern).nth(consumed.saturating_sub(1));
        invalid_parameter(name.unwrap_or(pattern), &error.to_string())
    })
}

/// The parameter names of a route pattern, in order.
fn names(pattern: &str) -> impl Iterator<Item = &str> {
    pattern.split('{').filter_map(|part| {
        let (name, _rest) = part.split_once('}')?;
        Some(name.trim_start_matches('*'))
    })
}

/// Converts axum's rejection, which does not always name the parameter.
fn rejected(rejection: &PathRejection, parts: &Parts) -> Problem {
    let PathRejection::FailedToDeserializePathParams(error) = rejection else {
        return Problem::new(Code::InvalidRequest, rejection.body_text());
    };
    let pattern = route(&parts.extensions).unwrap_or_default();
    let names: Vec<_> = names(pattern).collect();
    let mismatch = |value: &str, expected: &str| format!("got `{value}`, expected {expected}");
    let (name, cause) = match error.kind() {
        ErrorKind::ParseErrorAtKey { key, value, expected_type } => {
            (Some(key.as_str()), mismatch(value, expected_type))
        }
        ErrorKind::ParseErrorAtIndex { index, value, expected_type } => {
            (names.get(*index).copied(), mismatch(value, expected_type))
        }
        ErrorKind::ParseError { value, expected_type } => (None, mismatch(value, expected_type)),
        ErrorKind::InvalidUtf8InPathParam { key } => {
            (Some(key.as_str()), "it is not valid UTF-8 after percent-decoding".to_owned())
        }
        ErrorKind::DeserializeError { key, message, .. } => (Some(key.as_str()), message.clone()),
        other => (None, other.to_string()),
    };
    // A validating type reports only a message, which usually quotes the offending value.
    let quoting = || {
        let mut values = Vec::new();
        fast_path::match_path(pattern, parts.uri.path(), |value| values.push(value));
        let is_quoted = |value: &&str| {
            let value = percent_decode_str(value).decode_utf8_lossy();
            cause.contains(&format!("`{value}`")) || cause.contains(&format!("{value:?}"))
        };
        names.get(values.iter().position(is_quoted)?).copied()
    };
    match name.or_else(quoting) {
        Some(name) => invalid_parameter(name, &cause),
        None => invalid_parameter(&names.join("` or `"), &cause),
    }
}

fn invalid_parameter(name: &str, cause: &str) -> Problem {
    let detail = format!("invalid path parameter `{name}`: {}", readable(cause));
    Problem::new(Code::InvalidRequest, detail)
}

/// The query string's parameters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Query<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Problem> {
        let query = parts.uri.query().unwrap_or_default();
        serde_urlencoded::from_str(query).map(Self).map_err(|error| {
            invalid_query(query, &error, |query| serde_urlencoded::from_str::<T>(query).err())
        })
    }
}

/// Names the offending parameter: the first one that causes the same error on its own.
#[cold]
fn invalid_query(
    query: &str,
    error: &value::Error,
    parse: fn(&str) -> Option<value::Error>,
) -> Problem {
    let cause = readable(&error.to_string().replacen(" field `", " parameter `", 1));
    let is_named = ["missing", "unknown", "duplicate"]
        .iter()
        .any(|word| cause.starts_with(&format!("{word} parameter")));
    let culprit = query.split('&').find(|pair| !is_named && parse(pair).as_ref() == Some(error));
    let detail = match culprit.map(|pair| pair.split_once('=').unwrap_or((pair, ""))) {
        Some((name, _)) => format!("invalid query parameter `{name}`: {cause}"),
        None => format!("invalid query string: {cause}"),
    };
    Problem::new(Code::InvalidRequest, detail)
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use serde::Deserialize;
    use tower::ServiceExt as _;

    use super::*;

    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Page {
        #[serde(rename = "limit")]
        _limit: u32,
        #[serde(default, rename = "verbose")]
        _verbose: bool,
    }

    async fn detail(uri: &str) -> String {
        let router = Router::new()
            .route("/leases/{id}", get(|_: Path<u64>| async {}))
            .route("/topics/{topic}/{partition}", get(|_: Path<(String, u32)>| async {}))
            .route("/items", get(|_: Query<Page>| async {}));
        let request = http::Request::get(uri).body(axum::body::Body::empty()).unwrap();
        let response = router.oneshot(request).await.unwrap();
        assert_eq!(response.status(), 400);
        let body = axum::body::to_bytes(response.into_body(), 4096).await.unwrap();
        serde_json::from_slice::<api::problem::ProblemDetails>(&body).unwrap().detail
    }

    #[tokio::test]
    async fn invalid_path_parameter_is_named() {
        let expected = "invalid path parameter `id`: got `x`, expected a non-negative integer";
        assert_eq!(detail("/leases/x").await, expected);
        assert!(detail("/topics/t/x").await.starts_with("invalid path parameter `partition`"));
        let problem = captured::<(String, u32)>("/t/{topic}/{*rest}", "/t/a/b").unwrap_err();
        assert!(problem.details().detail.starts_with("invalid path parameter `rest`"));
    }

    #[tokio::test]
    async fn invalid_query_parameter_is_named() {
        let expected = "invalid query parameter `limit`: expected a non-negative integer";
        assert_eq!(detail("/items?verbose=true&limit=x").await, expected);
        assert!(detail("/items?limit=1&verbose=2").await.contains("parameter `verbose`"));
        assert!(detail("/items?limit=1&limt=2").await.contains("unknown parameter `limt`"));
        assert!(detail("/items").await.contains("missing parameter `limit`"));
    }
}
