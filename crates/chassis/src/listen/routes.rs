//! Dispatches a request to a listener's router, ignoring a trailing slash that has no meaning.
//!
//! The slash is removed before the middleware runs, so authorization, limits and metrics all see
//! the normalized path. Paths that a wildcard route captures, such as keys, stream paths and
//! proxied paths, are never changed. Neither are the calls of a compatible API, such as etcd's.

use std::convert::Infallible;

use axum::Router;
use axum::extract::{MatchedPath, Request};
use axum::response::Response;
use axum::routing::future::RouteFuture;
use futures_util::FutureExt as _;
use http::{Method, Uri};
use tower::layer::layer_fn;
use tower::{Service as _, service_fn};

use crate::error_formats::ErrorFormats;

/// The route that takes every path for which a service has no route of its own.
const CATCH_ALL: &str = "/{*path}";

/// Request extension: the client sent the path with a trailing slash, which was removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrailingSlash;

/// The routers of one listener, with their middleware.
#[derive(Debug)]
pub(crate) struct Routes {
    router: Router,
    /// Serves `GET /`. It is separate because a service may route `/` for other methods.
    index: Option<Router>,
    /// The routes of `router`, each of which only reports its own pattern.
    patterns: Router,
    error_formats: ErrorFormats,
}

impl Routes {
    pub(crate) fn new(router: Router, index: Option<Router>, error_formats: ErrorFormats) -> Self {
        let report_pattern = service_fn(|request: Request| {
            let mut response = Response::<axum::body::Body>::default();
            let (head, _body) = request.into_parts();
            *response.extensions_mut() = head.extensions;
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let patterns = router.clone().layer(layer_fn(move |_route| report_pattern));
        Self { router, index, patterns, error_formats }
    }

    pub(crate) fn call(&self, mut request: Request) -> RouteFuture<Infallible> {
        let mut router = &self.router;
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        if request.uri().path() == "/" {
            router = self.index.as_ref().filter(|_| is_read).unwrap_or(router);
        } else if let Some(uri) = self.without_trailing_slash(request.uri())
            && (is_read || self.error_formats.for_path(uri.path()).is_none())
        {
            *request.uri_mut() = uri;
            request.extensions_mut().insert(TrailingSlash);
        }
        // A router is always ready.
        router.clone().call(request)
    }

    /// Returns `None` if the URI must stay as it is.
    fn without_trailing_slash(&self, uri: &Uri) -> Option<Uri> {
        let path = uri.path().strip_suffix('/').filter(|path| !path.ends_with('/'))?;
        let has_route = self.pattern(uri.path()).is_some_and(|route| route.as_str() != CATCH_ALL);
        if has_route || self.pattern(path)?.as_str().contains("{*") {
            return None;
        }
        let target = uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(target.parse().ok()?);
        Uri::from_parts(parts).ok()
    }

    /// Looks up the route pattern of a path without running its handler or middleware.
    fn pattern(&self, path: &str) -> Option<MatchedPath> {
        let request = Request::get(path).body(axum::body::Body::empty()).ok()?;
        let Ok(mut response) = self.patterns.clone().call(request).now_or_never()?;
        response.extensions_mut().remove()
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::{any, post};

    use super::*;

    #[tokio::test]
    async fn trailing_slash_is_removed_only_from_own_routes() {
        let echo = |uri: Uri| async move { uri.to_string() };
        let router = Router::new()
            .route("/queues", any(echo))
            .route("/topics/{topic}/messages", post(echo))
            .route("/kv", any(echo))
            .route("/kv/", any(echo))
            .route("/kv/{*key}", any(echo))
            .route(CATCH_ALL, any(echo));
        let routes = Routes::new(router, None, ErrorFormats::default());
        for (sent, routed) in [
            ("/queues/", "/queues"),
            ("/queues/?prefix=a/", "/queues?prefix=a/"),
            ("http://node/topics/t/messages/", "http://node/topics/t/messages"),
            ("/kv/", "/kv/"),
            ("/kv/app/", "/kv/app/"),
            ("/proxied/", "/proxied/"),
            ("/queues//", "/queues//"),
        ] {
            let request = Request::post(sent).body(axum::body::Body::empty()).unwrap();
            let body = routes.call(request).await.unwrap().into_body();
            assert_eq!(axum::body::to_bytes(body, 100).await.unwrap(), routed);
        }
    }
}
