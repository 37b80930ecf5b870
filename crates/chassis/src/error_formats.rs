//! Error formats of compatible APIs, such as etcd's and SQS's, selected by path, header or protocol.
//!
//! The middleware rejects some requests before a handler runs: oversized bodies, overload, expired
//! deadlines, unknown paths. A service registers its formats here so that these errors use them
//! too.

use std::sync::{Arc, OnceLock};

use api::problem::ProblemDetails;
use axum::response::Response;
use http::{HeaderMap, header};

use crate::header_lookup::find_header;
use crate::limit_overrides::is_grpc;

/// Renders a problem as the error response of a compatible API.
pub type Render = fn(&ProblemDetails) -> Response;

/// The error formats of a service, by path prefix and by header. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ErrorFormats(Arc<Registered>);

#[derive(Debug, Default)]
struct Registered {
    paths: OnceLock<Vec<(&'static str, Render)>>,
    header: OnceLock<(&'static str, Render)>,
    grpc: OnceLock<Render>,
}

impl ErrorFormats {
    /// Sets the formats for these paths and those below them. Call it first in the start function;
    /// only the first call has an effect.
    pub fn set(&self, formats: impl IntoIterator<Item = (&'static str, Render)>) {
        let _ = self.0.paths.set(formats.into_iter().collect());
    }

    /// Sets the format for requests with the lower-case header `name`. A path's format takes
    /// precedence.
    pub fn set_header(&self, name: &'static str, render: Render) {
        let _ = self.0.header.set((name, render));
    }

    /// Sets the format for gRPC requests, including those for an unknown method. A path's format
    /// takes precedence.
    pub fn set_grpc(&self, render: Render) {
        let _ = self.0.grpc.set(render);
    }

    /// Returns the format for a request, or `None` for problem details.
    pub(crate) fn for_request(&self, path: &str, headers: &HeaderMap) -> Option<Render> {
        if let Some(render) = self.for_path(path) {
            return Some(render);
        }
        if let Some((name, render)) = self.0.header.get()
            && find_header(headers, name).is_some()
        {
            return Some(*render);
        }
        let render_grpc = self.0.grpc.get()?;
        is_grpc(headers).then_some(*render_grpc)
    }

    pub(crate) fn for_path(&self, path: &str) -> Option<Render> {
        let is_below = |prefix: &str| {
            path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let formats = self.0.paths.get()?;
        let (_, render) = formats.iter().find(|(prefix, _)| is_below(prefix))?;
        Some(*render)
    }
}

/// Replaces a problem response with its rendered form, keeping `Retry-After` and `Allow`.
pub(crate) fn render_in_place(response: &mut Response, details: &ProblemDetails, render: Render) {
    let mut rendered = render(details);
    for name in [header::RETRY_AFTER, header::ALLOW] {
        if let Some(value) = response.headers_mut().remove(&name) {
            rendered.headers_mut().insert(name, value);
        }
    }
    rendered.extensions_mut().extend(std::mem::take(response.extensions_mut()));
    *response = rendered;
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;

    use super::*;

    #[test]
    fn path_format_matches_whole_segments_only() {
        let formats = ErrorFormats::default();
        assert!(formats.for_path("/v3").is_none());
        formats.set([("/v3", (|_| ().into_response()) as Render)]);
        for (path, has_format) in
            [("/v3", true), ("/v3/", true), ("/v3/kv/put", true), ("/v3beta", false), ("/", false)]
        {
            assert_eq!(formats.for_path(path).is_some(), has_format, "{path}");
        }
    }

    #[test]
    fn header_selects_format_for_path_without_one() {
        let formats = ErrorFormats::default();
        formats.set_header("x-amz-target", |_| http::StatusCode::IM_A_TEAPOT.into_response());
        let mut headers = HeaderMap::new();
        assert!(formats.for_request("/", &headers).is_none());
        headers.insert("x-amz-target", http::HeaderValue::from_static("any"));
        assert!(formats.for_request("/", &headers).is_some());
    }
}
