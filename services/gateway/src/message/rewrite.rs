//! What a route changes on the way: fields of requests and responses, the path, or where the client
//! should have asked.

use api::gateway::{HeaderChanges, Redirect};
use bytes::Bytes;
use http::header::LOCATION;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};

use crate::message::body::{BoxBody, full};
use crate::message::headers::text;
use crate::message::target::Target;

/// [`HeaderChanges`], ready to be made.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    remove: Vec<HeaderName>,
    set: Vec<(HeaderName, HeaderValue)>,
}

impl Changes {
    /// Names and values were checked before they were stored; what is wrong all the same is left out.
    pub(crate) fn new(changes: &HeaderChanges) -> Self {
        let set =
            |(name, value): (&String, &String)| Some((name.parse().ok()?, value.parse().ok()?));
        Self {
            remove: changes.remove.iter().filter_map(|name| name.parse().ok()).collect(),
            set: changes.set.iter().filter_map(set).collect(),
        }
    }

    /// The names of the headers that are set or removed.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.remove.iter().chain(self.set.iter().map(|(name, _)| name)).map(HeaderName::as_str)
    }

    pub(crate) fn make(&self, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
    }
}

/// The target with `prefix`, which it begins with, replaced.
pub(crate) fn with_prefix(target: &PathAndQuery, prefix: &str, new: &str) -> Option<PathAndQuery> {
    let rest = target.as_str().get(prefix.len()..)?;
    let new = new.trim_end_matches('/');
    let slash = if new.is_empty() && !rest.starts_with('/') { "/" } else { "" };
    PathAndQuery::from_maybe_shared(Bytes::from([new, slash, rest].concat())).ok()
}

/// Whether a request is already where it would be sent, as one over TLS is that is to be sent to `https`.
/// `scheme`, `to`: how and what it asked for.
pub(crate) fn is_there(redirect: &Redirect, scheme: &str, to: &Target) -> bool {
    let Redirect { scheme: new_scheme, host: new_host, path_prefix, .. } = redirect;
    let asked = to.authority.as_ref().map_or(&b""[..], HeaderValue::as_bytes);
    path_prefix.is_none()
        && new_scheme.as_ref().is_none_or(|new| new == scheme)
        && new_host.as_ref().is_none_or(|new| new.as_bytes().eq_ignore_ascii_case(asked))
}

/// Sends the client elsewhere. `scheme`, `to`: how and what it asked for.
pub(crate) fn redirect(
    redirect: &Redirect,
    (scheme, to, prefix): (&str, &Target, &str),
    target: &PathAndQuery,
) -> Response<BoxBody> {
    let new_scheme = redirect.scheme.as_deref().unwrap_or(scheme);
    let asked = match new_scheme == scheme {
        true => to.authority.as_ref().and_then(|authority| authority.to_str().ok()),
        // Each scheme has a port of its own.
        false => to.host.as_deref(),
    };
    let new = redirect.path_prefix.as_deref();
    let path = new.and_then(|new| with_prefix(target, prefix, new));
    let path = path.as_ref().unwrap_or(target);
    // Without a host there is nowhere to point to but this very place.
    let location = match redirect.host.as_deref().or(asked) {
        Some(host) => format!("{new_scheme}://{host}{path}"),
        None => path.to_string(),
    };
    let status = redirect.status.and_then(|status| StatusCode::from_u16(status).ok());
    let mut response = Response::new(full(""));
    *response.status_mut() = status.unwrap_or(StatusCode::FOUND);
    response.headers_mut().insert(LOCATION, text(&location));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_replaced_by_whole_segments() {
        let replaced = |target: &str, prefix, new| {
            with_prefix(&target.parse().unwrap(), prefix, new).unwrap().to_string()
        };
        assert_eq!(replaced("/shop/cart?a=b", "/shop", "/v2"), "/v2/cart?a=b");
        assert_eq!(replaced("/shop", "/shop", "/"), "/");
        assert_eq!(replaced("/shop?x", "/shop", "/v2/"), "/v2?x");
        assert_eq!(replaced("/cart", "", "/v2"), "/v2/cart");
    }

    #[test]
    fn a_redirect_keeps_what_it_does_not_change() {
        let location = |spec: &str| {
            let spec = serde_json::from_str(spec).unwrap();
            let authority = Some(HeaderValue::from_static("old.example:8080"));
            let to = Target { host: Some("old.example".to_owned()), authority };
            let response = redirect(&spec, ("http", &to, "/shop"), &"/shop/a?b".parse().unwrap());
            let location = response.headers()[LOCATION].to_str().unwrap().to_owned();
            (response.status().as_u16(), location)
        };
        assert_eq!(location("{}"), (302, "http://old.example:8080/shop/a?b".into()));
        let moved = r#"{"scheme":"https","host":"new.example","path_prefix":"/","status":308}"#;
        assert_eq!(location(moved), (308, "https://new.example/a?b".into()));
        let secured = r#"{"scheme":"https"}"#;
        assert_eq!(location(secured), (302, "https://old.example/shop/a?b".into()));
    }

    #[test]
    fn fields_are_removed_before_others_are_set() {
        let changes = r#"{"remove":["x-a","x-b"],"set":{"x-b":"new"}}"#;
        let changes = Changes::new(&serde_json::from_str(changes).unwrap());
        let mut headers = HeaderMap::new();
        headers.append("x-a", HeaderValue::from_static("1"));
        headers.append("x-b", HeaderValue::from_static("2"));
        headers.append("x-b", HeaderValue::from_static("3"));
        changes.make(&mut headers);
        assert_eq!(
            headers,
            HeaderMap::from_iter([("x-b".parse().unwrap(), "new".parse().unwrap())])
        );
    }
}
