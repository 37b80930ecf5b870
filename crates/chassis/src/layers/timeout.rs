//! The request timeout: tower-http's `Timeout`, with a problem document in place of its empty response.

use std::convert::Infallible;
use std::time::Duration;

use api::problem::Code;
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use http::{Method, Request, StatusCode};
use tower::{Service as _, service_fn};
use tower_http::timeout::Timeout;

use crate::problem::Problem;

/// Waits at most `limit` for the response of a handler.
///
/// `Timeout` checks its timer before the handler. A handler that observes the same deadline has a more
/// precise error, such as the upstream that did not respond, so `Timeout` only borrows the handler,
/// which is polled once more after the timer has fired.
pub(super) async fn enforce<F>(mut handler: F, limit: Duration, method: &Method) -> Response
where
    F: Future<Output = Response> + Unpin,
{
    let mut borrowed = Some(&mut handler);
    let service = service_fn(move |_: Request<()>| {
        borrowed.take().expect("the service is called once").map(with_body)
    });
    let timed = Timeout::with_status_code(service, StatusCode::GATEWAY_TIMEOUT, limit)
        .call(Request::new(()));
    let Ok(response) = timed.await;
    match response.into_parts() {
        (head, Some(body)) => Response::from_parts(head, body),
        (_, None) => handler.now_or_never().unwrap_or_else(|| expired(method).into_response()),
    }
}

/// Distinguishes the handler's response from that of `Timeout`, whose body is the default, `None`.
fn with_body<B>(response: Response<B>) -> Result<Response<Option<B>>, Infallible> {
    Ok(response.map(Some))
}

/// The problem for an expired deadline. A read has had no effect, but a write may have been applied.
pub(super) fn expired(method: &Method) -> Problem {
    if method.is_safe() {
        let detail =
            "the deadline expired before the response was ready; retry with a longer timeout";
        return Problem::new(Code::DeadlineExceeded, detail);
    }
    let detail = "the request timed out and may or may not have been applied; retry with the same \
         Idempotency-Key, or check the current state";
    Problem::new(Code::Indeterminate, detail)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn handler_that_responds_at_deadline_keeps_its_response() {
        let limit = Duration::from_secs(1);
        for (takes, expected) in [(limit, 502), (limit * 2, 504)] {
            let handler =
                tokio::time::sleep(takes).map(|()| StatusCode::BAD_GATEWAY.into_response());
            assert_eq!(enforce(pin!(handler), limit, &Method::GET).await.status(), expected);
        }
    }
}
