//! The tower-http middleware directly around a handler: sensitive headers, panics and the body limit.
//!
//! The stack is composed for each request, because the body limit depends on the request.

use std::any::Any;
use std::convert::Infallible;
use std::sync::{Arc, LazyLock};

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use futures_util::future::Either;
use http::HeaderName;
use http::header::{AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION, SET_COOKIE};
use tower::{Service as _, service_fn};
use tower_http::catch_panic::CatchPanic;
use tower_http::sensitive_headers::{SetSensitiveRequestHeaders, SetSensitiveResponseHeaders};

use super::body::BodyLimit;
use crate::problem::Problem;

/// Headers with credentials. `Debug` hides a sensitive value, and HTTP/2 never indexes it.
static SENSITIVE_IN_REQUESTS: LazyLock<Arc<[HeaderName]>> =
    LazyLock::new(|| Arc::from([AUTHORIZATION, PROXY_AUTHORIZATION, COOKIE, crate::grpc::TOKEN]));
static SENSITIVE_IN_RESPONSES: LazyLock<Arc<[HeaderName]>> =
    LazyLock::new(|| Arc::from([SET_COOKIE]));

/// Calls `handler` through the stack. It is a trait object so that the future does not borrow it.
pub(super) fn call<F>(
    handler: &mut dyn FnMut(Request) -> F,
    request: Request,
    body_limit: Option<&BodyLimit>,
) -> impl Future<Output = Response> + use<F>
where
    F: Future<Output = Result<Response, Infallible>>,
{
    let service = service_fn(|request: Request| match body_limit {
        Some(limit) => Either::Left(limit.call(&mut *handler, request)),
        None => Either::Right(handler(request)),
    });
    let service = CatchPanic::custom(service, panic_response);
    let service = SetSensitiveResponseHeaders::from_shared(service, SENSITIVE_IN_RESPONSES.clone());
    // The layer hashes each name of its list, so it runs only if the request has one of them.
    let response = match request.headers().keys().any(|name| SENSITIVE_IN_REQUESTS.contains(name)) {
        true => SetSensitiveRequestHeaders::from_shared(service, SENSITIVE_IN_REQUESTS.clone())
            .call(request),
        false => { service }.call(request),
    };
    response.map(|Ok(response)| response.map(Body::new))
}

#[derive(Debug, thiserror::Error)]
#[error("a handler panicked: {0}")]
struct HandlerPanic(String);

/// Logs the panic and responds with 500. The connection stays open.
fn panic_response(panic: Box<dyn Any + Send>) -> Response {
    let message = match panic.downcast::<String>() {
        Ok(message) => *message,
        Err(panic) => panic.downcast_ref::<&str>().copied().unwrap_or("no message").to_owned(),
    };
    Problem::internal(&HandlerPanic(message)).into_response()
}

#[cfg(test)]
mod tests {
    use std::future::{Ready, ready};

    use super::*;

    #[tokio::test]
    async fn credentials_are_hidden_from_debug_output() {
        let request = Request::get("/")
            .header(AUTHORIZATION, "Bearer hunter2")
            .header(PROXY_AUTHORIZATION, "Basic hunter2")
            .header(COOKIE, "quartet-token=hunter2")
            .header("accept", "text/plain");
        let mut echo = |request: Request| {
            let headers = [("x-request", format!("{:?}", request.headers()))];
            ready(Ok((headers, [(SET_COOKIE, "session=hunter2")]).into_response()))
        };
        let response = call(&mut echo, request.body(Body::empty()).unwrap(), None).await;
        let text = format!("{:?}", response.headers());
        assert!(text.contains("text/plain") && !text.contains("hunter2"), "{text}");
        assert_eq!(response.headers()[SET_COOKIE], "session=hunter2");
    }

    #[tokio::test]
    async fn panic_before_handler_future_exists_is_500() {
        let mut handler = |_: Request| -> Ready<Result<Response, Infallible>> { panic!("early") };
        assert_eq!(call(&mut handler, Request::default(), None).await.status(), 500);
    }
}
