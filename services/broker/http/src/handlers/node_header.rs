//! The `x-quartet-node` response header, which names the broker that served the request.
//!
//! If no broker or several brokers executed operations, `chassis` sets it to this broker's name.

use std::convert::Infallible;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::Route;
use broker_core::served_by::{self, ServedBy};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use tower::{Service, service_fn};

const NODE: HeaderName = HeaderName::from_static(api::headers::NODE);

/// Sets the header if exactly one broker served the request.
pub(super) fn set(response: &mut Response, served_by: &ServedBy) {
    if let ServedBy::One(name) = served_by
        && let Ok(name) = HeaderValue::from_bytes(name.as_bytes())
    {
        response.headers_mut().insert(NODE, name);
    }
}

/// Router middleware that runs each request in a [`served_by::scope`] and sets the header from it.
pub(super) fn middleware(
    mut inner: Route,
) -> impl Service<Request, Response = Response, Error = Infallible, Future: Send> + Clone + Send + Sync
{
    service_fn(move |request: Request| {
        scoped(inner.call(request).map(|Ok(response)| response)).map(Ok)
    })
}

/// The equivalent of [`middleware`] for a fast-path handler, which bypasses the router.
#[derive(Clone)]
pub(super) struct WithNodeHeader<H>(pub(super) H);

impl<H: Handler<T, S>, T, S> Handler<T, S> for WithNodeHeader<H> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        Box::pin(scoped(self.0.call(request, state)))
    }
}

async fn scoped(handler: impl Future<Output = Response>) -> Response {
    let (mut response, served_by) = served_by::scope(handler).await;
    set(&mut response, &served_by);
    response
}
