//! Route actions: header mutations, prefix rewrites and redirects.

use api::gateway::{HeaderChanges, Redirect};
use bytes::Bytes;
use http::header::LOCATION;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};

use crate::message::body::{BoxBody, full};
use crate::message::headers::text;
use crate::message::target::Target;

/// The parsed form of [`HeaderChanges`].
#[derive(Clone, Debug, Default)]
pub(crate) struct HeaderMutations {
    remove: Vec<HeaderName>,
    set: Vec<(HeaderName, HeaderValue)>,
}

impl HeaderMutations {
    /// Parses the changes. They were validated before they were stored, and any invalid entry is
    /// skipped.
    pub(crate) fn new(changes: &HeaderChanges) -> Self {
        let set = |(name, value): (&String, &String)| {
            Some((name.parse().ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
        };
        Self {
            remove: changes.remove.iter().filter_map(|name| name.parse().ok()).collect(),
            set: changes.set.iter().filter_map(set).collect(),
        }
    }

    /// The names of the headers that are set or removed.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.remove.iter().chain(self.set.iter().map(|(name, _)| name)).map(HeaderName::as_str)
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
    }
}

/// Replaces `prefix`, with which `target` must start, by `new`. A trailing slash of `new` is ignored.
pub(crate) fn replace_prefix(
    target: &PathAndQuery,
    prefix: &str,
    new: &str,
) -> Option<PathAndQuery> {
    let rest = target.as_str().get(prefix.len()..)?;
    let new = new.trim_end_matches('/');
    let slash = if new.is_empty() && !rest.starts_with('/') { "/" } else { "" };
    PathAndQuery::from_maybe_shared(Bytes::from([new, slash, rest].concat())).ok()
}

/// Like [`replace_prefix`], but a path that equals `prefix` gets the trailing slash of `new`.
pub(crate) fn replace_path(target: &PathAndQuery, prefix: &str, new: &str) -> Option<PathAndQuery> {
    let rest = target.as_str().get(prefix.len()..)?;
    if rest.starts_with('/') {
        return replace_prefix(target, prefix, new);
    }
    PathAndQuery::from_maybe_shared(Bytes::from([new, rest].concat())).ok()
}

/// Returns true if a request with this `scheme` and host is already at the redirect's destination,
/// such as a TLS request on a redirect to `https`.
pub(crate) fn is_at_destination(redirect: &Redirect, scheme: &str, to: &Target) -> bool {
    let Redirect { scheme: new_scheme, host: new_host, path_prefix, .. } = redirect;
    let requested_host = to.authority.as_ref().map_or(&b""[..], HeaderValue::as_bytes);
    path_prefix.is_none()
        && new_scheme.as_ref().is_none_or(|new| new == scheme)
        && new_host.as_ref().is_none_or(|new| new.as_bytes().eq_ignore_ascii_case(requested_host))
}

/// Builds the redirect response for a request with this `scheme`, host and `target`. `prefix` is
/// the matched path prefix.
pub(crate) fn redirect(
    redirect: &Redirect,
    scheme: &str,
    to: &Target,
    prefix: &str,
    target: &PathAndQuery,
) -> Response<BoxBody> {
    let new_scheme = redirect.scheme.as_deref().unwrap_or(scheme);
    let requested_host = match new_scheme == scheme {
        true => to.authority.as_ref().and_then(|authority| authority.to_str().ok()),
        // Drop the port, which belongs to the old scheme.
        false => to.host.as_deref(),
    };
    let new = redirect.path_prefix.as_deref();
    let path = new.and_then(|new| replace_path(target, prefix, new));
    let path = path.as_ref().unwrap_or(target);
    // Without a host, the location must be relative.
    let location = match redirect.host.as_deref().or(requested_host) {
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
    fn prefix_is_replaced_by_whole_segments() {
        let replaced = |target: &str, prefix, new| {
            replace_prefix(&target.parse().unwrap(), prefix, new).unwrap().to_string()
        };
        assert_eq!(replaced("/shop/cart?a=b", "/shop", "/v2"), "/v2/cart?a=b");
        assert_eq!(replaced("/shop", "/shop", "/"), "/");
        assert_eq!(replaced("/shop?x", "/shop", "/v2/"), "/v2?x");
        assert_eq!(replaced("/shop/", "/shop", "/v2"), "/v2/");
        assert_eq!(replaced("/cart", "", "/v2"), "/v2/cart");
    }

    #[test]
    fn redirect_keeps_unchanged_url_parts() {
        let location = |spec: &str| {
            let spec = serde_json::from_str(spec).unwrap();
            let authority = Some(HeaderValue::from_static("old.example:8080"));
            let to = Target { host: Some("old.example".to_owned()), authority };
            let response = redirect(&spec, "http", &to, "/shop", &"/shop/a?b".parse().unwrap());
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
    fn headers_are_removed_before_others_are_set() {
        let changes = r#"{"remove":["x-a","x-b"],"set":{"x-b":"new"}}"#;
        let changes = HeaderMutations::new(&serde_json::from_str(changes).unwrap());
        let mut headers = HeaderMap::new();
        headers.append("x-a", HeaderValue::from_static("1"));
        headers.append("x-b", HeaderValue::from_static("2"));
        headers.append("x-b", HeaderValue::from_static("3"));
        changes.apply(&mut headers);
        assert_eq!(
            headers,
            HeaderMap::from_iter([("x-b".parse().unwrap(), "new".parse().unwrap())])
        );
    }
}
