//! Sends a request that reqwest has built, so that the same test code runs on both networks.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::combinators::BoxBody;
use hyper::body::{Body, Frame};
use reqwest::{Request, RequestBuilder, Response};
use runtime::simulation::{self, Host, HttpError};
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};

/// Longer than any run.
const NO_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Replaces [`RequestBuilder::send`], which it calls outside a simulation. The request's timeout also
/// covers the response body. A simulation ignores the settings of the request's client.
///
/// # Errors
///
/// Fails if no response arrives in time.
///
/// # Panics
///
/// If the request is invalid.
pub async fn execute(request: RequestBuilder) -> Result<Response, HttpError> {
    let (client, request) = request.build_split();
    let request = request.expect("the request is valid");
    if let Some(host) = simulation::host() {
        return Box::pin(execute_simulated(host.as_ref(), request)).await;
    }
    client.execute(request).await.map_err(|error| {
        let classify = if error.is_connect() { HttpError::Connect } else { HttpError::Lost };
        classify(io::Error::other(error))
    })
}

async fn execute_simulated(host: &dyn Host, request: Request) -> Result<Response, HttpError> {
    let deadline = Instant::now() + request.timeout().copied().unwrap_or(NO_TIMEOUT);
    let (head, body) = http::Request::try_from(request).expect("the URL is valid").into_parts();
    let body = body.collect().await.expect("the request has a complete body").to_bytes();
    let sending = host.send(http::Request::from_parts(head, body), NO_TIMEOUT);
    let response = timeout_at(deadline, sending).await;
    let response = response.map_err(|elapsed| HttpError::Lost(elapsed.into()))??;
    let deadline = Box::pin(sleep_until(deadline));
    Ok(response.map(|body| reqwest::Body::wrap(BodyWithDeadline { body, deadline })).into())
}

struct BodyWithDeadline {
    body: BoxBody<Bytes, io::Error>,
    deadline: Pin<Box<Sleep>>,
}

impl Body for BodyWithDeadline {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into())));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }
}
