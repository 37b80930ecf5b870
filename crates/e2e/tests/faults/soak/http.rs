//! The requests with which a soak run inspects and operates the cluster.

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::cluster::Endpoint;

/// A condition that does not hold after this long is a liveness failure. It is far above every
/// timer of the services, so that a slow machine does not reach it.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(180);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Waits for a condition. Polls less often than `testkit::eventually`, which would add load.
pub(super) async fn until<T>(
    condition: &str,
    mut check: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let deadline = Instant::now() + LIVENESS_TIMEOUT;
    loop {
        match check().await {
            Ok(value) => return value,
            Err(state) => assert!(Instant::now() < deadline, "expected that {condition}: {state}"),
        }
        sleep(Duration::from_millis(250)).await;
    }
}

pub(super) fn require(holds: bool, state: impl ToString) -> Result<(), String> {
    if holds { Ok(()) } else { Err(state.to_string()) }
}

/// Returns the body of a successful response. The error of any other starts with its status.
pub(super) async fn text(request: RequestBuilder) -> Result<String, String> {
    let response = request.timeout(REQUEST_TIMEOUT).send().await;
    let response = response.map_err(|error| error.to_string())?;
    let status = response.status();
    let url = response.url().clone();
    let text = response.text().await.map_err(|error| error.to_string())?;
    if status.is_success() { Ok(text) } else { Err(format!("{status} from {url}: {text}")) }
}

pub(super) async fn json(request: RequestBuilder) -> Result<Value, String> {
    serde_json::from_str(&text(request).await?).map_err(|error| error.to_string())
}

pub(super) async fn get(endpoint: &Endpoint, path: &str) -> Result<Value, String> {
    json(endpoint.request(Method::GET, path)).await
}

pub(super) async fn readiness(endpoint: &Endpoint) -> Result<String, String> {
    text(endpoint.request(Method::GET, "/readyz?verbose")).await
}

/// Succeeds if a GET request fails with `status`.
pub(super) async fn fails_with(endpoint: &Endpoint, path: &str, status: u16) -> Result<(), String> {
    match text(endpoint.request(Method::GET, path)).await {
        Ok(_) => Err(format!("{}{path} succeeds", endpoint.url)),
        Err(error) => require(error.starts_with(&status.to_string()), error),
    }
}
