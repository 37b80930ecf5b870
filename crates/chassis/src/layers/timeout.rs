//! The request timeout: tower-http's `Timeout`, with a problem document in place of its empty response.

use std::convert::Infallible;
use std::time::Duration;

use api::problem::Code;
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use http::{Method, Request, StatusCode};
use tokio::time::Instant;
use tower::{Service as _, service_fn};
use tower_http::timeout::Timeout;

use crate::deadline::Deadline;
use crate::problem::Problem;

/// A request timeout that restarts as the request body arrives, so that it does not cut off an
/// upload that keeps flowing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    pub(super) limit: Duration,
    /// The client's deadline, which is never extended.
    pub(super) deadline: Option<Deadline>,
}

impl Restart {
    /// The time that is left if the body last made progress at `last_data`.
    pub(super) fn remaining(self, last_data: Instant) -> Option<Duration> {
        let server_deadline = Deadline((last_data + self.limit).into_std());
        self.deadline
            .map_or(server_deadline, |client_deadline| client_deadline.min(server_deadline))
            .remaining(Instant::now().into_std())
    }
}

/// Waits at most `limit` for the response of a handler, and then for as long as `extension` grants more
/// time.
///
/// `Timeout` checks its timer before the handler. A handler that observes the same deadline has a more
/// precise error, such as the upstream that did not respond, so `Timeout` only borrows the handler,
/// which is polled once more after the timer has fired.
pub(super) async fn enforce<F>(
    mut handler: F,
    mut limit: Duration,
    extension: impl Fn() -> Option<Duration>,
    method: &Method,
) -> Response
where
    F: Future<Output = Response> + Unpin,
{
    loop {
        let mut borrowed = Some(&mut handler);
        let service = service_fn(move |_: Request<()>| {
            borrowed.take().expect("the service is called once").map(with_body)
        });
        let timed = Timeout::with_status_code(service, StatusCode::GATEWAY_TIMEOUT, limit)
            .call(Request::new(()));
        let Ok(response) = timed.await;
        if let (head, Some(body)) = response.into_parts() {
            return Response::from_parts(head, body);
        }
        match extension() {
            Some(more) => limit = more,
            None => {
                return handler.now_or_never().unwrap_or_else(|| expired(method).into_response());
            }
        }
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
            assert_eq!(
                enforce(pin!(handler), limit, || None, &Method::GET).await.status(),
                expected
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn body_data_restarts_timeout_but_not_client_deadline() {
        let (limit, start) = (Duration::from_secs(10), Instant::now());
        let deadline = Deadline((start + limit * 3).into_std());
        for (deadline, expected) in [(Some(deadline), limit * 3), (None, limit * 6)] {
            // The body flows for 50 s, and the handler never responds.
            let last_data = || Instant::now().min(start + limit * 5);
            let extension = || Restart { limit, deadline }.remaining(last_data());
            let response = enforce(std::future::pending(), limit, extension, &Method::PUT).await;
            assert_eq!((response.status().as_u16(), start.elapsed()), (504, expected));
        }
    }
}
