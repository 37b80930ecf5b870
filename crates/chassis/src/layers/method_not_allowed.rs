//! The 405 response, which names the methods that the path allows.

use std::convert::Infallible;
use std::future::ready;

use api::problem::Code;
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::header::ALLOW;
use tower::layer::layer_fn;
use tower::{ServiceExt as _, service_fn};

use crate::problem::Problem;

pub(super) fn add_fallback(router: Router) -> Router {
    // axum adds `Allow` only after all middleware has run. A copy of the routes without their
    // handlers yields it earlier.
    let empty = service_fn(|_: Request| ready(Ok::<Response, Infallible>(Response::default())));
    let routes = router.clone().layer(layer_fn(move |_route| empty));
    router.method_not_allowed_fallback(move |request: Request| reject(routes, request))
}

async fn reject(routes: Router, request: Request) -> Problem {
    let (head, _body) = request.into_parts();
    let mut probe = Request::new(Body::empty());
    *probe.method_mut() = head.method.clone();
    *probe.uri_mut() = head.uri;
    let Ok(response) = routes.oneshot(probe).await;
    let allowed = response.headers().get(ALLOW).and_then(|allow| allow.to_str().ok());
    let allowed = allowed.unwrap_or_default().replace(',', ", ");
    let detail = format!("{} is not allowed on this path; use {allowed}", head.method);
    Problem::new(Code::MethodNotAllowed, detail)
}
