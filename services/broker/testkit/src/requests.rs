//! Sends HTTP requests to real and to simulated brokers.

use reqwest::{RequestBuilder, Response, StatusCode};
use serde_json::Value;

use crate::poll::eventually;

/// Replaces reqwest's `send`, which needs a real socket.
#[expect(async_fn_in_trait, reason = "no caller is generic over the trait")]
pub trait SendRequest {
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
pub async fn send_idempotent(request: RequestBuilder) -> Response {
    let response = eventually("the outcome is known", async || {
        let response = request.try_clone().unwrap().send_when_available().await;
        (response.status() != StatusCode::GATEWAY_TIMEOUT).then_some(response)
    })
    .await;
    assert!(response.status().is_success(), "{}", response.text().await.unwrap());
    response
}

/// Asserts that the response is a success, and returns its JSON body (null if empty).
pub async fn read(response: Response) -> Value {
    let status = response.status();
    let url = response.url().to_string();
    let text = response.text().await.unwrap();
    assert!(status.is_success(), "{url}: {status} {text}");
    if text.is_empty() { Value::Null } else { serde_json::from_str(&text).unwrap() }
}
