//! Sends HTTP requests to real and to simulated brokers.

use reqwest::{RequestBuilder, Response, StatusCode};

use crate::poll::eventually;

/// Replaces reqwest's `send`, which needs a real socket.
pub(crate) trait SendRequest {
    /// Sends the request without a retry. The error describes why no response arrived.
    async fn send_once(self) -> Result<Response, String>;

    /// Sends the request, and retries after a 503. That status means that the request was not
    /// applied, for example because an election has outlasted it.
    async fn send_when_available(self) -> Response;
}

impl SendRequest for RequestBuilder {
    async fn send_once(self) -> Result<Response, String> {
        simulator::http::execute(self).await.map_err(|error| format!("{error:?}"))
    }

    async fn send_when_available(self) -> Response {
        eventually("the response is not a 503", async || {
            let response = self.try_clone().unwrap().send_once().await.unwrap();
            match response.status() {
                StatusCode::SERVICE_UNAVAILABLE => Err(response.text().await.unwrap()),
                _ => Ok(response),
            }
        })
        .await
    }
}

/// Sends a request that is safe to apply twice, and also retries after an unknown outcome (504).
/// Asserts that it succeeds.
pub(crate) async fn send_idempotent(request: RequestBuilder) -> Response {
    let response = eventually("the outcome is known", async || {
        let response = request.try_clone().unwrap().send_when_available().await;
        (response.status() != StatusCode::GATEWAY_TIMEOUT).then_some(response)
    })
    .await;
    assert!(response.status().is_success(), "{}", response.text().await.unwrap());
    response
}
